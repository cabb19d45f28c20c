<!-- The buttons that apply to an operation's state: review, withdraw, pause, resume and cancel. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { controlOperation, rejectOperation } from '../../api/resources';
  import { session } from '../../api/session.svelte';
  import { operationTitle, t } from '../../i18n/index.svelte';
  import { availableControls } from '../../model/operation';
  import ActionButton from '../ui/ActionButton.svelte';
  import ConfirmButton from '../ui/ConfirmButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  /** Without `onreview`, a request that awaits approval has no buttons. */
  let { operation, onreview }: { operation: Operation; onreview?: () => void } = $props();

  const mutation = new Mutation();
  const text = $derived(t().operations);
  const subject = $derived(operationTitle(operation));
  const isRequester = $derived(operation.spec.requested_by === session.user);

  function permissionFor(verb: string) {
    if (operation.spec.type === 'recovery-drill' && verb === 'cancel') return 'applications.exec';
    return operation.spec.target?.kind === 'pipelines' ? 'releases.promote' : 'operations.create';
  }

  /** The label and the effects of a control that cannot be undone. Resuming a rollout moves customers. */
  function confirmationOf(verb: string) {
    const { release } = operation.spec.params;
    if (verb === 'cancel') return { label: text.controls.cancel, effects: text.cancelEffects, cancelLabel: text.keep };
    return verb === 'resume' && release ? { label: t().delivery.promote, effects: t().delivery.promoteEffects(String(release)) } : undefined;
  }
</script>

<div class="toolbar">
  {#if operation.status.state === 'awaiting' && onreview}
    <ActionButton
      primary
      label="{t().approval.review}…"
      permission="operations.approve"
      blocked={isRequester && t().approval.required}
      onclick={onreview}
    />
    {#if isRequester}
      <ConfirmButton label={t().approval.withdraw} {subject} effects={[t().approval.endEffect]} permission onconfirm={() => rejectOperation(operation)} />
    {/if}
  {:else if operation.status.step?.irreversible}
    <span class="muted">{t().operations.irreversible}</span>
  {/if}
  {#each availableControls(operation) as verb (verb)}
    {const confirmation = $derived(confirmationOf(verb))}
    {#if confirmation}
      <ConfirmButton {...confirmation} {subject} permission={permissionFor(verb)} onconfirm={() => controlOperation(operation, verb)} />
    {:else}
      <ActionButton label={text.controls[verb]} permission={permissionFor(verb)} onclick={() => mutation.run(() => controlOperation(operation, verb))} />
    {/if}
  {/each}
  <ErrorMessage problem={mutation.problem} />
</div>
