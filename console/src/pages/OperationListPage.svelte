<!-- The approval queue and the history of operations and evidence reports. -->
<script lang="ts">
  import type { EvidenceList, Operation } from '../api/generated';
  import { get } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { listPeriod } from '../api/resources';
  import { scopes } from '../api/scopes.svelte';
  import { session } from '../api/session.svelte';
  import ApprovalQueue from '../components/operations/ApprovalQueue.svelte';
  import OperationTable from '../components/operations/OperationTable.svelte';
  import StartOperationButton from '../components/operations/StartOperationButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import PeriodInput from '../components/ui/PeriodInput.svelte';
  import { t } from '../i18n/index.svelte';
  import { isFinished } from '../model/operation';

  const reports = new Query<EvidenceList>();
  const history = new Query<{ operations: Operation[]; reports: EvidenceList['items'] }>();
  let period = $state('');

  const operations = $derived(live.operations.filter(({ metadata }) => scopes.includes(metadata.scope)));
  // Reports have no scope.
  const listsReports = $derived(session.can('evidence.read') && !scopes.selected);
  const finishedCount = $derived(live.operations.filter(isFinished).length);

  // A finished operation may have produced a report.
  $effect(() => {
    void finishedCount;
    if (listsReports) void reports.load(() => get('/v1/evidence'));
  });

  $effect(() => {
    const selected = period;
    if (!selected) return;
    void history.load(async () => ({
      operations: await listPeriod<Operation>('operations', selected, scopes.selected),
      reports: listsReports ? (await get<EvidenceList>(`/v1/evidence?period=${selected}`)).items : [],
    }));
    return () => history.reset();
  });
</script>

<div class="page-header">
  <h1>{t().nav.operations}</h1>
  <div class="toolbar"><PeriodInput bind:value={period} /><StartOperationButton /></div>
</div>
<ApprovalQueue {operations} />
<ErrorMessage problem={history.problem ?? reports.problem} />
{#if history.value}
  <OperationTable {...history.value} />
{:else if live.status && !period}
  <OperationTable operations={operations.filter(({ status }) => status.state !== 'awaiting')} reports={reports.value?.items ?? []} />
{:else if !history.problem}
  <Loading />
{/if}
