<!-- Four-eyes approval: shows an operation's summary, changes and potential data loss, and approves or rejects it. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { Mutation } from '../../api/request.svelte';
  import { controlOperation } from '../../api/resources';
  import { operationTitle, serverText, t } from '../../i18n/index.svelte';
  import { formatBytes, formatTime } from '../../model/format';
  import { requestSummary } from '../../model/operation';
  import FormDialog from '../ui/FormDialog.svelte';
  import Properties from '../ui/Properties.svelte';
  import Secret from '../ui/Secret.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';
  import RequestedChanges from './RequestedChanges.svelte';

  let { operation, onclose }: { operation: Operation; onclose: () => void } = $props();

  const mutation = new Mutation();
  const { spec, status } = $derived(operation);
  const summary = $derived(requestSummary(operation) ?? '');
  const translated = $derived(serverText(summary));
  let share = $state('');

  const onsubmit = async () => (share = (await controlOperation(operation, 'approve')).password_share ?? '');
  const reject = () => mutation.run(() => controlOperation(operation, 'reject').then(onclose));
</script>

<FormDialog
  title={operationTitle(operation)}
  submitLabel={t().approval.approve}
  effects={t().effects[spec.type]}
  hasResult={!!share}
  {mutation}
  {onsubmit}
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
  {#snippet buttons()}<button type="button" disabled={mutation.busy} onclick={reject}>{t().approval.reject}</button>{/snippet}
  {#snippet result()}<Secret title={t().approval.share(2, spec.params['user'])} texts={[share]} note={t().approval.shareNote} />{/snippet}
</FormDialog>
