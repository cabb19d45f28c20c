<!-- Overview tab of an application: instances, metrics, SLOs, operations and logs. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import InstanceTable from '../components/resources/InstanceTable.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import SloTable from '../components/telemetry/SloTable.svelte';
  import { panelsOf } from '../model/panels';

  let { name }: { name: string } = $props();

  const units = $derived(live.units.filter(({ spec }) => spec.application === name).map(({ metadata }) => metadata.name));
</script>

<InstanceTable items={live.instances.filter(({ application }) => application === name)} />
<MetricPanels panels={panelsOf.application(name)} />
{#if session.can('metrics.read')}<SloTable application={name} />{/if}
<RelatedOperations plural="units" names={units} />
<RecentLogs query="process={name}" />
