<!-- Subscribes an application to an API. -->
<script lang="ts">
  import { createResource } from '../../api/cloud';
  import { Query } from '../../api/request.svelte';
  import { listResources } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import type { Resource } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { idOf, labelOf, pathOf } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import NumberInput from '../ui/NumberInput.svelte';

  let { api, onclose }: { api: Resource['metadata']; onclose: () => void } = $props();

  const applications = new Query<Resource[]>();
  const form = $state({ application: '', requests_per_second: 100 });

  $effect(() => void applications.load(() => listResources('applications')));

  async function onsubmit() {
    const consumer = applications.value?.find(({ metadata }) => idOf(metadata) === form.application);
    const { name, scope = '' } = consumer?.metadata ?? {};
    const spec = { ...form, api: scope === api.scope ? api.name : pathOf(api) };
    navigate(resultPath('subscriptions', await createResource('subscriptions', scope, `${name}-${api.name}`, spec)));
  }
</script>

<FormDialog title={t().apis.subscribe} effects={[t().apis.approval]} {onsubmit} {onclose}>
  <ErrorMessage problem={applications.problem} />
  <label>
    {t().fields.application}
    <select required bind:value={form.application}>
      {#each applications.value ?? [] as { metadata } (idOf(metadata))}<option value={idOf(metadata)}>{labelOf(metadata)}</option>{/each}
    </select>
  </label>
  <label>{t().apis.rateLimit} <NumberInput required min={1} max={1000000} bind:value={form.requests_per_second} /></label>
  <p class="muted">{t().apis.external} <code>dujiang api subscribe {labelOf(api)} --external NAME</code></p>
</FormDialog>
