<!-- Selects one of a zone's flavors. Shows its estimated price, and whether the change needs approval. -->
<script lang="ts">
  import { getEstimate } from '../../api/cloud';
  import type { Estimate, Flavor, Problem, Zone } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  interface Props {
    zone: Zone | undefined;
    flavors: Flavor[];
    /** Why flavors cannot be selected, by name. */
    refused?: Map<string, Problem>;
    value: string;
  }

  let { zone, flavors, refused, value = $bindable() }: Props = $props();

  const estimate = new Query<Estimate | null>();
  const offered = $derived(flavors.filter(({ metadata }) => zone?.spec.flavors?.includes(metadata.name)));
  const selected = $derived(offered.find(({ metadata }) => metadata.name === value)?.metadata.name);

  $effect(() => {
    if (selected) void estimate.load(() => getEstimate(selected));
    return () => estimate.reset();
  });
</script>

<label>
  {t().fields.flavor}
  <select required bind:value>
    {#each offered as { metadata: { name }, spec } (name)}
      {const problem = $derived(refused?.get(name))}
      <option value={name} disabled={!!problem}>
        {[name, t().cloud.size(spec), problem && (t().problems[problem.code] ?? serverText(problem.title))].filter(Boolean).join(' · ')}
      </option>
    {/each}
  </select>
</label>
<div role="status">
  {#if estimate.value}<p>{t().billing.estimate(estimate.value)}</p>{/if}
  {#if zone?.spec.approval}<StatusLabel tone="warning">{t().cloud.needsApproval(zone.metadata.name)}</StatusLabel>{/if}
  <ErrorMessage problem={estimate.problem} />
</div>
