<!-- Database replicas with their state and replication lag. -->
<script lang="ts">
  import { formatMetric, serverText, t } from '../../i18n/index.svelte';
  import { type Database, databaseProblem, databaseTone } from '../../model/database';
  import { pathTo } from '../../model/routes';
  import { idOf, labelOf } from '../../model/scope';
  import { replicaState, replicationMode, standInHost } from '../../model/unit';
  import Prose from '../ui/Prose.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { items }: { items: Database[] } = $props();

  const fields = $derived(t().fields);
  const lagColumns = $derived([fields.lag_bytes, fields.lag_time, fields.lag_transactions].map((numeric) => ({ numeric })));
  const columns = $derived([fields.name, fields.status, fields.replication, ...lagColumns, fields.position]);
</script>

<Table label={t().nav.databases} {columns} {items} key={({ view, dc }) => `${idOf(view.unit.metadata)}/${dc}`}>
  {#snippet row({ view, dc })}
    {const unit = $derived(idOf(view.unit.metadata))}
    {const position = $derived(view.replicas[dc]?.report?.position)}
    {const problem = $derived(databaseProblem({ view, dc }))}
    {const isPrimary = $derived(dc === view.unit.status.home)}
    {const lag = $derived(isPrimary ? undefined : view.rpo.lag?.[dc])}
    {const standIn = $derived(standInHost(view, dc))}
    {const tone = $derived(databaseTone({ view, dc }))}
    <th class="nowrap"><a href={pathTo('databases', unit, dc)}>{t().resources.located(labelOf(view.unit.metadata), dc)}</a></th>
    <td>
      <StatusLabel {tone}>{t().replicas[replicaState(view.replicas[dc])]}</StatusLabel>
      {#if standIn}<p class="small muted">{t().databases.standIn(standIn)}</p>{/if}
      {#if problem}<p class="small muted"><Prose text={serverText(problem)} /></p>{/if}
    </td>
    <td class="nowrap">{isPrimary ? '–' : t().databases.modes[replicationMode(view, dc)]}</td>
    <td class="number">{formatMetric(lag?.bytes, 'bytes')}</td>
    <td class="number">{lag ? t().duration(lag.lag_ms) : '–'}</td>
    <td class="number">{lag?.transactions ?? '–'}</td>
    <td><code>{position ? `${position.timeline}@${position.flushed}` : '–'}</code></td>
  {/snippet}
</Table>
