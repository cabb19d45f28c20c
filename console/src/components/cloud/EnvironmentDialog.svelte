<!-- Creates an environment, optionally from a template and with a limited lifetime. -->
<script lang="ts">
  import { type Lists, createResource, listKinds } from '../../api/cloud';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { resultPath } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ScopeSelect from '../resources/ScopeSelect.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import NameInput from './NameInput.svelte';

  /** `owners` are the projects to choose from. */
  let { owners, onclose }: { owners: string[]; onclose: () => void } = $props();

  const HOUR_MS = 3_600_000;

  const zones = Object.values(live.zones);
  const catalog = new Query<Lists<'templates'>>();
  // svelte-ignore state_referenced_locally
  const form = $state({ project: owners[0]!, name: '', zone: zones[0]?.metadata.name ?? '', template: '', hours: 0 });
  const { approval, flavors = [], images = [] } = $derived(live.zones[form.zone]?.spec ?? { approval: false });
  /** Those whose machines the zone offers. */
  const templates = $derived(
    catalog.value?.templates.filter(({ spec }) =>
      Object.values(spec.machines ?? {}).every(({ flavor, image }) => flavors.includes(flavor) && images.includes(image)),
    ) ?? [],
  );

  void catalog.load(() => listKinds('templates'));

  // An environment whose deletion needs approval cannot expire.
  $effect(() => void (approval && (form.hours = 0)));

  async function onsubmit() {
    const { project, name, zone, template, hours } = form;
    const spec = { zone, template: template || undefined, expires_at: hours ? new Date(live.now + hours * HOUR_MS) : undefined };
    navigate(resultPath('environments', await createResource('environments', project, name, spec)));
  }
</script>

<FormDialog title={t().cloud.createEnvironment} effects={form.hours ? [t().cloud.expiry] : []} {onsubmit} {onclose}>
  <ScopeSelect label={t().fields.project} options={owners} bind:value={form.project} />
  <NameInput isScope parent={form.project} bind:value={form.name} />
  <label>
    {t().fields.zone}
    <select required bind:value={form.zone} onchange={() => (form.template = '')}>
      {#each zones as { metadata } (metadata.name)}<option>{metadata.name}</option>{/each}
    </select>
  </label>
  <label>
    {t().fields.template}
    <select bind:value={form.template}>
      <option value="">{t().cloud.none}</option>
      {#each templates as { metadata: { name }, spec } (name)}
        <option value={name} translate="no">{[name, spec.description].filter(Boolean).join(' · ')}</option>
      {/each}
    </select>
  </label>
  <label>
    {t().cloud.lifetime}
    <select disabled={approval} bind:value={form.hours}>
      {#each [0, 8, 24, 168, 720] as value (value)}<option {value}>{value ? t().duration(value * HOUR_MS) : t().cloud.unlimited}</option
        >{/each}
    </select>
  </label>
  <ErrorMessage problem={catalog.problem} />
  <p role="status">
    {#if approval}<StatusLabel tone="warning">{t().cloud.needsApproval(form.zone)}</StatusLabel>{/if}
  </p>
</FormDialog>
