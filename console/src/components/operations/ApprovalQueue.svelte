<!-- The requests that await approval, each with its changes and with the buttons that decide it. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { operationTitle, t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import { startTime, summarizeChanges } from '../../model/operation';
  import { pathTo } from '../../model/routes';
  import ApprovalDialog from './ApprovalDialog.svelte';
  import OperationControls from './OperationControls.svelte';

  let { operations }: { operations: Operation[] } = $props();

  /** The dialog outlives its request, because it may have a password share to show. */
  let reviewing = $state.raw<Operation | null>(null);

  const awaiting = $derived(operations.filter(({ status }) => status.state === 'awaiting'));
</script>

{#if awaiting.length > 0}
  <section>
    <h2>{t().states.awaiting}</h2>
    <ul class="item-list">
      {#each awaiting as operation (operation.metadata.name)}
        <li>
          <div>
            <a href={pathTo('operations', operation.metadata.name)}><strong>{operationTitle(operation)}</strong></a>
            <p><code>{summarizeChanges(operation)}</code></p>
            <p class="muted">{t().approval.requestedBy(operation.spec.requested_by)} {formatTime(startTime(operation))}</p>
          </div>
          <OperationControls {operation} onreview={() => (reviewing = operation)} />
        </li>
      {/each}
    </ul>
  </section>
{/if}
{#if reviewing}<ApprovalDialog operation={reviewing} onclose={() => (reviewing = null)} />{/if}

<style>
  section {
    display: grid;
    gap: var(--s2);
    margin-bottom: var(--s5);
    padding: var(--s3) var(--s4);
    border-left: 3px solid var(--warning);
    background: var(--warning-soft);
    overflow-wrap: anywhere;
  }

  a {
    color: inherit;
  }
</style>
