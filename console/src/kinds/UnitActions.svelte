<!-- Toolbar buttons of a unit: move, drill and preflight check. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import DrillButton from '../components/operations/DrillButton.svelte';
  import MoveButton from '../components/operations/MoveButton.svelte';
  import PreflightDialog from '../components/operations/PreflightDialog.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import { t } from '../i18n/index.svelte';

  let { name }: { name: string } = $props();

  const view = $derived(live.status?.units[name]);
</script>

{#if view}
  <MoveButton {view} />
  <DrillButton kind="units" object={name} />
  <ActionButton label={t().preflight.title} permission="preflight-checks.create">
    {#snippet dialog(onclose)}<PreflightDialog {view} {onclose} />{/snippet}
  </ActionButton>
{/if}
