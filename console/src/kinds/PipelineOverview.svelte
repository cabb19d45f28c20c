<!-- Overview tab of a pipeline: which release is where, the DORA metrics, and each release's way through the stages. -->
<script lang="ts">
  import type { DeliveryMetrics, PipelineSpec, PipelineStatus, ReleaseSpec, ReleaseStatus } from '../api/generated';
  import { apiPath, get } from '../api/http';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { listResources } from '../api/resources';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import Table from '../components/ui/Table.svelte';
  import { t } from '../i18n/index.svelte';
  import { displayState, isFinished, stateTone } from '../model/operation';
  import type { Resource } from '../model/resource';
  import { pathTo } from '../model/routes';
  import { idOf, withNames } from '../model/scope';

  type Release = { metadata: Resource['metadata']; spec: ReleaseSpec; status: ReleaseStatus };

  let { resource }: { resource: Resource } = $props();

  const POLL_MS = 3_000;
  const TONES = { verified: 'ok', failed: 'critical', superseded: 'warning', 'rolled-back': 'critical' } as const;

  const name = $derived(idOf(resource.metadata));
  const { stages, source } = $derived(resource.spec as PipelineSpec);
  const status = $derived(resource.status as PipelineStatus);
  const metrics = new Query<DeliveryMetrics>();
  const all = new Query<Resource[]>();
  $effect(() => metrics.poll(POLL_MS, () => get(apiPath('pipelines', name, 'metrics'))));
  $effect(() => all.poll(POLL_MS, () => listResources('releases')));

  const releases = $derived(
    (all.value as Release[] | null)?.filter(({ spec }) => spec.pipeline === name).sort((a, b) => b.spec.number - a.spec.number),
  );
  const lastRollout = (stage: string) =>
    live.operations.find(({ spec }) => spec.target?.name === name && spec.params['release'] && spec.params['stage'] === stage);
  const isRollingOut = (release: string, stage: string) =>
    live.operations.some((operation) => !isFinished(operation) && operation.spec.params['release'] === release && operation.spec.params['stage'] === stage);
  const seconds = (value: number | null | undefined) => (value == null ? '–' : t().duration(value * 1_000));
  const text = $derived(t().delivery);
</script>

<ErrorMessage problem={metrics.problem ?? all.problem} />
{#if metrics.value}
  {const { deployments, lead_time_s, failure_percent, recovery_s } = $derived(metrics.value)}
  <Section title={text.dora}>
    <Properties
      items={[
        [text.deployments, deployments],
        [text.leadTime, seconds(lead_time_s)],
        [text.failureRate, failure_percent == null ? '–' : `${failure_percent}%`],
        [text.recovery, seconds(recovery_s)],
      ]}
    />
  </Section>
{/if}
<Section title={text.stages}>
  <Table label={text.stages} columns={[text.stage, t().fields.application, text.release, text.previous, text.rollout, text.heldBy]} items={stages}>
    {#snippet row(stage)}
      {const rollout = $derived(lastRollout(stage.name))}
      {const state = $derived(status.stages?.[stage.name])}
      <td>{stage.name}</td>
      <td><a href={pathTo('applications', stage.application)}>{withNames(stage.application)}</a></td>
      <td>{withNames(live.applications[stage.application]?.spec.release?.name ?? '–')}</td>
      <td>{withNames(state?.previous ?? '–')}</td>
      <td>
        {#if rollout}
          {const shown = $derived(displayState(rollout))}
          <a href={pathTo('operations', rollout.metadata.name)}>{withNames(String(rollout.spec.params['release']))}</a>
          <StatusLabel tone={stateTone(shown)}>{t().states[shown]}</StatusLabel>
        {:else}–{/if}
      </td>
      <td>
        {state?.held_by ?? '–'}
        {#if state?.held_by}<WorkflowButton type="lift-hold" params={{ pipeline: name, stage: stage.name }} subject={stage.name} permission="releases.promote" />{/if}
      </td>
    {/snippet}
  </Table>
</Section>
<Section title={text.releases}>
  {#snippet aside()}
    {#if source}<WorkflowButton type="pipeline-run" params={{ pipeline: name }} subject={name} permission="releases.create" />{/if}
  {/snippet}
  <Table label={text.releases} columns={[text.release, text.commit, { numeric: text.tests }, ...stages.map((it) => it.name)]} items={releases}>
    {#snippet row({ metadata, spec, status: { stages: records, drills } })}
      {const release = $derived(idOf(metadata))}
      <td><a href={pathTo('releases', release)}>{metadata.name}</a></td>
      <td>
        <code>{spec.provenance.commit.slice(0, 12)}</code>
        {#if spec.origin === 'built-from-upload'}<StatusLabel tone="warning">{text.builtFromUpload}</StatusLabel>
        {:else if spec.origin !== 'built'}<StatusLabel tone="warning">{text.unverified}</StatusLabel>{/if}
      </td>
      <td class="number">{spec.tests.passed}</td>
      {#each stages as { name: stage, recovery_drill: required }, index (stage)}
        {const record = $derived(records[stage])}
        {const outcome = $derived(record?.outcome)}
        {const drill = $derived(drills?.[stage])}
        {const isAdmitted = $derived(index === 0 || records[stages[index - 1]!.name]?.outcome === 'verified')}
        <td>
          {#if record?.cancelled_by}<StatusLabel tone="warning">{text.cancelled(record.cancelled_by)}</StatusLabel>
          {:else if outcome}<StatusLabel tone={TONES[outcome]}>{text.outcomes[outcome]}</StatusLabel>
          {:else if !isAdmitted}–{/if}
          {#if isAdmitted && outcome !== 'verified'}
            <WorkflowButton
              type="rollout"
              label={outcome && text.retry}
              params={{ release, stage }}
              subject="{release} → {stage}"
              permission="releases.promote"
              blocked={isRollingOut(release, stage) && t().operations.inProgress}
            />
          {/if}
          {#if drill}
            {const isOutdated = $derived(required && (required.load !== drill.commands.load || required.check !== drill.commands.check))}
            <a href={pathTo('operations', drill.report)}>
              {#if !drill.passed}<StatusLabel tone="critical">{text.drill.failed}</StatusLabel>
              {:else if isOutdated}<StatusLabel tone="warning">{text.drill.outdated}</StatusLabel>
              {:else}<StatusLabel tone="ok">{text.drill.passed}</StatusLabel>{/if}
            </a>
          {:else if required && outcome}<StatusLabel tone="warning">{text.drill.missing}</StatusLabel>{/if}
        </td>
      {/each}
    {/snippet}
  </Table>
</Section>
