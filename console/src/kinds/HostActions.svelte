<!-- Toolbar buttons of a host: cordon, drain, uncordon, repair its etcd member, and revoke its key. -->
<script lang="ts">
  import type { Host, HostPhase } from '../api/generated';
  import { live } from '../api/live.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  /** The workflows that change a host in each phase. */
  const WORKFLOWS: Record<HostPhase, string[]> = {
    active: ['cordon-host', 'drain-host'],
    cordoned: ['drain-host', 'uncordon-host'],
    draining: ['drain-host', 'uncordon-host'],
    drained: ['uncordon-host'],
    maintenance: ['drain-host', 'uncordon-host'],
  };

  const host = $derived(resource.metadata.name);
  const member = $derived(live.status?.hosts?.[host]?.member);
</script>

{#each WORKFLOWS[(resource as Host).status.phase ?? 'active'] as type (type)}
  <WorkflowButton {type} params={{ host }} subject={host} permission="hosts.drain" />
{/each}
{#if member && member.state !== 'voting'}
  <WorkflowButton type="repair-member" params={{ host }} subject={host} permission="store.repair" />
{/if}
<WorkflowButton type="revoke-host-key" params={{ host }} subject={host} permission="keys.rotate" />
