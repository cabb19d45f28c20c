<!-- One database replica: health, replication, metrics, activity and logs. -->
<script lang="ts">
  let { unit, dc }: { unit: string; dc: string } = $props();

  const view = $derived(live.status?.units[unit]);
  const replica = $derived(view?.replicas[dc]);
  const { replay, damage, remedy, quarantine } = $derived<Partial<ReplicaHealth>>((replica?.reporting && replica.report?.health) || {});
</script>

{#if view && replica}
  <div class="page-header">
    <div>
      <h1>{t().resources.located(unit, dc)}</h1>
      <StatusLabel tone={databaseTone({ view, dc })}>{t().replicas[replicaState(replica)]}</StatusLabel>
      {#if replica.report?.error}<p lang="en"><StatusLabel tone="critical">{replica.report.error}</StatusLabel></p>{/if}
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
      [t().fields.unit, unit, pathTo('units', unit)],
      [t().fields.dc, dc, pathTo('datacenters', dc)],
      [t().fields.address, databaseAddress(view, live.datacenters[dc]?.spec.network)],
      ['PostgreSQL', live.status?.agents[dc]?.versions?.['postgresql']],
      [t().fields.last_report, replica.age_ms == null ? '–' : t().ago(replica.age_ms)],
      [t().fields.replayed, replica.report?.replayed],
      [t().fields.replay_lag, replay && `${formatBytes(replay.lag_bytes)}, ${t().duration(replay.lag_ms)} (${t().databases.replay[replay.mode]})`],
      [t().databases.damage, damage],
      [t().databases.remedy, remedy],
      [t().databases.quarantine, quarantine && `${quarantine.path} (${quarantine.cause})`],
    ]}
  />
  <Section title={t().fields.replicas}><DatabaseTable items={databasesOf(view)} /></Section>
  <MetricPanels panels={panelsOf.database(unit, dc)} />
  {#if session.can('metrics.read')}<DatabaseActivity {unit} {dc} />{/if}
  <RelatedOperations plural="units" names={[unit]} />
  <RecentLogs query="process=postgres" {unit} {dc} />
{:else if live.status}
  <h1>{t().notFound}</h1>
{:else}
  <Loading />
{/if}
