<!-- Toolbar button of a snapshot: restore. -->
<script lang="ts">
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const snapshot = $derived(resource.metadata.name);
</script>

<WorkflowButton type="restore-snapshot" params={{ snapshot }} subject={snapshot} permission="workloads.restore" />
