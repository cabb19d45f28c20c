<!-- One operation of any workflow: its controls, events and, once it has finished, its evidence report. -->
<script lang="ts">
  import { discovery } from '../api/discovery.svelte';
  import type { Envelope, Operation } from '../api/generated';
  import { apiPath, getOptional } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import WaveProgress from '../components/databases/WaveProgress.svelte';
  import CanaryAnalysis from '../components/delivery/CanaryAnalysis.svelte';
  import RunProgress from '../components/delivery/RunProgress.svelte';
  import ApprovalDialog from '../components/operations/ApprovalDialog.svelte';
  import EventTimeline from '../components/operations/EventTimeline.svelte';
  import EvidenceReport from '../components/operations/EvidenceReport.svelte';
  import OperationControls from '../components/operations/OperationControls.svelte';
  import OperationTable from '../components/operations/OperationTable.svelte';
  import RequestedChanges from '../components/operations/RequestedChanges.svelte';
  import YamlLibrary from '../components/schema/YamlLibrary.svelte';
  import CommandOutput from '../components/services/CommandOutput.svelte';
  import Topology from '../components/topology/Topology.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { operationTitle, t } from '../i18n/index.svelte';
  import { formatTime } from '../model/format';
  import { concurrentOperations, displayState, elapsedMs, isFinished, startTime, stateTone } from '../model/operation';
  import { pathTo } from '../model/routes';
  import { withNames } from '../model/scope';

  let { id }: { id: string } = $props();

  /** Evidence is written a few seconds after an operation finishes. */
  const EVIDENCE_POLL_MS = 2_000;

  const stored = $derived(live.operations.find(({ metadata }) => metadata.name === id));
  const isMissing = $derived(live.status !== null && !stored);
  const archived = new Query<Operation | null>();
  const operation = $derived(stored ?? archived.value);
  const finished = $derived(live.status !== null && (!operation || isFinished(operation)));
  const evidence = new Query<Envelope | null>();
  let reviewing = $state(false);

  const fetchEvidence = async () => evidence.value ?? getOptional<Envelope>(apiPath('evidence', id));
  $effect(() => (finished && session.can('evidence.read') ? evidence.poll(EVIDENCE_POLL_MS, fetchEvidence) : undefined));

  $effect(() => {
    if (!isMissing) return;
    void archived.load(() => getOptional<Operation>(apiPath('operations', id)));
    return () => archived.reset();
  });
</script>

{#if operation}
  {const { spec, status } = $derived(operation)}
  {const state = $derived(displayState(operation))}
  {const kind = $derived(spec.target?.kind ?? '')}
  {const name = $derived(spec.target?.name ?? '')}
  <div class="page-header">
    <div>
      <h1>{operationTitle(operation)}</h1>
      <StatusLabel tone={stateTone(state)}>{t().states[state]}</StatusLabel>
    </div>
    <OperationControls {operation} onreview={() => (reviewing = true)} />
  </div>
  <Properties
    items={[
      [t().fields.scope, operation.metadata.scope],
      [t().fields.object, withNames(name), discovery.can('resources.read', kind) ? pathTo(kind, name) : ''],
      [t().fields.requested_by, spec.requested_by],
      [t().approval.approvedBy, status.approval?.by],
      [t().fields.started_at, formatTime(startTime(operation))],
      [t().fields.duration, t().duration(elapsedMs(operation, live.now))],
    ]}
  />
  <RequestedChanges {operation} />
  <details>
    <summary>YAML</summary>
    <YamlLibrary>
      {#snippet children({ stringify })}<pre>{stringify(operation)}</pre>{/snippet}
    </YamlLibrary>
  </details>
  {#if spec.type === 'fleet'}<WaveProgress {operation} />{/if}
  {#if spec.type === 'pipeline-run'}{#key id}<RunProgress {operation} />{/key}{/if}
  {#if spec.type === 'exec' && spec.requested_by === session.user}
    {#key id}<CommandOutput application={name} operation={id} />{/key}
  {/if}
  {#if spec.params['release']}<CanaryAnalysis {operation} />{/if}
  <Section title={t().operations.events}><EventTimeline {operation} /></Section>
  {#if spec.type === 'drill' && live.status}
    {#if !finished && !session.isTenantUser}
      <Section title={t().topology.title}>
        <Topology status={live.status} units={kind === 'units' ? [name] : Object.keys(live.status.units)} />
      </Section>
    {/if}
    <Section title={t().operations.concurrent}><OperationTable operations={concurrentOperations(live.operations, operation)} /></Section>
  {/if}
  {#if reviewing}<ApprovalDialog {operation} onclose={() => (reviewing = false)} />{/if}
{:else if !evidence.value}
  <h1>{id}</h1>
  <ErrorMessage problem={archived.problem} />
  {#if !archived.problem}<p class="empty">{isMissing && !archived.busy ? t().operations.missing : t().loading}</p>{/if}
{/if}

{#if evidence.value}
  <EvidenceReport envelope={evidence.value} standalone={!operation} />
{:else if evidence.problem}
  <ErrorMessage problem={evidence.problem} />
{:else if operation && finished && operation.spec.type !== 'pipeline-run' && session.can('evidence.read')}
  <p class="empty">{t().evidence.none}</p>
{/if}
