<!-- The most recent operations on some resources of one kind, and optionally on their application. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { affects, affectsApplication } from '../../model/operation';
  import RecentOperations from './RecentOperations.svelte';

  let { plural, names, application }: { plural: string; names: string[]; application?: string } = $props();

  const MAX_ROWS = 10;
  const operations = $derived(
    live.operations.filter(
      (operation) => names.some((name) => affects(operation, plural, name)) || (application && affectsApplication(operation, live.applications[application])),
    ),
  );
</script>

{#if operations.length > 0}<RecentOperations {operations} rows={MAX_ROWS} />{/if}
