<!-- Deletes a resource after its name is typed. It first lists its parts, and a dry run reports what still uses it. -->
<script lang="ts">
  import { onMount } from 'svelte';
  import type { Dependents, KindInfo } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { deleteResource, getDependents } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import type { Resource } from '../../model/resource';
  import { pathTo } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { kind, resource, onclose }: { kind: KindInfo; resource: Resource; onclose: () => void } = $props();

  const RETAINED_WITHOUT_PARTS = ['machines', 'volumes', 'snapshots', 'diskbackups'];

  const plural = $derived(kind.plural);
  // svelte-ignore state_referenced_locally
  const target = resource;
  const { name } = target.metadata;
  const mutation = new Mutation();
  let confirmation = $state('');
  let dependents = $state<Dependents>();
  const hasParts = $derived(!!dependents?.parts.length);

  onMount(() =>
    mutation.run(async () => {
      dependents = await getDependents(plural, target);
      return deleteResource(plural, target, true, hasParts);
    }),
  );

  async function onsubmit() {
    const pending = await deleteResource(plural, target, false, hasParts);
    navigate(pending?.kind === 'Operation' ? pathTo('operations', pending.metadata.name) : pathTo(plural));
  }
</script>

<FormDialog title="{t().resources.delete} {name}" blocked={confirmation.trim() !== name && t().forms.nameDiffers} {mutation} {onsubmit} {onclose}>
  {#if kind.holds_data}<p><StatusLabel tone="critical">{t().cloud.holdsData}</StatusLabel></p>{/if}
  {#if dependents && hasParts}
    <p>{t().resources.deletedParts(dependents.retention_hours)}</p>
    <ul>
      {#each dependents.parts as part (part)}
        <li>
          {part}
          {#if dependents.without_backup.includes(part)}<StatusLabel tone="warning">{t().resources.noFinalBackup}</StatusLabel>{/if}
        </li>
      {/each}
    </ul>
  {:else}
    <p>{RETAINED_WITHOUT_PARTS.includes(plural) ? t().cloud.retention : t().resources.deleteWarning}</p>
  {/if}
  <label>{t().resources.confirmName(name)} <input autocapitalize="none" spellcheck="false" bind:value={confirmation} /></label>
</FormDialog>
