<!-- Toolbar buttons of a host: cordon, drain, uncordon, repair its etcd member, and revoke its key. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const host = $derived(resource.metadata.name);
  const member = $derived(live.status?.hosts?.[host]?.member);
</script>

{#each ['cordon-host', 'drain-host', 'uncordon-host'] as type (type)}
  <WorkflowButton {type} params={{ host }} subject={host} permission="hosts.drain" />
{/each}
{#if member && member.state !== 'voting'}
  <WorkflowButton type="repair-member" params={{ host }} subject={host} permission="store.repair" />
{/if}
<WorkflowButton type="revoke-host-key" params={{ host }} subject={host} permission="keys.rotate" />
