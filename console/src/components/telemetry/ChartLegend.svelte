<!-- The series of a chart, named by their distinguishing labels, with their values at the cursor. -->
<script lang="ts">
  import { formatMetric, t } from '../../i18n/index.svelte';
  import { type Series, distinguishingLabels, valueAt } from '../../model/series';
  import Table from '../ui/Table.svelte';

  let { series, cursor, highlighted = $bindable() }: { series: Series[]; cursor: number | null; highlighted: number | null } = $props();

  const names = $derived(series.length > 1 ? distinguishingLabels(series) : Object.keys(series[0]?.labels ?? {}));
</script>

<Table label={t().explore.series} columns={[t().explore.series, { numeric: t().fields.value }]} items={[...series.entries()]}>
  {#snippet row([index, item])}
    <td onpointerenter={() => (highlighted = index)} onpointerleave={() => (highlighted = null)}>
      <svg width="18" height="10" aria-hidden="true">
        <path class="c{index % 7}" stroke-dasharray={index < 7 ? null : '5 4'} d="M1 5h16" />
      </svg>
      {names.map((name) => `${name}=${item.labels[name] ?? ''}`).join(', ')}
    </td>
    <td class="number">{formatMetric(valueAt(item, cursor), 'number')}</td>
  {/snippet}
</Table>

<style>
  td {
    overflow-wrap: anywhere;
  }
  path {
    stroke: var(--series);
    stroke-width: 2.5;
  }
</style>
