<!-- Offers the discovered workflows that the user may start, optionally for one resource. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import StartOperationDialog from './StartOperationDialog.svelte';

  let { target }: { target?: { kind: string; name: string } } = $props();

  const all = $derived(discovery.requestable(target?.kind));
  const workflows = $derived(all.filter(({ action }) => session.can(action ?? '')));
</script>

{#if all.length > 0}
  <ActionButton label={t().operations.start} permission={workflows.length > 0}>
    {#snippet dialog(onclose)}<StartOperationDialog {workflows} {target} {onclose} />{/snippet}
  </ActionButton>
{/if}
