<!-- Overview tab of a traffic policy: its breaker, its request counts, and their history. -->
<script lang="ts">
  import type { TrafficPolicy } from '../api/generated';
  import TrafficPolicyTable from '../components/services/TrafficPolicyTable.svelte';
  import MetricPanels from '../components/telemetry/MetricPanels.svelte';
  import { panelsOf } from '../model/panels';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const policy = $derived(resource as TrafficPolicy);
  const application = $derived(policy.spec.application);
  const name = $derived(policy.metadata.name);
</script>

<TrafficPolicyTable {application} only={policy} />
<MetricPanels panels={panelsOf.trafficPolicy(application, name)} />
