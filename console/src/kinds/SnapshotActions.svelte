<!-- Toolbar button of a snapshot: restore. -->
<script lang="ts">
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';
  import { idOf } from '../model/scope';

  let { resource }: { resource: Resource } = $props();

  const snapshot = $derived(idOf(resource.metadata));
</script>

<WorkflowButton type="restore-snapshot" params={{ snapshot }} subject={snapshot} permission="workloads.restore" />
