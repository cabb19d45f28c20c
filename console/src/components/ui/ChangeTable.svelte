<!-- Changed fields, each with its complete old and new value. -->
<script lang="ts">
  import type { FieldChange } from '../../api/generated';
  import { fieldLabel, t } from '../../i18n/index.svelte';
  import { formatChangedValue } from '../../model/operation';
  import Table from './Table.svelte';

  let { label, changes }: { label: string; changes: [path: string, change: FieldChange][] } = $props();

  const text = $derived(t().approval.changes);
</script>

<Table {label} columns={[text.field, text.old, text.new]} items={changes}>
  {#snippet row([path, change])}
    <td>{fieldLabel(path)} <code class="muted">{path}</code></td>
    <td><code>{formatChangedValue(change.old)}</code></td>
    <td><code>{formatChangedValue(change.new)}</code></td>
  {/snippet}
</Table>

<style>
  td {
    vertical-align: top;
  }

  code {
    white-space: pre-wrap;
    overflow-wrap: anywhere;
  }
</style>
