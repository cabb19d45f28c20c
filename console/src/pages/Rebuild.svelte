<!-- Confirms a standby rebuild and shows its progress. -->
<script lang="ts">
  import { call } from '../api/http';
  import type { RebuildRequest, UnitView } from '../api/types';
  import { Asking } from '../asking.svelte';
  import Dialog from '../parts/Dialog.svelte';
  import Refused from '../parts/Refused.svelte';
  import Will from '../parts/Will.svelte';
  import { rebuildProgress } from '../model/database';
  import { t } from '../text/text.svelte';

  let { view, dc, onclose }: { view: UnitView; dc: string; onclose: () => void } = $props();

  const asking = new Asking();
  let request = $state<RebuildRequest | null>(null);

  const submit = () =>
    asking.run(async () => {
      const path = `/v1/units/${encodeURIComponent(view.unit.name)}/rebuild`;
      request = (await call<{ status: { rebuild: RebuildRequest } }>('POST', path, { dc })).status.rebuild;
    });
</script>

<Dialog title={t().rebuild.title(view.unit.name, dc)} {onclose}>
  {#if request}
    {@const progress = rebuildProgress(view, request)}
    <p role="status">{t().rebuild.progress[progress]}</p>
    {#if progress === 'failed'}<p lang="en">{view.replicas[dc]?.report?.health?.last_request?.error}</p>{/if}
    <div class="actions"><button type="button" class="main" onclick={onclose}>{t().close}</button></div>
  {:else}
    <Will steps={t().rebuild.steps(view.unit.status.home)} />
    <Refused problem={asking.problem} />
    <div class="actions">
      <button type="button" onclick={onclose}>{t().cancel}</button>
      <button type="button" class="main" disabled={asking.busy} onclick={submit}>{t().rebuild.confirm}</button>
    </div>
  {/if}
</Dialog>
