<!-- Overview tab of a unit: warnings, topology, replicas, metrics, operations and logs. -->
<script lang="ts">
  let { name }: { name: string } = $props();

  const view = $derived(live.status?.units[name]);
  const latest = $derived(live.operations.find((operation) => affects(operation, 'units', name)));
</script>

{#if live.status && view}
  {@const notices = collectNotices({ ...live.status, units: { [name]: view } }, [])}
  <NoticeList notices={notices.filter(({ subject }) => 'unit' in subject || 'units' in subject)} />
  <Topology status={live.status} units={[name]} />
  <Section title={t().nav.databases}><DatabaseTable items={databasesOf(view)} /></Section>
  <MetricPanels panels={panelsOf.unit(name)} />
  {#if latest}
    <Section title={operationTitle(latest)} href={pathTo('operations', latest.metadata.name)}><EventTimeline operation={latest} /></Section>
  {/if}
  <RelatedOperations plural="units" names={[name]} />
  <RecentLogs unit={name} />
{/if}
