<!-- A database's slow statements, locks and table bloat. -->
<script lang="ts">
  import { Query } from '../../api/request.svelte';
  import { SCRAPE_INTERVAL_MS, instantQuery } from '../../api/telemetry';
  import { formatMetric, t } from '../../i18n/index.svelte';
  import { type ActivityRow, type ActivityTable, activityRows, activityTables } from '../../model/database-activity';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';
  import TelemetryError from './TelemetryError.svelte';

  let { unit, dc }: { unit: string; dc: string } = $props();

  const tables = $derived(activityTables(unit, dc));
  const rows = new Query<ActivityRow[][]>();
  const fetchRows = async (table: ActivityTable) =>
    activityRows(table, await Promise.all(table.columns.map(({ query }) => instantQuery(query))));

  $effect(() => rows.poll(SCRAPE_INTERVAL_MS, () => Promise.all(tables.map(fetchRows))));
</script>

<Section title={t().activity.title}>
  <TelemetryError problem={rows.problem} signal="metrics" />
  {#each rows.value && !rows.problem ? tables : [] as { name, columns }, index (name)}
    {@const label = t().activity[name]}
    <div>
      <Table
        {label}
        columns={[label, ...columns.map((column) => ({ numeric: t().activity[column.name] }))]}
        items={rows.value?.[index] ?? []}
      >
        {#snippet row(item)}
          <td translate="no"><code>{item.name}</code></td>
          {#each columns as column, position (position)}<td class="number">{formatMetric(item.values[position], column.unit)}</td>{/each}
        {/snippet}
      </Table>
    </div>
  {/each}
</Section>

<style>
  div {
    margin-bottom: var(--s5);
    overflow-wrap: anywhere;
  }
</style>
