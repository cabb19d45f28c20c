<!-- Daily costs stacked by meter, with each meter's total and the same data as a table. -->
<script lang="ts">
  import type { ECharts } from 'echarts/core';
  import type { CostReport } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import { METERS, costChartOptions, formatAmount } from '../../model/billing';
  import { readStyle } from '../../model/chart';
  import { theme } from '../../theme.svelte';
  import Table from '../ui/Table.svelte';

  let { report }: { report: CostReport } = $props();

  const height = 170;
  let width = $state(0);
  let element: HTMLElement;
  let chart = $state.raw<ECharts>();

  $effect(() => {
    let destroyed = false;
    void import('../telemetry/echarts-bar').then(({ init }) => destroyed || (chart = init(element, null, { width, height })));
    return () => {
      destroyed = true;
      chart?.dispose();
    };
  });

  $effect(() => {
    const input = { chart, report, width, theme: theme.current };
    // Waits a frame, so that a theme change has been applied.
    const frame = requestAnimationFrame(() => {
      input.chart?.resize({ width: input.width, height });
      input.chart?.setOption(costChartOptions(input.report, readStyle(element)));
    });
    return () => cancelAnimationFrame(frame);
  });
</script>

<div class="plot" role="img" aria-label={t().billing.daily} style:height="{height}px" bind:this={element} bind:clientWidth={width}></div>
<ul class="toolbar small">
  {#each METERS as meter, index (meter)}
    <li class="c{index}">{t().billing.meters[meter]} <span class="muted">{formatAmount(report.meters[meter] ?? '0')}</span></li>
  {/each}
</ul>
<details>
  <summary class="small muted">{t().billing.asTable}</summary>
  <Table
    label={t().billing.daily}
    columns={[t().fields.day, ...METERS.map((meter) => ({ numeric: t().billing.meters[meter] }))]}
    items={Object.entries(report.days)}
  >
    {#snippet row([day, costs])}
      <th class="nowrap">{day}</th>
      {#each METERS as meter (meter)}<td class="number">{formatAmount(costs[meter] ?? '0')}</td>{/each}
    {/snippet}
  </Table>
</details>

<style>
  .plot {
    overflow: hidden;
  }
  ul {
    gap: var(--s1) var(--s4);
    margin: var(--s2) 0;
  }
  li::before {
    display: inline-block;
    width: 9px;
    height: 9px;
    margin-right: 6px;
    background: var(--series);
    content: '';
  }
</style>
