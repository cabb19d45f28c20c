<!-- Creates a machine from the catalog of its environment's zone. -->
<script lang="ts">
  import { type Lists, createResource } from '../../api/cloud';
  import { t } from '../../i18n/index.svelte';
  import { resultPath } from '../../model/routes';
  import { idOf, pathOf } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import FlavorSelect from './FlavorSelect.svelte';
  import NameInput from './NameInput.svelte';

  let { environments, zones, flavors, images, onclose }: Lists<'environments' | 'zones' | 'flavors' | 'images'> & { onclose: () => void } =
    $props();

  // svelte-ignore state_referenced_locally
  const form = $state({ environment: pathOf(environments[0]!.metadata), name: '', flavor: '', image: '', key: '' });
  const zoneName = $derived(environments.find(({ metadata }) => pathOf(metadata) === form.environment)?.spec.zone);
  const zone = $derived(zones.find(({ metadata }) => metadata.name === zoneName));

  $effect(() => {
    const { flavors = [], images = [] } = zone?.spec ?? {};
    if (!flavors.includes(form.flavor)) form.flavor = flavors[0] ?? '';
    if (!images.includes(form.image)) form.image = images[0] ?? '';
  });

  async function onsubmit() {
    const { environment, name, flavor, image, key } = form;
    const type = images.find(({ metadata }) => metadata.name === image)?.spec.type;
    const spec = { flavor, image, type, ssh_keys: key.trim() ? [key.trim()] : [] };
    navigate(resultPath('machines', await createResource('machines', environment, name, spec)));
  }
</script>

<FormDialog title={t().cloud.createMachine} {onsubmit} {onclose}>
  <label>
    {t().fields.environment}
    <select required bind:value={form.environment}>
      {#each environments as { metadata, spec } (idOf(metadata))}<option value={pathOf(metadata)}>{pathOf(metadata)} · {spec.zone}</option>{/each}
    </select>
  </label>
  <NameInput parent={form.environment} bind:value={form.name} />
  <label>
    {t().fields.image}
    <select required bind:value={form.image}>
      {#each zone?.spec.images ?? [] as image (image)}<option>{image}</option>{/each}
    </select>
  </label>
  <label>{t().cloud.sshKey} <input placeholder="ssh-ed25519 AAAA…" autocapitalize="none" spellcheck="false" bind:value={form.key} /></label>
  <FlavorSelect {zone} {flavors} bind:value={form.flavor} />
</FormDialog>
