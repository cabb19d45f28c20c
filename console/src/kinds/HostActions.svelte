<!-- Toolbar buttons of a host: cordon, drain and uncordon. -->
<script lang="ts">
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const host = $derived(resource.metadata.name);
</script>

{#each ['cordon-host', 'drain-host', 'uncordon-host'] as type (type)}
  <WorkflowButton {type} params={{ host }} subject={host} permission="hosts.drain" />
{/each}
