<!-- Overview tab of an application: rollout, instances, members' backups, metrics, logs, consumers, SLOs and operations. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import ServiceBackups from '../components/catalog/ServiceBackups.svelte';
  import UsedServices from '../components/catalog/UsedServices.svelte';
  import RelatedOperations from '../components/operations/RelatedOperations.svelte';
  import InstanceTable from '../components/resources/InstanceTable.svelte';
  import ConsumerTable from '../components/services/ConsumerTable.svelte';
  import ProcessTable from '../components/services/ProcessTable.svelte';
  import RolloutStatus from '../components/services/RolloutStatus.svelte';
  import JvmPanels from '../components/telemetry/JvmPanels.svelte';
  import TrafficPolicyTable from '../components/services/TrafficPolicyTable.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import RecentLogs from '../components/telemetry/RecentLogs.svelte';
  import SloTable from '../components/telemetry/SloTable.svelte';
  import { panelsOf } from '../model/panels';
  import { idOf } from '../model/scope';

  let { name }: { name: string } = $props();

  const application = $derived(live.applications[name]);
  const hasMembers = $derived(!!application?.spec.members);
  // The members of a service have their backups on the service's page.
  const hasMemberBackups = $derived(!!application?.spec.members?.scripts?.backup?.length && application.spec.service_generation == null);
  const units = $derived(live.units.filter(({ spec }) => spec.application === name).map(({ metadata }) => idOf(metadata)));
</script>

{#if application}<RolloutStatus {application} />{/if}
<InstanceTable items={live.instances.filter((instance) => instance.application === name)} />
{#if application}<ProcessTable {application} /><UsedServices {application} />{/if}
{#if application && hasMemberBackups}<ServiceBackups resource={application} subject="service" />{/if}
<MetricPanels panels={hasMembers ? panelsOf.service(name) : panelsOf.application(name)} />
<JvmPanels labels={{ process: name }} />
<RecentLogs query="process={name}" />
{#if !hasMembers}<ConsumerTable application={name} />{/if}
{#if application && !hasMembers}<TrafficPolicyTable application={name} scope={application.metadata.scope ?? ''} />{/if}
{#if units.length > 0 && session.can('metrics.read')}<SloTable application={name} />{/if}
<RelatedOperations plural="units" names={units} application={name} />
