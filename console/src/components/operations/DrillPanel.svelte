<!-- Follows the drill of a data center's loss on the overview: its stages while it runs, and then its result. -->
<script lang="ts">
  import type { Envelope, EvidenceList, Operation } from '../../api/generated';
  import { apiPath, get, getOptional } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { session } from '../../api/session.svelte';
  import { operationTitle, serverText, t } from '../../i18n/index.svelte';
  import { countsPayments, drillResult, drillStages, passingObstacle } from '../../model/drill';
  import { type SignatureCheck, checkSignature, readReport } from '../../model/evidence';
  import { displayState, elapsedMs, isFinished, stateTone } from '../../model/operation';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Prose from '../ui/Prose.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import OperationControls from './OperationControls.svelte';

  let { operation, onclose }: { operation: Operation; onclose: () => void } = $props();

  const EVIDENCE_POLL_MS = 2_000;
  const SIGNATURE_TONES = { valid: 'ok', unchecked: 'warning', invalid: 'critical' } as const;
  const STAGE_MARKS = { done: '✓', missed: '✕' };

  const evidence = new Query<{ envelope: Envelope; signature: SignatureCheck } | null>();

  const text = $derived(t().outage);
  const countText = $derived(countsPayments(live.status, live.applications) ? text.payments : text.writes);
  const id = $derived(operation.metadata.name);
  const dc = $derived(String(operation.spec.params['object']));
  const phase = $derived(displayState(operation));
  const finished = $derived(isFinished(operation));
  const stages = $derived(drillStages(operation));
  const current = $derived(stages.find(({ state }) => state === 'current'));
  const signature = $derived(evidence.value?.signature);
  // The numbers of a report with a wrong signature are not shown.
  const report = $derived(evidence.value && signature !== 'invalid' ? readReport(evidence.value.envelope) : null);
  const result = $derived(report && drillResult(operation, report));
  const primaries = $derived(report?.units.flatMap(({ unit, to }): [string, string][] => (to ? [[unit, to]] : [])) ?? []);

  /** Rounds up, so that a pause just over its target does not read as equal to the target. */
  const formatPause = (ms: number) => t().duration(ms < 10_000 ? Math.ceil(ms / 100) * 100 : Math.ceil(ms / 1_000) * 1_000);

  async function fetchEvidence() {
    if (evidence.value) return evidence.value;
    const envelope = await getOptional<Envelope>(apiPath('evidence', id));
    return envelope && { envelope, signature: await checkSignature(envelope, await get<EvidenceList>('/v1/evidence')) };
  }

  $effect(() => (finished && session.can('evidence.read') ? evidence.poll(EVIDENCE_POLL_MS, fetchEvidence) : undefined));
</script>

{#snippet figure(label: string, value: string | number | null, isBad = false)}
  <div class={{ bad: isBad }} role="group" aria-label={label}>
    <strong>{value ?? t().values.unknown}</strong>
    <span class="muted">{label}</span>
  </div>
{/snippet}

<section class={['card', { running: !finished, clean: result?.isClean, failed: phase === 'failed' }]} aria-label={text.title}>
  <header>
    <h2>{operationTitle(operation)}</h2>
    <StatusLabel tone={stateTone(phase)}>{t().states[phase]}</StatusLabel>
    <span class="muted">{t().duration(elapsedMs(operation, live.now))}</span>
    <div class="toolbar">
      {#if signature}<StatusLabel tone={SIGNATURE_TONES[signature]}>{text.signatures[signature]}</StatusLabel>{/if}
      <a class="button" href={pathTo('operations', id)}>{signature ? text.report : t().resources.tabs.details}</a>
      {#if finished}
        <button type="button" class="quiet" onclick={onclose}>{t().close}</button>
      {:else}
        <OperationControls {operation} />
      {/if}
    </div>
  </header>

  {#if result}
    <div class="measurements">
      {@render figure(countText.acknowledged, result.acknowledged)}
      {@render figure(countText.lost, result.lost, result.lost !== 0)}
      {@render figure(text.held, result.held)}
      {@render figure(text.failed, result.failed, !!result.failed)}
      {@render figure(text.longestGap, result.outage && formatPause(result.outage.ms), result.outage?.exceededLimitMs != null)}
    </div>
  {:else}
    <ol>
      {#each stages as { name, state }, index (name)}
        <li class={state} aria-current={state === 'current' ? 'step' : undefined}>
          <span class="mark" aria-hidden="true">{state === 'done' || state === 'missed' ? STAGE_MARKS[state] : index + 1}</span>
          {text.stages[name](dc)}<span class="sr-only">: {text.stageStates[state]}</span>
        </li>
      {/each}
    </ol>
  {/if}

  <p role="status">
    {#if result?.isClean}
      {#if primaries.length > 0}{withNames(text.promoted(primaries))}{/if}
      {countText.clean}
      {#if result.outage?.exceededLimitMs != null}<StatusLabel tone="warning">{text.overLimit(result.outage.exceededLimitMs)}</StatusLabel>{/if}
    {:else if phase === 'running' && current?.name === 'load' && live.status && passingObstacle(live.status, [])}
      {text.awaitsHealth}
    {:else if phase === 'running' && current}
      {text.captions[current.name](dc)}
    {:else}
      <Prose text={withNames(serverText(operation.status.events.at(-1)?.reason))} />
    {/if}
  </p>
  {#if evidence.problem}<ErrorMessage problem={evidence.problem} />{/if}
</section>

<style>
  section {
    --edge: var(--border-strong);
    display: grid;
    gap: var(--s3);
    margin-bottom: var(--s4);
    padding-block: var(--s3);
    border-left: 4px solid var(--edge);
  }
  .running {
    --edge: var(--warning);
  }
  .clean {
    --edge: var(--ok);
  }
  .failed {
    --edge: var(--critical);
  }
  header {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s3);
    align-items: center;
  }
  .toolbar {
    margin-left: auto;
  }

  /* The stages and the measurements have the same height, so that the topology below does not move when the result arrives. */
  ol,
  .measurements {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(140px, 1fr));
    gap: var(--s2);
    min-height: 56px;
  }
  li {
    display: flex;
    gap: var(--s2);
    align-items: center;
    padding: var(--s2) var(--s3);
    border-radius: var(--radius);
    background: var(--background);
    color: var(--muted);
  }
  .mark {
    flex: none;
    width: 22px;
    border: 1px solid;
    border-radius: 50%;
    line-height: 20px;
    text-align: center;
  }
  .done {
    color: var(--ok);
  }
  .current {
    background: var(--warning-soft);
    color: var(--warning);
    outline: 1px solid;
  }
  .measurements > div {
    display: grid;
    align-content: center;
  }
  strong {
    font-size: 30px;
    line-height: 1.2;
  }
  .bad strong {
    color: var(--critical);
  }
</style>
