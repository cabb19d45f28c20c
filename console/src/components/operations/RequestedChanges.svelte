<!-- Every field that a request for approval changes, with its complete old and new value. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import ChangeTable from '../ui/ChangeTable.svelte';

  let { operation }: { operation: Operation } = $props();

  const changes = $derived(Object.entries(operation.status.approval?.changes ?? {}));
  const text = $derived(t().approval.changes);
</script>

{#if changes.length > 0}
  <div>
    <h3>{text.title}</h3>
    <ChangeTable label={text.title} {changes} />
  </div>
{/if}
