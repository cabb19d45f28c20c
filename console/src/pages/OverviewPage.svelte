<!-- The home page of operators and administrators: what needs attention, traffic, latency, topology and recent operations. -->
<script lang="ts">
  import { CLOUD_POLL_MS, type Lists, listKinds } from '../api/cloud';
  import { discovery } from '../api/discovery.svelte';
  import type { UnitView } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { Query } from '../api/request.svelte';
  import { session } from '../api/session.svelte';
  import Attention from '../components/notices/Attention.svelte';
  import RecentOperations from '../components/operations/RecentOperations.svelte';
  import KeyMetrics from '../components/telemetry/KeyMetrics.svelte';
  import Topology from '../components/topology/Topology.svelte';
  import TopologyLegend from '../components/topology/TopologyLegend.svelte';
  import ErrorMessage from '../components/ui/ErrorMessage.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { t } from '../i18n/index.svelte';
  import { formatClock } from '../model/format';
  import { idOf, withNames } from '../model/scope';
  import { summarize } from '../model/summary';
  import { isDegraded, unitState } from '../model/unit';
  import { poolNotices } from '../model/workload-notices';

  const MAX_LANES = 24;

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

  $effect(() => (readsPools ? cloud.poll(CLOUD_POLL_MS, () => listKinds('pools')) : undefined));
</script>

{#if status}
  {@const summary = summarize(status)}
  <h1>
    <StatusLabel tone={stale ? 'warning' : summary.tone}>
      {stale ? `${formatClock(status.at)}: ` : ''}{withNames(t().overview.headline(summary))}
    </StatusLabel>
  </h1>
  <p class="subtitle">{t().overview.inventory(Object.keys(status.agents).length, ready, live.instances.length)}</p>
  {#if cloud.problem && !stale}<ErrorMessage problem={cloud.problem} />{/if}
  <Attention extra={poolNotices(cloud.value?.pools ?? [])} />
  <KeyMetrics />
  <Topology {status} {units} />
  {#if units.length < summary.units}<p class="more"><a href="/units">{t().overview.more(summary.units - units.length)}</a></p>{/if}
  <TopologyLegend />
  {#if session.can('resources.read')}<RecentOperations operations={live.operations} />{/if}
{:else}
  <Loading />
{/if}
