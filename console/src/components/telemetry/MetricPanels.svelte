<!-- A grid of small charts with a shared cursor. Each title links to its query. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { SCRAPE_INTERVAL_MS, type Warned, queryPanels } from '../../api/telemetry';
  import { formatMetric, t } from '../../i18n/index.svelte';
  import type { Panel } from '../../model/panels';
  import { explorePath } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { type ChartData, distinguishingLabels, valueAt } from '../../model/series';
  import Section from '../ui/Section.svelte';
  import Chart from './Chart.svelte';
  import TelemetryError from './TelemetryError.svelte';
  import TelemetryWarnings from './TelemetryWarnings.svelte';

  let { panels, title }: { panels: Panel[]; title?: string } = $props();

  const WINDOW_MS = 30 * 60_000;
  const MAX_SERIES = 6;

  const allowed = $derived(session.can('metrics.read'));
  const charts = new Query<Warned<ChartData>[]>();
  let cursor = $state<number | null>(null);

  $effect(() => (allowed ? charts.poll(SCRAPE_INTERVAL_MS, () => queryPanels(panels, live.now, WINDOW_MS)) : undefined));
</script>

{#if allowed}
  <Section title={title ?? t().fields.metrics}>
    {#snippet aside()}<span class="muted">{t().last(WINDOW_MS)}</span>{/snippet}
    <TelemetryError problem={charts.problem} signal="metrics" />
    <TelemetryWarnings warnings={charts.value?.flatMap(({ warnings }) => warnings)} />
    <div class="panels">
      {#each charts.problem ? [] : panels as { name, query, unit }, index (name)}
        {const all = $derived(charts.value?.[index])}
        {const format = $derived((value: number | null) => formatMetric(value, unit))}
        <div>
          <h3><a href={explorePath({ metrics: query })}>{t().panels[name]}</a></h3>
          {#if all?.series.length}
            {const data = $derived({ ...all, series: all.series.slice(0, MAX_SERIES) })}
            {const [label] = $derived(distinguishingLabels(data.series))}
            <p class="values">
              {#each data.series as series, color (color)}
                <span>
                  {#if label}
                    <svg width="10" height="8" aria-hidden="true"><path class="c{color}" d="M0 4h10" /></svg>
                    <span class="muted">{withNames(series.labels[label] ?? '')}</span>
                  {/if}
                  {format(valueAt(series, cursor))}
                </span>
              {/each}
            </p>
            <Chart {data} label={t().panels[name]} {format} base={unit === 'bytes' ? 1_024 : 1_000} height={96} bind:cursor />
          {:else}
            <p class="muted">{all ? t().panels.none : t().loading}</p>
          {/if}
        </div>
      {/each}
    </div>
  </Section>
{/if}

<style>
  .panels {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(260px, 1fr));
    gap: var(--s4) var(--s5);
  }

  .panels > div {
    min-width: 0;
  }

  h3 a {
    color: inherit;
    font-weight: 500;
    text-decoration: none;
  }

  h3 a:hover {
    text-decoration: underline;
  }

  .values {
    display: flex;
    flex-wrap: wrap;
    gap: 0 var(--s3);
    margin-bottom: var(--s1);
  }

  path {
    stroke: var(--series);
    stroke-width: 2.5;
  }
</style>
