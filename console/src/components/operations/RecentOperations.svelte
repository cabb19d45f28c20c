<!-- The newest of some operations, with a link to all. -->
<script lang="ts">
  import type { Operation } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import Section from '../ui/Section.svelte';
  import OperationTable from './OperationTable.svelte';

  let { title, operations, rows = 5 }: { title?: string; operations: Operation[]; rows?: number } = $props();
</script>

<Section title={title ?? t().overview.recent}>
  {#snippet aside()}<a href="/operations">{t().viewAll}</a>{/snippet}
  <OperationTable operations={operations.slice(0, rows)} />
</Section>
