<!-- Overview tab of a unit: warnings, topology, replicas, backups, metrics, operations and logs. -->
<script lang="ts">
  import { alerts } from '../api/alerts.svelte';
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import DatabaseHealth from '../components/databases/DatabaseHealth.svelte';
  import UnitBackups from '../components/databases/UnitBackups.svelte';
  import UnitMaintenance from '../components/databases/UnitMaintenance.svelte';
  import EventTimeline from '../components/operations/EventTimeline.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import DatabaseTable from '../components/resources/DatabaseTable.svelte';
  import NoticeList from '../components/notices/NoticeList.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import Topology from '../components/topology/Topology.svelte';
  import Section from '../components/ui/Section.svelte';
  import { operationTitle, t } from '../i18n/index.svelte';
  import { databasesOf } from '../model/database';
  import { collectNotices } from '../model/notices';
  import { affects } from '../model/operation';
  import { panelsOf } from '../model/panels';
  import { pathTo } from '../model/routes';
  import { alertNotice } from '../model/workload-notices';

  let { name }: { name: string } = $props();

  const view = $derived(live.status?.units[name]);
  const firing = $derived(alerts.actionable.filter(({ alert }) => alert.labels['unit'] === name).map((active) => alertNotice(active, undefined)));
  const latest = $derived(live.operations.find((operation) => affects(operation, 'units', name)));
</script>

{#if live.status && view}
  {const notices = $derived(collectNotices({ ...live.status, units: { [name]: view } }, []))}
  <NoticeList notices={[...notices.filter(({ scope }) => scope !== undefined), ...firing]} />
  {#if !session.isTenantUser}<Topology status={live.status} units={[name]} />{/if}
  <Section title={t().nav.databases}><DatabaseTable items={databasesOf(view)} /></Section>
  {#if session.can('databases.list')}<DatabaseHealth unit={name} /><UnitMaintenance unit={view.unit} /><UnitBackups unit={name} />{/if}
  <MetricPanels panels={panelsOf.unit(name)} />
  {#if latest}
    <Section title={operationTitle(latest)} href={pathTo('operations', latest.metadata.name)}><EventTimeline operation={latest} /></Section>
  {/if}
  <RelatedOperations plural="units" names={[name]} />
  <RecentLogs unit={name} />
{/if}
