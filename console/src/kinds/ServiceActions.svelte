<!-- Toolbar buttons that update a service, and restart its members. -->
<script lang="ts">
  import type { Service } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { isPermitted } from '../api/permissions.svelte';
  import ServiceDialog from '../components/catalog/ServiceDialog.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import { t } from '../i18n/index.svelte';
  import { isRestarting } from '../model/operation';
  import type { Resource } from '../model/resource';
  import { idOf } from '../model/scope';

  let { resource }: { resource: Resource } = $props();

  const { metadata } = $derived(resource);
  const id = $derived(idOf(metadata));
</script>

<ActionButton label={t().catalog.update} permission={isPermitted('resources.write', metadata.scope ?? '', 'services')}>
  {#snippet dialog(onclose)}<ServiceDialog service={resource as Service} {onclose} />{/snippet}
</ActionButton>
<WorkflowButton
  type="restart"
  params={{ application: id }}
  subject={metadata.name}
  permission="applications.restart"
  effects={t().catalog.effects.restart}
  blocked={isRestarting(live.operations, id) && t().rollout.states.progressing}
/>
