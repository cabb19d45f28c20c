<!-- The home page of operators and administrators: what needs attention, traffic, latency, topology, drills and recent operations. -->
<script lang="ts">
  import { CLOUD_POLL_MS, type Lists, listKinds } from '../api/cloud';
  import { discovery } from '../api/discovery.svelte';
  import type { Operation, UnitView } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import RegionRisks from '../components/notices/RegionRisks.svelte';
  import DrillPanel from '../components/operations/DrillPanel.svelte';
  import PowerLossButton from '../components/operations/PowerLossButton.svelte';
  import RecentOperations from '../components/operations/RecentOperations.svelte';
  import KeyMetrics from '../components/telemetry/KeyMetrics.svelte';
  import Topology from '../components/topology/Topology.svelte';
  import TopologyLegend from '../components/topology/TopologyLegend.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { isPowerLossDrill, poweredOffBy } from '../model/drill';
  import { formatClock } from '../model/format';
  import { isFinished } from '../model/operation';
  import { idOf } from '../model/scope';
  import { headlineOf } from '../model/summary';
  import { isDegraded, unitState } from '../model/unit';
  import { poolNotices } from '../model/workload-notices';

  const MAX_LANES = 24;
  /** How long the result of a drill stays on the page, unless the user closes it. */
  const DRILL_RESULT_MS = 3_600_000;
  /** How long after a drill the topology keeps its place, so that the new primaries are visible with the result. */
  const DRILL_AFTERMATH_MS = 60_000;
  const CLOSED_DRILL_KEY = 'dujiang.closedDrill';

  let closedDrill = $state(localStorage.getItem(CLOSED_DRILL_KEY));

  const status = $derived(live.status);
  /** Unhealthy units take precedence if there are too many to draw. */
  const units = $derived.by(() => {
    const views = Object.values(status?.units ?? {});
    const isHealthy = (view: UnitView) => Number(unitState(view).name === 'serving' && !isDegraded(view));
    if (views.length > MAX_LANES) views.sort((a, b) => isHealthy(a) - isHealthy(b));
    return views.slice(0, MAX_LANES).map(({ unit }) => idOf(unit.metadata));
  });
  const stale = $derived(live.connection === 'disconnected');
  const ready = $derived(live.instances.filter(({ state }) => state === 'ready').length);
  const readsPools = $derived(!!discovery.find('Pool') && discovery.can('resources.read', 'pools'));
  const cloud = new Query<Lists<'pools'>>();
  /** The latest drill comes from the server, so a reload and other operators show it too. */
  const drill = $derived.by(() => {
    const latest = live.operations.find(isPowerLossDrill);
    if (!latest || !isFinished(latest)) return latest;
    return msSinceEnd(latest) < DRILL_RESULT_MS && latest.metadata.name !== closedDrill ? latest : undefined;
  });
  const isWatchingDrill = $derived(
    drill?.status.state === 'running' || (drill?.status.state === 'succeeded' && msSinceEnd(drill) < DRILL_AFTERMATH_MS),
  );

  function msSinceEnd(operation: Operation): number {
    return live.now - Date.parse(operation.status.events.at(-1)?.at ?? '');
  }

  function closeDrill(name: string) {
    closedDrill = name;
    localStorage.setItem(CLOSED_DRILL_KEY, name);
  }

  $effect(() => (readsPools ? cloud.poll(CLOUD_POLL_MS, () => listKinds('pools')) : undefined));
</script>

{#if status}
  {const headline = $derived(headlineOf(status))}
  {const hiddenUnits = $derived(Object.keys(status.units).length - units.length)}
  <div class="page-header">
    <div class="headline">
      <h1>
        <StatusLabel tone={stale ? 'warning' : headline.tone}>
          {stale ? `${formatClock(status.at)}: ` : ''}{serverText(headline.text) || t().values.unknown}
        </StatusLabel>
      </h1>
      <p class="muted">{t().overview.inventory(Object.keys(status.agents).length, ready, live.instances.length)}</p>
    </div>
    {#if session.can('resources.read')}
      <div class="toolbar"><PowerLossButton {status} kind="regions" /><PowerLossButton {status} kind="datacenters" /></div>
    {/if}
  </div>
  {#if cloud.problem && !stale}<ErrorMessage problem={cloud.problem} />{/if}
  {#if drill}
    {const { name } = $derived(drill.metadata)}
    {#key name}<DrillPanel operation={drill} onclose={() => closeDrill(name)} />{/key}
  {/if}
  <div class="sections">
    <div class={{ last: isWatchingDrill }}><Attention extra={poolNotices(cloud.value?.pools ?? [])} /></div>
    <KeyMetrics />
    <div>
      <Topology {status} {units} poweredOff={drill && poweredOffBy(drill)} />
      {#if hiddenUnits > 0}<p class="more"><a href="/units">{t().overview.more(hiddenUnits)}</a></p>{/if}
      <TopologyLegend />
    </div>
  </div>
  <RegionRisks risks={status.region_risks ?? []} />
  {#if session.can('resources.read')}<RecentOperations operations={live.operations} />{/if}
{:else}
  <Loading />
{/if}

<style>
  .headline {
    flex: 1 320px;
    overflow-wrap: anywhere;
  }
  .headline p {
    margin-top: var(--s1);
  }
  .sections {
    display: grid;
    grid-template-columns: minmax(0, 1fr);
  }
  /* The notices that a drill causes would push the topology off the screen. */
  .last {
    order: 1;
    margin-top: var(--s4);
  }
</style>
