<!-- The overview's button that starts the drill of a data center's loss, after a confirmation. -->
<script lang="ts">
  import type { Settings, Status } from '../../api/generated';
  import { get } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { drillObstacle, isInNetwork } from '../../model/drill';
  import { idOf } from '../../model/scope';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { status }: { status: Status } = $props();

  /** Longer than a failover with the timing profile `patient`, so that the new primaries serve while the data center is off. */
  const OUTAGE_SECONDS = 20;
  /** Requests per second. A debug build on two shared CPUs quickly catches up with the requests that were held. */
  const RATE = 10;
  const SETTINGS_POLL_MS = 30_000;

  const settings = new Query<{ items: Settings[] }>();
  let starter = new OperationStarter();
  let chosen = $state<string>();

  const text = $derived(t().outage);
  const obstacle = $derived(
    drillObstacle({
      status,
      datacenters: Object.values(live.datacenters),
      applications: Object.values(live.applications),
      operations: live.operations,
      isProduction: live.hasResources ? settings.value?.items.some(({ spec }) => spec.production) : undefined,
    }),
  );
  const choices = $derived(
    Object.keys(status.agents).map((dc) => ({
      dc,
      units: live.units.filter((unit) => unit.status.home === dc).map(({ metadata }) => idOf(metadata)),
      // With a control server in each data center, this page would go dark with the data center that serves it.
      servesThisPage: isInNetwork(location.hostname, live.datacenters[dc]?.spec.network ?? ''),
    })),
  );
  const proposed = $derived(choices.filter(({ servesThisPage }) => !servesThisPage).sort((a, b) => b.units.length - a.units.length)[0]);
  const target = $derived(choices.find(({ dc }) => dc === chosen) ?? proposed);

  $effect(() => settings.poll(SETTINGS_POLL_MS, () => get('/v1/settings')));

  async function start(dc: string) {
    await starter.start('drill', { kind: 'datacenters', object: dc, seconds: OUTAGE_SECONDS, rate: RATE });
    // With the same idempotency key, the next request would return this drill again.
    starter = new OperationStarter();
  }
</script>

<ActionButton primary label={text.button} permission="operations.create" blocked={!!obstacle && text.obstacles[obstacle]}>
  {#snippet dialog(onclose)}
    {#if target}
      {const { dc, units } = $derived(target)}
      {const failover = $derived(units.length > 0 ? [t().drill.failover(units)] : [])}
      <FormDialog
        title={text.button}
        submitLabel={text.confirm(dc)}
        disabled={!!obstacle}
        effects={[t().drill.load, t().drill.kill(dc, OUTAGE_SECONDS), ...failover, t().drill.verify]}
        onsubmit={() => start(dc)}
        {onclose}
      >
        <fieldset>
          <legend>{text.question}</legend>
          {#each choices as choice (choice.dc)}
            <label>
              <input type="radio" name="dc" checked={choice.dc === dc} disabled={choice.servesThisPage} onchange={() => (chosen = choice.dc)} />
              <strong>{choice.dc}</strong>
              <span class="muted">{choice.servesThisPage ? text.servesThisPage : text.primaries(choice.units.length)}</span>
            </label>
          {/each}
        </fieldset>
        {#if obstacle}<p class="muted">{text.obstacles[obstacle]}</p>{/if}
      </FormDialog>
    {/if}
  {/snippet}
</ActionButton>

<style>
  label {
    display: flex;
    gap: var(--s2);
    align-items: center;
    padding-block: var(--s1);
  }
</style>
