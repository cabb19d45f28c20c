<!-- The health reports of one unit or of all visible units. A report can query every primary, so it loads only on request. -->
<script lang="ts">
  import type { HealthReport } from '../../api/generated';
  import { get } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { serverText, t, translate } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { route } from '../../router.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Loading from '../ui/Loading.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import HealthTable from './HealthTable.svelte';

  let { unit }: { unit?: string } = $props();

  const TIMEOUT_MS = 25_000;
  /** The periods that each topic offers, in seconds, starting with the default. */
  const PERIODS: Record<string, number[]> = {
    statements: [0, 5],
    waits: [3_600, 300, 86_400, 604_800],
    blocking: [],
    growth: [86_400, 3_600, 604_800, 7_776_000],
    bloat: [],
    indexes: [],
  };

  const report = new Query<HealthReport>();
  let selected = $state<{ topic: string; seconds: number; at: string }>();
  const select = (topic: string, seconds = PERIODS[topic]?.[0] ?? 0) => (selected = { topic, seconds, at: new Date().toISOString() });

  // An alert links to the report that shows its cause.
  const linkedTopic = $derived(route.query.get('health') ?? '');

  function openLinkedTopic(toolbar: HTMLElement) {
    if (!Object.hasOwn(PERIODS, linkedTopic)) return;
    select(linkedTopic);
    toolbar.scrollIntoView({ block: 'center' });
  }

  $effect(() => {
    if (!selected) return;
    const query = new URLSearchParams({ topic: selected.topic, range_s: `${selected.seconds}`, ...(unit ? { unit, limit: '50' } : { scope: scopes.selected }) });
    report.load(() => get(`/v1/database-health?${query}`, TIMEOUT_MS));
    return () => report.reset();
  });

  const text = $derived(t().databaseHealth);

  function periodLabel(topic: string, seconds: number): string {
    if (topic !== 'statements') return t().last(seconds * 1_000);
    return seconds === 0 ? text.allRecorded : text.sample(seconds);
  }
</script>

<Section title={text.title}>
  <div class="toolbar" {@attach openLinkedTopic}>
    {#each Object.keys(PERIODS) as topic (topic)}
      <button aria-pressed={selected?.topic === topic} onclick={() => select(topic)}>{translate(text.topics, topic)}</button>
    {/each}
    {#if selected && PERIODS[selected.topic]?.length}
      {const { topic, seconds } = $derived(selected)}
      <select aria-label={text.period} value={seconds} onchange={(event) => select(topic, Number(event.currentTarget.value))}>
        {#each PERIODS[topic] ?? [] as value (value)}<option {value}>{periodLabel(topic, value)}</option>{/each}
      </select>
    {/if}
  </div>

  {#if selected}
    <p class="muted">{translate(text.notes, selected.topic)} {text.readAt(formatTime(selected.at))}</p>
    <ErrorMessage problem={report.problem} />
    {#if report.value}
      {#each report.value.warnings ?? [] as warning (warning)}
        <p><StatusLabel tone="warning"><Prose text={serverText(warning)} /></StatusLabel></p>
      {/each}
      {#each Object.entries(report.value.missing) as [id, cause] (id)}
        <p><StatusLabel tone="warning">{text.missing(live.unitLabel(id))}</StatusLabel> <Prose text={serverText(cause)} /></p>
      {/each}
      <HealthTable label={translate(text.topics, selected.topic)} report={report.value} />
      {#if report.value.is_truncated}<p class="muted">{text.truncated}</p>{/if}
    {:else if !report.problem}
      <Loading />
    {/if}
  {/if}
</Section>

<style>
  [aria-pressed='true'] {
    border-color: var(--accent);
    background: var(--accent-soft);
  }

  select {
    width: auto;
  }

  p {
    margin: var(--s3) 0;
  }
</style>
