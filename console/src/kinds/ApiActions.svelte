<!-- Toolbar buttons of an API: subscribe, publish and deprecate. -->
<script lang="ts">
  import type { Api, ApiSpec } from '../api/generated';
  import { isPermitted } from '../api/permissions.svelte';
  import { putResource } from '../api/resources';
  import SubscribeDialog from '../components/services/SubscribeDialog.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import FormDialog from '../components/ui/FormDialog.svelte';
  import TimeInput from '../components/ui/TimeInput.svelte';
  import { t } from '../i18n/index.svelte';
  import { type Resource, toDraft } from '../model/resource';
  import { resultPath } from '../model/routes';
  import { navigate } from '../router.svelte';

  let { resource }: { resource: Resource } = $props();

  const { metadata, spec } = $derived(resource as Api);
  const text = $derived(t().apis);
  const canWrite = $derived(isPermitted('resources.write', metadata.scope, 'apis'));
  // svelte-ignore state_referenced_locally
  const form = $state({
    zone: spec.zone ?? 'internal',
    hostname: spec.hostname ?? '',
    sunset: spec.sunset,
  });

  async function update(changes: Partial<ApiSpec>) {
    navigate(resultPath('apis', await putResource('apis', { ...toDraft(resource), spec: { ...spec, ...changes } }, resource)));
  }

  const publish = () => update({ zone: form.zone, hostname: (form.zone === 'dmz' && form.hostname) || null });
  const deprecate = () => update({ sunset: form.sunset ?? null });
</script>

<ActionButton label={text.subscribe} permission={isPermitted('resources.write', metadata.scope, 'subscriptions')} blocked={!!spec.sunset && text.closed}>
  {#snippet dialog(onclose)}<SubscribeDialog api={metadata} {onclose} />{/snippet}
</ActionButton>
<ActionButton label={text.publish} permission={canWrite}>
  {#snippet dialog(onclose)}
    <FormDialog title={text.publish} effects={[text.audiences[form.zone], text.approval]} onsubmit={publish} {onclose}>
      <label>
        {t().fields.zone}
        <select bind:value={form.zone}>
          {#each ['internal', 'dmz'] as const as value (value)}<option {value}>{t().values[value]}</option>{/each}
        </select>
      </label>
      {#if form.zone === 'dmz'}
        <label>{t().fields.hostname} <input autocapitalize="none" spellcheck="false" bind:value={form.hostname} /></label>
      {/if}
    </FormDialog>
  {/snippet}
</ActionButton>
<ActionButton label={text.deprecate} permission={canWrite}>
  {#snippet dialog(onclose)}
    <FormDialog title={text.deprecate} effects={[text.closed, text.sunsetHeader]} onsubmit={deprecate} {onclose}>
      <TimeInput required label={t().fields.sunset} bind:value={form.sunset} />
    </FormDialog>
  {/snippet}
</ActionButton>
