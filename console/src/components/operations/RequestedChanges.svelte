<!-- Every field that a request for approval changes, with its complete old and new value. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { fieldLabel, t } from '../../i18n/index.svelte';
  import { formatChangedValue } from '../../model/operation';
  import Table from '../ui/Table.svelte';

  let { operation }: { operation: Operation } = $props();

  const changes = $derived(Object.entries(operation.status.approval?.changes ?? {}));
  const text = $derived(t().approval.changes);
</script>

{#if changes.length > 0}
  <div>
    <h3>{text.title}</h3>
    <Table label={text.title} columns={[text.field, text.old, text.new]} items={changes}>
      {#snippet row([path, change])}
        <td>{fieldLabel(path)} <code class="muted">{path}</code></td>
        <td><code>{formatChangedValue(change.old)}</code></td>
        <td><code>{formatChangedValue(change.new)}</code></td>
      {/snippet}
    </Table>
  </div>
{/if}

<style>
  td {
    vertical-align: top;
  }

  code {
    white-space: pre-wrap;
    overflow-wrap: anywhere;
  }
</style>
