<!-- The buttons that apply to an operation's state: review, withdraw, pause, resume and cancel. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { controlOperation } from '../../api/resources';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { availableControls } from '../../model/operation';
  import ActionButton from '../ui/ActionButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';

  /** Without `onreview`, a request that awaits approval has no buttons. */
  let { operation, onreview }: { operation: Operation; onreview?: () => void } = $props();

  const mutation = new Mutation();
  const isRequester = $derived(operation.spec.requested_by === session.user);

  function permissionFor(verb: string) {
    if (operation.spec.type === 'recovery-drill' && verb === 'cancel') return 'applications.exec';
    return operation.spec.target?.kind === 'pipelines' ? 'releases.promote' : 'operations.create';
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
      <button type="button" onclick={() => mutation.run(() => controlOperation(operation, 'reject'))}>{t().approval.withdraw}</button>
    {/if}
  {:else if operation.status.step?.irreversible}
    <span class="muted">{t().operations.irreversible}</span>
  {/if}
  {#each availableControls(operation) as verb (verb)}
    <ActionButton
      label={t().operations.controls[verb]}
      permission={permissionFor(verb)}
      onclick={() => mutation.run(() => controlOperation(operation, verb))}
    />
  {/each}
  <ErrorMessage problem={mutation.problem} />
</div>
