<!-- One database replica: health, replication, metrics, activity and logs. -->
<script lang="ts">
  import type { ReplicaHealth } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import DatabaseHealth from '../components/databases/DatabaseHealth.svelte';
  import MoveButton from '../components/operations/MoveButton.svelte';
  import RebuildDialog from '../components/operations/RebuildDialog.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import DatabaseTable from '../components/resources/DatabaseTable.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Prose from '../components/ui/Prose.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { databaseAddress, databaseProblem, databaseTone, databasesOf } from '../model/database';
  import { formatBytes } from '../model/format';
  import { panelsOf } from '../model/panels';
  import { pathTo } from '../model/routes';
  import { withNames } from '../model/scope';
  import { replicaState } from '../model/unit';

  let { unit, dc }: { unit: string; dc: string } = $props();

  const view = $derived(live.status?.units[unit]);
  const replica = $derived(view?.replicas[dc]);
  const problem = $derived(view && databaseProblem({ view, dc }));
  const { replay, damage, remedy, quarantine, repair } = $derived<Partial<ReplicaHealth>>((replica?.reporting && replica.report?.health) || {});
  const progress = $derived(
    [repair?.done_bytes, repair?.total_bytes].flatMap((bytes) => (bytes == null ? [] : formatBytes(bytes))).join(' / '),
  );
</script>

{#if view && replica}
  <div class="page-header">
    <div>
      <h1>{t().resources.located(withNames(unit), dc)}</h1>
      <StatusLabel tone={databaseTone({ view, dc })}>{t().replicas[replicaState(replica)]}</StatusLabel>
      {#if problem}<p><StatusLabel tone="critical"><Prose text={serverText(problem)} /></StatusLabel></p>{/if}
    </div>
    {#if dc !== view.unit.status.home}
      <div class="toolbar">
        <MoveButton {view} preferred={dc} />
        <ActionButton label={t().workflows['request-rebuild']} permission="units.rebuild">
          {#snippet dialog(onclose)}<RebuildDialog {view} {dc} {onclose} />{/snippet}
        </ActionButton>
      </div>
    {/if}
  </div>
  <Properties
    items={[
      [t().fields.unit, withNames(unit), pathTo('units', unit)],
      [t().fields.dc, dc, pathTo('datacenters', dc)],
      [t().fields.address, databaseAddress(view, dc)],
      ['PostgreSQL', live.status?.agents[dc]?.versions?.['postgresql']],
      [t().fields.last_report, replica.age_ms == null ? '–' : t().ago(replica.age_ms)],
      [t().fields.replayed, replica.report?.replayed],
      [
        t().fields.replay_lag,
        replay && `${formatBytes(replay.lag_bytes)}, ${t().duration(replay.lag_ms)} (${t().databases.replay[replay.mode]})`,
      ],
      [t().databases.repair, repair && `${t().databases.repairSteps[repair.step ?? 'prepare']}, ${progress}`],
      [t().databases.repairCause, repair?.cause && serverText(repair.cause)],
      [t().databases.damage, damage && serverText(damage)],
      [t().databases.quarantine, quarantine && `${quarantine.path} (${serverText(quarantine.cause)})`],
    ]}
  />
  {#if remedy}<p class="subtitle"><strong>{t().databases.remedy}</strong> <Prose text={serverText(remedy)} /></p>{/if}
  <Section title={t().fields.replicas}><DatabaseTable items={databasesOf(view)} /></Section>
  <MetricPanels panels={panelsOf.database(unit, dc)} />
  {#if session.can('databases.list')}<DatabaseHealth {unit} />{/if}
  <RelatedOperations plural="units" names={[unit]} />
  <RecentLogs query="process=postgres" {unit} {dc} />
{:else if live.status}
  <h1>{t().notFound}</h1>
{:else}
  <Loading />
{/if}
