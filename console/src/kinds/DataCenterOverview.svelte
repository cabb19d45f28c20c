<!-- Overview tab of a data center: host metrics, databases, instances, operations and logs. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import DatabaseTable from '../components/resources/DatabaseTable.svelte';
  import InstanceTable from '../components/resources/InstanceTable.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import Properties from '../components/ui/Properties.svelte';
  import Section from '../components/ui/Section.svelte';
  import { t } from '../i18n/index.svelte';
  import { listDatabases } from '../model/database';
  import { formatTime } from '../model/format';
  import { panelsOf } from '../model/panels';

  let { name }: { name: string } = $props();

  const agent = $derived(live.status?.agents[name]);
  const drained = $derived(live.status?.drained?.[name]);
  const databases = $derived(live.status ? listDatabases(live.status).filter(({ dc }) => dc === name) : []);
</script>

<Properties
  items={[
    [t().fields.last_report, agent?.age_ms == null ? '–' : t().ago(agent.age_ms)],
    [t().fields.drained_by, drained && `${drained.requested_by}, ${formatTime(drained.at)}`],
    ['PostgreSQL', agent?.versions?.['postgresql']],
    ['Dujiang', agent?.versions?.['dujiang']],
  ]}
/>
<MetricPanels panels={panelsOf.datacenter(name)} />
<Section title={t().nav.databases}><DatabaseTable items={databases} /></Section>
<InstanceTable items={live.instances.filter(({ dc }) => dc === name)} />
<RelatedOperations plural="datacenters" names={[name]} />
<RecentLogs dc={name} />
