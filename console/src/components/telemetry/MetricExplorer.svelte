<!-- Runs a PromQL range query and charts the result. -->
<script lang="ts">
  import { Query } from '../../api/request.svelte';
  import { type Warned, rangeQuery } from '../../api/telemetry';
  import { t } from '../../i18n/index.svelte';
  import { formatCompact } from '../../model/format';
  import { EXAMPLE_PANELS } from '../../model/panels';
  import { type TimeRange, absoluteRange } from '../../model/range';
  import type { ChartData } from '../../model/series';
  import { navigate, route, withQuery } from '../../router.svelte';
  import Loading from '../ui/Loading.svelte';
  import Chart from './Chart.svelte';
  import ChartLegend from './ChartLegend.svelte';
  import TelemetryError from './TelemetryError.svelte';
  import TelemetryWarnings from './TelemetryWarnings.svelte';

  /** `hoveredTime` is the time of the log line under the pointer. */
  let { range, hoveredTime }: { range: TimeRange; hoveredTime: number | null } = $props();

  const MAX_SERIES = 12;

  const query = $derived(route.query.get('metrics') ?? '');
  let draft = $derived(query);
  const result = new Query<Warned<ChartData> & { query: string }>();
  /** The previous query's result is hidden while a new one loads. */
  const all = $derived(result.value?.query === query ? result.value : null);
  let ownCursor = $state<number | null>(null);
  let highlighted = $state<number | null>(null);
  const cursor = $derived.by(() => {
    if (ownCursor !== null || hoveredTime === null || !all) return ownCursor;
    return Math.min(all.count - 1, Math.max(0, Math.round((hoveredTime - all.from) / all.step)));
  });

  $effect(() => (query ? void result.load(async () => ({ query, ...(await rangeQuery(query, range)) })) : result.reset()));

  const run = () => navigate(withQuery({ metrics: draft.trim() }));
  const onselect = (from: number, to: number) => navigate(withQuery(absoluteRange(from, to)));
</script>

<TelemetryWarnings warnings={all?.warnings} />
<section>
  <h2>{t().fields.metrics}</h2>
  <form>
    {#await import('./PromqlEditor.svelte') then editor}
      <editor.default bind:value={draft} onrun={run} />
    {:catch}
      <p>{t().connection.loadFailed}</p>
    {/await}
    <p><button type="button" class="primary" onclick={run}>{t().explore.run}</button></p>
  </form>
  {#if !query}
    <p class="muted">{t().explore.examples}</p>
    <ul>
      {#each EXAMPLE_PANELS as example (example.name)}<li>
          <a href={withQuery({ metrics: example.query })}>{t().panels[example.name]}</a>
        </li>{/each}
    </ul>
  {:else if result.problem}
    <TelemetryError problem={result.problem} signal="metrics" />
  {:else if !all}
    <Loading />
  {:else if all.series.length === 0}
    <p class="empty">{t().panels.none}</p>
  {:else}
    {const data = $derived({ ...all, series: all.series.slice(0, MAX_SERIES) })}
    <Chart
      {data}
      label={t().explore.chart(query)}
      format={formatCompact}
      bind:cursor={() => cursor, (step) => (ownCursor = step)}
      {highlighted}
      {onselect}
    />
    <p class="muted small">{t().explore.zoom}</p>
    {#if all.series.length > MAX_SERIES}<p class="small">{t().explore.truncated(MAX_SERIES, all.series.length)}</p>{/if}
    <ChartLegend series={data.series} {cursor} bind:highlighted />
  {/if}
</section>

<style>
  section {
    min-width: 0;
  }

  form {
    display: flex;
    gap: var(--s2);
    margin: var(--s3) 0 var(--s4);
  }

  li {
    padding: var(--s1) 0;
  }

  p.small {
    margin: var(--s1) 0 var(--s3);
  }
</style>
