<!-- Confirms a standby rebuild and shows its progress. -->
<script lang="ts">
  import type { RebuildRequest, UnitView } from '../../api/generated';
  import { OperationStarter } from '../../api/resources';
  import { serverText, t } from '../../i18n/index.svelte';
  import { rebuildProgress } from '../../model/database';
  import { idOf } from '../../model/scope';
  import FormDialog from '../ui/FormDialog.svelte';
  import Prose from '../ui/Prose.svelte';

  let { view, dc, onclose }: { view: UnitView; dc: string; onclose: () => void } = $props();

  const TYPE = 'request-rebuild';
  const starter = new OperationStarter();
  const unit = $derived(idOf(view.unit.metadata));
  let request = $state.raw<RebuildRequest>();

  const onsubmit = async () => (request = (await starter.start(TYPE, { unit, dc })).status.result as RebuildRequest);
</script>

<FormDialog
  title="{t().workflows[TYPE]} {t().resources.located(unit, dc)}"
  effects={t().effects[TYPE]}
  hasResult={!!request}
  {onsubmit}
  {onclose}
>
  {#snippet result()}
    {const progress = $derived(rebuildProgress(view, request!))}
    <p>{t().rebuild[progress]}</p>
    {#if progress === 'failed'}<p><Prose text={serverText(view.replicas[dc]?.report?.health?.last_request?.error)} /></p>{/if}
  {/snippet}
</FormDialog>
