<!-- A date and time in the browser's zone. The hint names the zone and the allowed range, and repeats the time as it was understood. -->
<script lang="ts">
  import type { HTMLInputAttributes } from 'svelte/elements';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatDateTime, formatZone } from '../../model/format';
  import { readTime } from '../../model/typed';
  import ParsedInput from './ParsedInput.svelte';

  interface Props extends Omit<HTMLInputAttributes, 'value'> {
    /** Omitted if the caller has a label of its own. */
    label?: string;
    /** In ISO 8601. */
    value: string | null | undefined;
    /** The limits, in milliseconds. */
    earliest?: number | undefined;
    latest?: number | undefined;
  }

  const ownId = $props.id();
  let { label, id = ownId, value = $bindable(), earliest, latest, ...attributes }: Props = $props();

  const toIso = (ms: number) => new Date(ms).toISOString();
  const example = formatDateTime(toIso(live.now));

  let typed = $state('');

  const text = $derived(t().inputs);
  const understood = $derived(value && readTime(typed) === value && formatDateTime(value) !== typed ? formatDateTime(value) : '');
  const range = $derived(text.timeRange(...([earliest, latest].map((ms) => (ms === undefined ? '' : formatDateTime(toIso(ms)))) as [string, string])));
  const zone = $derived(formatZone(value ?? toIso(live.now)));

  function objection(time: string | undefined) {
    if (!time) return text.time(example);
    const ms = Date.parse(time);
    return (ms < (earliest ?? ms) || ms > (latest ?? ms)) && range;
  }
</script>

<div>
  {#if label}<label for={id}>{label}</label>{/if}
  <ParsedInput
    {id}
    placeholder={example}
    {...attributes}
    aria-describedby="{ownId}-zone {attributes['aria-describedby'] ?? ''}"
    read={readTime}
    format={formatDateTime}
    {objection}
    oninput={({ currentTarget }) => (typed = currentTarget.value)}
    bind:value
  />
  <p id="{ownId}-zone" class="small muted">{text.zone(understood, zone)} {range}</p>
</div>
