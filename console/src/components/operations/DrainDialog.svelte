<!-- Drains or undrains a data center and shows the propagation to the gateways. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { routingPropagation } from '../../model/datacenter';
  import FormDialog from '../ui/FormDialog.svelte';

  let { type: initialType, dc, onclose }: { type: 'drain' | 'undrain'; dc: string; onclose: () => void } = $props();

  // A concurrent drain must not reverse the action that the user is confirming.
  // svelte-ignore state_referenced_locally
  const type = initialType;
  const starter = new OperationStarter();
  let revision = $state(0);

  async function onsubmit() {
    const { metadata, status } = await starter.start(type, { dc });
    const { changed, ttl_s } = status.result as { changed: boolean; ttl_s: number };
    // Without DNS the routing table does not change.
    if (changed && ttl_s > 0) revision = metadata.revision;
  }
</script>

<FormDialog title="{t().workflows[type]} {dc}" effects={t().effects[type]} hasResult={revision > 0} {onsubmit} {onclose}>
  {#snippet result()}
    {#if live.status}
      {const { updated, gateways } = $derived(routingPropagation(live.status, revision))}
      {t().operations.propagation(updated, gateways)}
    {/if}
  {/snippet}
</FormDialog>
