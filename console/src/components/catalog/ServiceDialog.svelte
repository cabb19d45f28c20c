<!-- Creates a service from the catalog, or changes the version, size and parameters of an existing service. -->
<script lang="ts">
  import { untrack } from 'svelte';
  import { type Lists, createResource, listKinds, updateSpec } from '../../api/cloud';
  import type { Service, ServiceSpec } from '../../api/generated';
  import { Query } from '../../api/request.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { kindLabel, t } from '../../i18n/index.svelte';
  import type { ResourceDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { usesLine } from '../../model/service';
  import { navigate } from '../../router.svelte';
  import NameInput from '../cloud/NameInput.svelte';
  import ScopeSelect from '../resources/ScopeSelect.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import NumberInput from '../ui/NumberInput.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  interface Props {
    /** The service to change. */
    service?: Service;
    /** The environments that can own a new service. */
    owners?: string[];
    /** Suggests the class of a new service. */
    template?: ResourceDraft | undefined;
    onclose: () => void;
  }

  let { service, owners = [], template, onclose }: Props = $props();

  // The service at the time of opening detects concurrent changes.
  const original = untrack(() => service);
  const initial = untrack(() => (service ?? template)?.spec as ServiceSpec | undefined);
  const id = $props.id();
  const catalog = new Query<Lists<'serviceclasses'>>();

  let scope = $state(untrack(() => service?.metadata.scope ?? owners[0] ?? ''));
  let name = $state('');
  let className = $state(initial?.class ?? '');
  let settings = $state(settingsOf(initial));

  const text = $derived(t().catalog);
  const classes = $derived(catalog.value?.serviceclasses ?? []);
  const selected = $derived(classes.find(({ metadata }) => metadata.name === className));
  const zone = $derived(scopes.zoneOf(scope));

  void catalog.load(() => listKinds('serviceclasses'));

  $effect(() => {
    className ||= classes[0]?.metadata.name ?? '';
  });

  function settingsOf(spec?: ServiceSpec) {
    const { version, memory_mib, cpu_millis, volume_mib, parameters } = spec ?? {};
    return { version, memory_mib, cpu_millis, volume_mib, parameters: { ...parameters } };
  }

  async function onsubmit() {
    // An empty input means the default of the class.
    const parameters = Object.fromEntries(Object.entries(settings.parameters).filter(([, value]) => value));
    const spec = { ...settings, class: className, class_generation: selected?.metadata.generation, parameters };

    const saved = original ? await updateSpec('services', original, spec) : await createResource('services', scope, name, spec);
    navigate(resultPath('services', saved));
  }
</script>

<FormDialog
  title={original ? `${text.update} ${original.metadata.name}` : t().resources.create(kindLabel('Service'))}
  effects={original ? text.effects.update : text.effects.create}
  blocked={!selected && (catalog.busy ? t().loading : t().empty)}
  {onsubmit}
  {onclose}
>
  <ErrorMessage problem={catalog.problem} />
  {#if catalog.value && classes.length === 0}<p>{text.empty} <code>dujiang service install</code></p>{/if}
  {#if !original}
    <ScopeSelect label={t().fields.environment} options={owners} bind:value={scope} />
    <div>
      <label for={id}>{t().fields.class}</label>
      <select {id} required bind:value={className} onchange={() => (settings = settingsOf())}>
        {#each classes as { metadata } (metadata.name)}<option>{metadata.name}</option>{/each}
      </select>
      <p class="small muted" translate="no">{selected?.spec.description}</p>
    </div>
    <NameInput parent={scope} bind:value={name} />
    <p>{text.usage} <code>{usesLine(name || '…', className)}</code></p>
  {/if}
  {#if selected}
    {const { versions, memory_mib, members, parameters = {} } = $derived(selected.spec)}
    {const volumeMin = $derived(original?.spec.volume_mib ?? members.volume_mib)}
    <details open={!!original}>
      <summary>{text.settings}</summary>
      <label>
        {t().fields.version}
        <select bind:value={() => settings.version ?? versions.at(-1), (version) => (settings.version = version)}>
          <!-- A version cannot be lowered. -->
          {#each versions.slice(Math.max(0, versions.indexOf(original?.spec.version ?? ''))) as version (version)}<option>{version}</option>{/each}
        </select>
      </label>
      <label>{t().fields.memory_mib} <NumberInput min={memory_mib} placeholder={String(memory_mib)} bind:value={settings.memory_mib} /></label>
      <label>{t().fields.cpu_millis} <NumberInput min={10} placeholder={t().resources.default} bind:value={settings.cpu_millis} /></label>
      <label>{t().fields.volume_mib} <NumberInput min={volumeMin} placeholder={String(volumeMin)} bind:value={settings.volume_mib} /></label>
      {#each Object.entries(parameters) as [key, parameter] (key)}
        <div translate="no">
          <label>{key} <input placeholder={parameter.default} aria-describedby="{id}-{key}" autocapitalize="none" spellcheck="false" bind:value={settings.parameters[key]} /></label>
          <p id="{id}-{key}" class="small muted">{parameter.description}</p>
        </div>
      {/each}
    </details>
  {/if}
  {#if zone?.spec.approval}<StatusLabel tone="warning">{t().cloud.needsApproval(zone.metadata.name)}</StatusLabel>{/if}
</FormDialog>
