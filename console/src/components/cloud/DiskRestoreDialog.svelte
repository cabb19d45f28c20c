<!-- Creates a machine or volume from a backup. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { type Lists, createResource, listKinds } from '../../api/cloud';
  import type { DiskBackup } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import type { Resource } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import FlavorSelect from './FlavorSelect.svelte';
  import NameInput from './NameInput.svelte';

  let { backup, onclose }: { backup: DiskBackup; onclose: () => void } = $props();

  // A table row can get another backup while the dialog is open.
  const { metadata, status } = untrack(() => backup);
  const { machine_type: type, size_gib } = status.source!;
  const scope = metadata.scope ?? '';
  const isSibling = (other: Resource) => other.metadata.scope === scope && !other.metadata.deleted_at;

  const lists = new Query<Lists<'zones' | 'flavors' | 'networks' | 'machines'>>();
  const zone = $derived(lists.value?.zones.find((zone) => zone.metadata.name === metadata.labels?.['zone']));
  const flavors = $derived(lists.value?.flavors.filter(({ spec }) => spec.disk_gib >= size_gib) ?? []);
  const targets = $derived([...(lists.value?.[type ? 'networks' : 'machines'] ?? [])].filter(isSibling));

  let name = $state('');
  let flavor = $state('');
  let target = $state('');
  let path = $state('');

  void lists.load(() => listKinds('zones', 'flavors', 'networks', 'machines'));

  async function restore() {
    const plural = type ? 'machines' : 'volumes';
    const spec = type ? { type, flavor, network: target, power: 'stopped' } : { size_gib, attachment: { machine: target, path } };
    navigate(resultPath(plural, await createResource(plural, scope, name, { ...spec, restore_from: metadata.name })));
  }
</script>

<FormDialog
  title="{t().diskBackups.restore} {metadata.name}"
  submitLabel={t().diskBackups.restore}
  effects={[t().diskBackups.effects[type ? 'machine' : 'volume']]}
  onsubmit={restore}
  {onclose}
>
  <ErrorMessage problem={lists.problem} />
  <NameInput parent={scope} bind:value={name} />
  <label>
    {t().fields[type ? 'network' : 'machine']}
    <select required bind:value={target}>
      {#each targets as option (option.metadata.name)}<option value={option.metadata.name}>{option.metadata.name} · {option.status.pool}</option>{/each}
    </select>
  </label>
  {#if type}
    <FlavorSelect {zone} {flavors} bind:value={flavor} />
  {:else}
    <label>{t().fields.path} <input required placeholder="/srv/data" bind:value={path} /></label>
  {/if}
</FormDialog>
