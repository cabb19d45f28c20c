<!-- Four-eyes approval: shows an operation's summary, changes and potential data loss, and approves or rejects it. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { controlOperation, rejectOperation } from '../../api/resources';
  import { operationTitle, serverText, t } from '../../i18n/index.svelte';
  import { formatBytes, formatTime } from '../../model/format';
  import { requestSummary } from '../../model/operation';
  import FormDialog from '../ui/FormDialog.svelte';
  import Properties from '../ui/Properties.svelte';
  import Secret from '../ui/Secret.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import RequestedChanges from './RequestedChanges.svelte';

  let { operation, onclose }: { operation: Operation; onclose: () => void } = $props();

  const { spec, status } = $derived(operation);
  const summary = $derived(requestSummary(operation) ?? '');
  const translated = $derived(serverText(summary));
  let share = $state('');
  let isRejecting = $state(false);
  let rejectionReason = $state('');

  const approve = async () => (share = (await controlOperation(operation, 'approve')).password_share ?? '');
</script>

<FormDialog
  title={operationTitle(operation)}
  submitLabel={t().approval[isRejecting ? 'reject' : 'approve']}
  effects={isRejecting ? [t().approval.endEffect] : t().effects[spec.type]}
  hasResult={!!share}
  onsubmit={isRejecting ? () => rejectOperation(operation, rejectionReason) : approve}
  {onclose}
>
  {#each translated.split(/; |；/) as line, index (index)}<p>{line}</p>{/each}
  {#if translated !== summary}
    <!-- The evidence records this text, so the approver must be able to read it. -->
    <details>
      <summary>{t().approval.original}</summary>
      <p lang="en" translate="no">{summary}</p>
    </details>
  {/if}
  <Properties
    items={[
      [t().fields.scope, operation.metadata.scope],
      [t().fields.requested_by, spec.requested_by],
      [t().approval.deadline, status.approval && formatTime(status.approval.expires_at)],
    ]}
  />
  <RequestedChanges {operation} />
  {#if status.approval?.data_loss && spec.type !== 'suspend-sync'}
    {const { since, lag, reason, to } = $derived(status.approval.data_loss)}
    <h3><StatusLabel tone="critical">{t().approval.dataLoss(to)}</StatusLabel></h3>
    <p><strong>{t().lossBound(since ?? null)}</strong></p>
    <Properties
      items={[
        [t().fields.lag_bytes, lag ? formatBytes(lag.bytes) : t().values.unknown],
        [t().fields.lag_time, lag && t().duration(lag.lag_ms)],
        [t().fields.lag_transactions, lag?.transactions],
        [t().fields.reason, serverText(reason)],
      ]}
    />
    <p>{t().approval.lagIsNoBound}</p>
  {/if}
  {#if isRejecting}
    <label>{t().approval.rejectionReason} <input required maxlength="500" bind:value={rejectionReason} {@attach (input) => input.focus()} /></label>
  {/if}
  {#snippet buttons()}
    {#if !isRejecting}<button type="button" onclick={() => (isRejecting = true)}>{t().approval.reject}…</button>{/if}
  {/snippet}
  {#snippet result()}<Secret title={t().approval.share(2, spec.params['user'])} texts={[share]} note={t().approval.shareNote} />{/snippet}
</FormDialog>
