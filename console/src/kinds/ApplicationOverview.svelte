<!-- Overview tab of an application: instances, metrics, SLOs, operations and logs. -->
<script lang="ts">
  let { name }: { name: string } = $props();

  const units = $derived(live.units.filter(({ spec }) => spec.application === name).map(({ metadata }) => metadata.name));
</script>

<InstanceTable items={live.instances.filter(({ application }) => application === name)} />
<MetricPanels panels={panelsOf.application(name)} />
{#if session.can('metrics.read')}<SloTable application={name} />{/if}
<RelatedOperations plural="units" names={units} />
<RecentLogs query="process={name}" />
