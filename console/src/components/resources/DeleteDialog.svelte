<!-- Deletes a resource after its name is typed. An initial dry run reports dependents. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import { Mutation } from '../../api/request.svelte';
  import { deleteResource } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import type { Resource } from '../../model/resource';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { plural, resource, onclose }: { plural: string; resource: Resource; onclose: () => void } = $props();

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
  <p>{t().resources.deleteWarning}</p>
  <label>{t().resources.confirmName(name)} <input autocapitalize="none" spellcheck="false" bind:value={confirmation} /></label>
</FormDialog>
