<!-- Returns an application to the release that its pipeline's stage ran before. -->
<script lang="ts">
  import type { Pipeline } from '../../api/generated';
  import { apiPath, get } from '../../api/http';
  import { isPermitted } from '../../api/permissions.svelte';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { pipelineOf } from '../../model/application';
  import WorkflowButton from '../cloud/WorkflowButton.svelte';

  let { application, release }: { application: string; release: string } = $props();

  const POLL_MS = 5_000;

  const pipeline = new Query<Pipeline>();
  /** A user with a role in the environment alone cannot read the project's pipeline. Each attempt is audited. */
  let isForbidden = $state(false);

  const running = $derived(release);
  const stage = $derived(pipeline.value?.spec.stages.find((other) => other.application === application)?.name ?? '');
  const previous = $derived(pipeline.value?.status.stages?.[stage]?.previous ?? '');
  const blocked = $derived.by(() => {
    if (isForbidden) return t().forms.needsProjectRole;
    if (!pipeline.value) return serverText(pipeline.problem?.detail) || t().loading;
    return (!previous || previous === running) && t().forms.noPreviousRelease;
  });

  $effect(() => {
    const path = apiPath('pipelines', pipelineOf(running));
    return isForbidden ? undefined : pipeline.poll(POLL_MS, () => get(path));
  });

  $effect(() => {
    if (pipeline.problem?.status === 403) isForbidden = true;
  });
</script>

<WorkflowButton
  type="rollback"
  params={{ release: previous, stage }}
  subject="{running} → {previous}"
  permission={isPermitted('releases.promote', pipeline.value?.metadata.scope)}
  {blocked}
/>
