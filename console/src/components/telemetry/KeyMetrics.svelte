<!-- The overview's stat tiles. Request and error rates come from the gateways' reports and work without Prometheus. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { SCRAPE_INTERVAL_MS, queryPanels } from '../../api/telemetry';
  import { formatMetric, formatRate, t } from '../../i18n/index.svelte';
  import { panelsOf } from '../../model/panels';
  import type { ChartData } from '../../model/series';
  import { sparkline } from '../../model/topology';
  import { HISTORY_LENGTH } from '../../model/traffic';

  const WINDOW_MS = 5 * 60_000;
  const BOX = { x: 0, y: 2, width: 200, height: 30 };

  const allowed = $derived(session.can('metrics.read'));
  const panels = panelsOf.overview();
  const charts = new Query<ChartData[]>();

  $effect(() => (allowed ? charts.poll(SCRAPE_INTERVAL_MS, () => queryPanels(panels, live.now, WINDOW_MS)) : undefined));
</script>

{#snippet tile(label: string, text: string, values: (number | null)[], capacity: number, windowMs: number)}
  {const { area, line } = $derived(sparkline(values, BOX, Math.max(0, ...values.map(Number)), capacity))}
  <div class="tile" role="group" aria-label={label}>
    <p class="muted">{label} <span class="small">{t().last(windowMs)}</span></p>
    <strong>{text}</strong>
    <svg viewBox="0 0 200 34" preserveAspectRatio="none" aria-hidden="true">
      <path class="area" d={area} /><path class="line" d={line} />
    </svg>
  </div>
{/snippet}

<div class="tiles">
  {#each [['total', t().fields.rate], ['failed', t().overview.errorRate]] as const as [counter, label] (counter)}
    {const values = $derived(live.traffic.totals.map((rate) => rate?.[counter] ?? null))}
    {@render tile(label, formatRate(values.at(-1) ?? undefined), values, HISTORY_LENGTH, HISTORY_LENGTH * 1_000)}
  {/each}
  {#each allowed ? panels : [] as { name, unit }, index (name)}
    {const values = $derived((!charts.problem && charts.value?.[index]?.series[0]?.values) || [])}
    {@render tile(t().panels[name], formatMetric(values.at(-1), unit), values, values.length, WINDOW_MS)}
  {/each}
</div>

<style>
  .tiles {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(160px, 1fr));
    gap: var(--s3);
    margin-bottom: var(--s5);
  }
  .tile {
    padding: var(--s3);
    border: 1px solid var(--border);
    border-radius: var(--radius);
    background: var(--surface);
  }
  p {
    display: flex;
    flex-wrap: wrap;
    gap: 0 var(--s2);
    justify-content: space-between;
  }
  strong {
    font-size: var(--headline);
  }
  svg {
    display: block;
    width: 100%;
    height: 34px;
  }
  .area {
    fill: var(--accent-soft);
  }
  .line {
    fill: none;
    stroke: var(--accent);
    vector-effect: non-scaling-stroke;
  }
</style>
