<!-- Toolbar buttons of a unit: move, drill and preflight check. -->
<script lang="ts">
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
