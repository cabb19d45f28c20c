<!-- Deletes a resource after its name is typed. An initial dry run reports dependents. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { KindInfo } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { deleteResource } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { RESTORABLE } from '../../model/cloud';
  import type { Resource } from '../../model/resource';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { kind, resource, onclose }: { kind: KindInfo; resource: Resource; onclose: () => void } = $props();

  const plural = $derived(kind.plural);
  // svelte-ignore state_referenced_locally
  const target = resource;
  const { name } = target.metadata;
  const mutation = new Mutation();
  let confirmation = $state('');

  onMount(() => mutation.run(() => deleteResource(plural, target, true)));

  async function onsubmit() {
    const pending = await deleteResource(plural, target, false);
    navigate(pending?.kind === 'Operation' ? pathTo('operations', pending.metadata.name) : pathTo(plural));
  }
</script>

<FormDialog title="{t().resources.delete} {name}" disabled={confirmation !== name} {mutation} {onsubmit} {onclose}>
  {#if kind.holds_data}<p><StatusLabel tone="critical">{t().cloud.holdsData}</StatusLabel></p>{/if}
  <p>{kind.holds_data && RESTORABLE.includes(plural) ? t().cloud.retention : t().resources.deleteWarning}</p>
  <label>{t().resources.confirmName(name)} <input autocapitalize="none" spellcheck="false" bind:value={confirmation} /></label>
</FormDialog>
