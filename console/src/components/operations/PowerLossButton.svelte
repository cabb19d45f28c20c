<!-- The overview's button that starts the drill of a data center's or a region's loss, after a confirmation. -->
<script lang="ts">
  import type { Settings, Status } from '../../api/generated';
  import { get } from '../../api/http';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { OperationStarter } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { type PowerLossKind, drillObstacle, isInNetwork, regionObstacle } from '../../model/drill';
  import { idOf } from '../../model/scope';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { status, kind }: { status: Status; kind: PowerLossKind } = $props();

  /** Longer than a failover with the timing profile `patient`, so that the new primaries serve while the data center is off. */
  const OUTAGE_SECONDS = 20;
  /** Requests per second. A debug build on two shared CPUs quickly catches up with the requests that were held. */
  const RATE = 10;
  const SETTINGS_POLL_MS = 30_000;

  const settings = new Query<{ items: Settings[] }>();
  let starter = new OperationStarter();
  let chosen = $state<string>();

  const text = $derived(t().outage);
  const wording = $derived(text.kinds[kind]);
  const obstacle = $derived(
    drillObstacle({
      status,
      datacenters: Object.values(live.datacenters),
      applications: Object.values(live.applications),
      operations: live.operations,
      isProduction: live.hasResources ? settings.value?.items.some(({ spec }) => spec.production) : undefined,
    }) ?? (kind === 'regions' ? regionObstacle(live.units) : null),
  );
  const groupOf = (dc: string): string => (kind === 'regions' ? (live.datacenters[dc]?.spec.region ?? dc) : dc);
  const dataCenters = $derived(Object.keys(status.agents));
  const choices = $derived(
    [...new Set(dataCenters.map(groupOf))].map((name) => ({
      name,
      units: live.units.filter((unit) => groupOf(unit.status.home) === name).map(({ metadata }) => idOf(metadata)),
      // With a control server in each region, this page would go dark with the data center that serves it.
      servesThisPage: dataCenters.some((dc) => groupOf(dc) === name && isInNetwork(location.hostname, live.datacenters[dc]?.spec.network ?? '')),
    })),
  );
  const proposed = $derived(choices.filter(({ servesThisPage }) => !servesThisPage).sort((a, b) => b.units.length - a.units.length)[0]);
  const target = $derived(choices.find(({ name }) => name === chosen) ?? proposed);

  $effect(() => settings.poll(SETTINGS_POLL_MS, () => get('/v1/settings')));

  async function start(name: string) {
    await starter.start('drill', { kind, object: name, seconds: OUTAGE_SECONDS, rate: RATE });
    // With the same idempotency key, the next request would return this drill again.
    starter = new OperationStarter();
  }
</script>

<ActionButton primary={kind === 'datacenters'} label={wording.button} permission="operations.create" blocked={!!obstacle && text.obstacles[obstacle]}>
  {#snippet dialog(onclose)}
    {#if target}
      {const { name, units } = $derived(target)}
      {const failover = $derived(units.length > 0 ? [t().drill.failover(units)] : [])}
      <FormDialog
        title={wording.button}
        submitLabel={text.confirm(name)}
        blocked={!!obstacle && text.obstacles[obstacle]}
        effects={[t().drill.load, t().drill.kill(name, OUTAGE_SECONDS), ...failover, t().drill.verify]}
        onsubmit={() => start(name)}
        {onclose}
      >
        <fieldset>
          <legend>{wording.question}</legend>
          {#each choices as choice (choice.name)}
            <label>
              <input type="radio" name="target" checked={choice.name === name} disabled={choice.servesThisPage} onchange={() => (chosen = choice.name)} />
              <strong>{choice.name}</strong>
              <span class="muted">{choice.servesThisPage ? text.servesThisPage : text.primaries(choice.units.length)}</span>
            </label>
          {/each}
        </fieldset>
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
