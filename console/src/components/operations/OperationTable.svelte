<!-- Operations and evidence reports, newest first. -->
<script lang="ts">
  import type { EvidenceSummary, Operation } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { operationTitle, serverText, t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { displayState, elapsedMs, operationHistory, stateTone } from '../../model/operation';
  import { pathTo } from '../../model/routes';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import Table from '../ui/Table.svelte';

  let { operations, reports = [] }: { operations: Operation[]; reports?: EvidenceSummary[] } = $props();

  const fields = $derived(t().fields);
  const columns = $derived([fields.operation, fields.status, fields.started_at, { numeric: fields.duration }, fields.requested_by]);
</script>

<div>
  <Table label={t().nav.operations} {columns} items={live.hasResources || reports.length > 0 ? operationHistory(operations, reports) : undefined} key={({ id }) => id}>
    {#snippet row({ id, operation, evidence, startedAt })}
      {const state = $derived(operation ? displayState(operation) : evidence!.outcome)}
      <td><a href={pathTo('operations', id)}>{operation ? operationTitle(operation) : serverText(evidence?.subject)}</a></td>
      <td><StatusLabel tone={stateTone(state)}>{t().states[state]}</StatusLabel></td>
      <td>{formatTime(startedAt)}</td>
      <td class="number">{operation && state !== 'awaiting' ? t().duration(elapsedMs(operation, live.now)) : '–'}</td>
      <td>{(operation?.spec ?? evidence)?.requested_by}</td>
    {/snippet}
  </Table>
</div>

<style>
  td:nth-child(2) {
    word-break: keep-all;
  }
  @media (width < 720px) {
    div :global(tr > :nth-last-child(-n + 2)) {
      display: none;
    }
    /* A title can contain a long scope, such as qingshen/mobile/edge, which has no place for a line break. */
    td:first-child {
      overflow-wrap: anywhere;
    }
  }
</style>
