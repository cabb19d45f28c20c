<!-- Toolbar buttons of a host: cordon, drain, uncordon, and revoke its key. -->
<script lang="ts">
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const host = $derived(resource.metadata.name);
</script>

{#each ['cordon-host', 'drain-host', 'uncordon-host'] as type (type)}
  <WorkflowButton {type} params={{ host }} subject={host} permission="hosts.drain" />
{/each}
<WorkflowButton type="revoke-host-key" params={{ host }} subject={host} permission="keys.rotate" />
