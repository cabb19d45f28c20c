<!-- Creates a machine. It offers the images of the environment's zone, and the flavors for which quota and capacity suffice. -->
<script lang="ts">
  import { type Lists, createResource, listKinds } from '../../api/cloud';
  import type { Offer } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { listResources } from '../../api/resources';
  import { scopes } from '../../api/scopes.svelte';
  import { t } from '../../i18n/index.svelte';
  import type { Resource } from '../../model/resource';
  import { queryString, resultPath } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ScopeSelect from '../resources/ScopeSelect.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import FlavorSelect from './FlavorSelect.svelte';
  import NameInput from './NameInput.svelte';

  /** `owners` are the environments to choose from. */
  let { owners, onclose }: { owners: string[]; onclose: () => void } = $props();

  const catalog = new Query<Lists<'flavors' | 'images'>>();
  const networks = new Query<Resource[]>();
  const offers = new Query<Offer[]>();
  // svelte-ignore state_referenced_locally
  const form = $state({ scope: owners[0]!, name: '', flavor: '', image: '', key: '', network: '', userData: '', group: '' });

  const zone = $derived(scopes.zoneOf(form.scope));
  const images = $derived(zone?.spec.images ?? []);
  const refused = $derived(new Map(offers.value?.flatMap(({ flavor, problem }) => (problem ? [[flavor, problem] as const] : []))));

  void catalog.load(() => listKinds('flavors', 'images'));

  $effect(() => {
    form.network = '';
    void networks.load(() => listResources('networks', form.scope));
  });

  $effect(() => {
    if (!images.includes(form.image)) form.image = images[0] ?? '';
  });

  // Offers are for the default network. Another one may be in another pool, so admission alone decides.
  $effect(() => {
    const { scope, image, network } = form;
    if (image && !network) void offers.load(() => get(apiPath('environments', scope.split('/').at(-1)!, 'offers') + queryString({ scope, image })));
    return () => offers.reset();
  });

  // Suggests the smallest flavor that can succeed.
  $effect(() => {
    const bySize = [...(catalog.value?.flavors ?? [])].sort((a, b) => a.spec.memory_mib - b.spec.memory_mib);
    const offered = bySize.map(({ metadata }) => metadata.name).filter((name) => zone?.spec.flavors?.includes(name));
    const usable = offered.filter((name) => !refused.has(name));
    if (!usable.includes(form.flavor)) form.flavor = usable[0] ?? offered[0] ?? '';
  });

  async function onsubmit() {
    const { scope, name, flavor, image, key, network, userData, group } = form;
    const spec = {
      flavor,
      image,
      type: catalog.value?.images.find(({ metadata }) => metadata.name === image)?.spec.type,
      ssh_keys: key.trim() ? [key.trim()] : [],
      network: network || undefined,
      user_data: userData,
      anti_affinity: group || undefined,
    };
    navigate(resultPath('machines', await createResource('machines', scope, name, spec)));
  }
</script>

<FormDialog
  title={t().cloud.createMachine}
  blocked={offers.busy ? t().loading : (!form.flavor || !form.image || refused.has(form.flavor)) && t().forms.chooseUsableFlavor}
  {onsubmit}
  {onclose}
>
  <ScopeSelect label={t().fields.environment} options={owners} bind:value={form.scope} />
  <NameInput parent={form.scope} bind:value={form.name} />
  <label>
    {t().fields.image}
    <select required bind:value={form.image}>
      {#each images as image (image)}<option>{image}</option>{/each}
    </select>
  </label>
  <FlavorSelect {zone} flavors={catalog.value?.flavors ?? []} {refused} bind:value={form.flavor} />
  <label>
    {t().cloud.sshKey}
    <input placeholder="ssh-ed25519 AAAA…" pattern="\s*(ssh|ecdsa|sk)-.+" autocapitalize="none" spellcheck="false" bind:value={form.key} />
  </label>
  <details>
    <summary>{t().forms.moreOptions}</summary>
    <label>
      {t().forms.network}
      <select bind:value={form.network}>
        <option value="">{t().resources.default}</option>
        {#each networks.value ?? [] as { metadata: { name, deleted_at } } (name)}
          {#if name !== 'default' && !deleted_at}<option>{name}</option>{/if}
        {/each}
      </select>
    </label>
    <label>{t().forms.antiAffinity} <input autocapitalize="none" bind:value={form.group} /></label>
    <label>{t().forms.userData} <textarea rows="4" spellcheck="false" bind:value={form.userData}></textarea></label>
  </details>
  <ErrorMessage problem={refused.get(form.flavor) ?? offers.problem ?? catalog.problem ?? networks.problem} />
</FormDialog>
