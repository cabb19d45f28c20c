<!-- The start page: platform health, traffic, latency, topology, alerts and recent operations. -->
<script lang="ts">
  import { alerts } from '../api/alerts.svelte';
  import type { UnitView } from '../api/generated';
  import { live } from '../api/live.svelte';
  import { session } from '../api/session.svelte';
  import OperationTable from '../components/operations/OperationTable.svelte';
  import NoticeList from '../components/resources/NoticeList.svelte';
  import KeyMetrics from '../components/telemetry/KeyMetrics.svelte';
  import TelemetryError from '../components/telemetry/TelemetryError.svelte';
  import Topology from '../components/topology/Topology.svelte';
  import TopologyLegend from '../components/topology/TopologyLegend.svelte';
  import Loading from '../components/ui/Loading.svelte';
  import Section from '../components/ui/Section.svelte';
  import StatusLabel from '../components/ui/StatusLabel.svelte';
  import { serverText, t } from '../i18n/index.svelte';
  import { alertingRules } from '../model/alert';
  import { formatClock } from '../model/format';
  import { collectNotices } from '../model/notices';
  import { idOf } from '../model/scope';
  import { summarize } from '../model/summary';
  import { isDegraded, unitState } from '../model/unit';

  const MAX_ROWS = 5;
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
</script>

{#if status}
  {@const summary = summarize(status)}
  <h1>
    <StatusLabel tone={stale ? 'warning' : summary.tone}>
      {stale ? `${formatClock(status.at)}: ` : ''}{t().overview.headline(summary)}
    </StatusLabel>
  </h1>
  <p class="subtitle">{t().overview.inventory(Object.keys(status.agents).length, ready, live.instances.length)}</p>
  <NoticeList notices={collectNotices(status, live.operations)} />
  <KeyMetrics />
  <Topology {status} {units} />
  {#if units.length < summary.units}<p class="more"><a href="/units">{t().overview.more(summary.units - units.length)}</a></p>{/if}
  <TopologyLegend />
  <div class="columns">
    {#if session.can('resources.read')}
      <Section title={t().overview.recent}>
        {#snippet aside()}<a href="/operations">{t().viewAll}</a>{/snippet}
        <OperationTable operations={live.operations.slice(0, MAX_ROWS)} />
      </Section>
    {/if}
    {#if session.can('metrics.read')}
      <Section title={t().nav.alerts}>
        {#snippet aside()}<a href="/alerts">{t().viewAll}</a>{/snippet}
        {#if alerts.rules.problem}
          <TelemetryError problem={alerts.rules.problem} signal="alerts" />
        {:else if alerts.rules.value}
          <p class="subtitle">{t().alerts.count(alerts.firing.length, alertingRules(alerts.rules.value).length)}</p>
          <ul class="item-list">
            {#each alerts.firing.slice(0, MAX_ROWS) as { rule, alert, tone }, index (index)}
              <li><StatusLabel {tone}>{serverText(alert.annotations['summary'] ?? rule.name)}</StatusLabel></li>
            {/each}
          </ul>
        {/if}
      </Section>
    {/if}
  </div>
{:else}
  <Loading />
{/if}

<style>
  @media (width >= 1200px) {
    .columns {
      display: grid;
      grid-template-columns: minmax(0, 7fr) minmax(0, 3fr);
      gap: var(--s6);
    }
  }
</style>
