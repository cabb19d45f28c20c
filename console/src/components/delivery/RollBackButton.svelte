<!-- Returns an application to the release that its pipeline's stage ran before. -->
<script lang="ts">
  import type { Application, Pipeline } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { isPermitted } from '../../api/permissions.svelte';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { pipelineOf } from '../../model/application';
  import { idOf } from '../../model/scope';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';

  let { application }: { application: Application } = $props();

  const POLL_MS = 5_000;

  const pipeline = new Query<Pipeline>();

  const running = $derived(application.spec.release?.name ?? '');
  const { id, scope } = $derived(pipelineOf(running, application.metadata.scope ?? ''));
  const isReadable = $derived(isPermitted('resources.read', scope, 'pipelines'));
  const stage = $derived(pipeline.value?.spec.stages.find((other) => other.application === idOf(application.metadata))?.name ?? '');
  const previous = $derived(pipeline.value?.status.stages?.[stage]?.previous ?? '');
  const blocked = $derived.by(() => {
    if (!isPermitted('releases.promote', scope)) return t().forms.needsProjectRole;
    if (!pipeline.value) return serverText(pipeline.problem?.detail) || t().loading;
    return (!previous || previous === running) && t().forms.noPreviousRelease;
  });

  $effect(() => (isReadable ? pipeline.poll(POLL_MS, () => get(apiPath('pipelines', id))) : undefined));
</script>

<WorkflowButton type="rollback" params={{ release: previous, stage }} subject="{running} → {previous}" permission="releases.promote" {blocked} />
