<!-- One unit in the topology: its primary, standbys, replication links and any move. -->
<script lang="ts">
  import type { UnitView } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatNumber } from '../../model/format';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import { type Lane, PRIMARY_MARKER, type TopologyLayout, replicationPath } from '../../model/topology';
  import { failoverRisk, replicaState, replicationMode, standInHost, unitState, unitTone } from '../../model/unit';

  let { view, lane, layout }: { view: UnitView; lane: Lane; layout: TopologyLayout } = $props();

  /** A smaller lag is below the resolution of the agents' reports. */
  const CAUGHT_UP_MS = 1_000;

  const unit = $derived(idOf(view.unit.metadata));
  const home = $derived(view.unit.status.home);
  const phase = $derived(unitState(view));
  const isFaulty = $derived(phase.name === 'serving' && !!view.health?.fault);
  const tone = $derived(isFaulty ? 'warning' : unitTone(phase));
  const risk = $derived(failoverRisk(view));
  const rate = $derived(live.traffic.ofUnit(unit));
  const recentMove = $derived(live.recentMoves.find((change) => change.unit === unit));
  const move = $derived(phase.name === 'moving' ? phase : recentMove);
  const replicaColumns = $derived(layout.columns.filter(({ dc }) => view.unit.spec.replicas.includes(dc)));

  function standbyCaption(dc: string): string {
    const host = standInHost(view, dc);
    if (host) return t().databases.standIn(host);
    const state = replicaState(view.replicas[dc]);
    if (state !== 'streaming') return t().replicas[state];
    const lag = view.rpo.lag?.[dc];
    if (!lag) return t().replicas.streaming; // the lag is unknown
    return lag.lag_ms < CAUGHT_UP_MS ? t().topology.caughtUp : t().topology.lag(lag.lag_ms);
  }
</script>

<g class={tone}>
  {#if lane.y > layout.lanes[0]!.y}
    <path class="divider" d="M0 {lane.y}H{layout.width}" />
  {/if}
  {#each replicaColumns as { dc } (dc)}
    {#if dc !== home && replicationMode(view, dc) !== 'none' && !standInHost(view, dc)}
      <path class="link {replicationMode(view, dc)}" d={replicationPath(layout.columns, lane, home, dc)} />
    {/if}
  {/each}
  {#if move}
    <path class={['move', { finished: phase.name !== 'moving' }]} d={replicationPath(layout.columns, lane, move.from, move.to)} />
  {/if}
  {#each replicaColumns as { dc, middle } (dc)}
    {const next = $derived(phase.name === 'moving' && dc === phase.to)}
    {#if dc === home || next}
      <rect
        class={dc === home ? 'home' : 'next'}
        x={middle - PRIMARY_MARKER.width / 2}
        y={lane.middle - PRIMARY_MARKER.height / 2}
        width={PRIMARY_MARKER.width}
        height={PRIMARY_MARKER.height}
        rx={PRIMARY_MARKER.height / 2}
      />
      {#if dc === home}
        <text class="rate" x={middle} y={lane.middle + 4} text-anchor="middle">
          {rate ? t().perSecond(formatNumber(rate.total)) : t().fields.primary}
        </text>
      {/if}
      {#if dc === home && rate && rate.failed > 0}
        <text class="below critical" x={middle} y={lane.middle + 27} text-anchor="middle">
          {t().topology.failing(formatNumber(rate.failed))}
        </text>
      {/if}
    {:else}
      {const link = $derived(standInHost(view, dc) ? 'none' : replicationMode(view, dc))}
      <circle class="replica {link}" cx={middle} cy={lane.middle} r="7" />
      <text class={['below', { critical: link === 'none' }]} x={middle} y={lane.middle + 24} text-anchor="middle">{standbyCaption(dc)}</text>
    {/if}
  {/each}

  {#if layout.wide}
    <a href={pathTo('units', unit)}><text class="name" x="0" y={lane.middle - 3}>{view.unit.metadata.name}</text></a>
    <text class="caption" x="0" y={lane.middle + 14}>{t().values[isFaulty ? 'degraded' : phase.name]}</text>
    <text class="risk {risk.name}" x={layout.width} y={lane.middle - 3} text-anchor="end">{t().rpo(risk)}</text>
    <text class="caption" x={layout.width} y={lane.middle + 14} text-anchor="end">
      {'to' in risk ? t().topology.candidate(risk.to) : ''}
    </text>
  {:else}
    <a href={pathTo('units', unit)}><text class="name outlined" x="14" y={lane.y + 20}>{view.unit.metadata.name}</text></a>
    <text class="risk outlined {risk.name}" x={layout.width - 8} y={lane.y + 20} text-anchor="end">
      {phase.name === 'serving' ? t().rpo(risk) : t().values[phase.name]}
    </text>
  {/if}
</g>

<style>
  text {
    fill: var(--foreground);
    font-size: var(--text);
  }

  /* An outline keeps labels legible above request paths. */
  .outlined {
    stroke: var(--surface);
    stroke-width: 4;
    paint-order: stroke;
  }

  .divider {
    stroke: var(--border);
  }

  .link,
  .move {
    fill: none;
    stroke: var(--accent);
    stroke-width: 2;
  }

  .link.asynchronous {
    stroke-dasharray: 5 4;
  }

  .move {
    stroke: var(--warning);
    stroke-width: 5;
    stroke-dasharray: 10 6;
    animation: flow 0.6s linear infinite;
  }

  .move.finished {
    stroke-dasharray: none;
    opacity: 0.45;
    animation: none;
  }

  .home {
    fill: var(--accent);
  }

  .next {
    fill: var(--warning-soft);
    stroke: var(--warning);
    stroke-width: 2;
  }

  .warning .home {
    fill: var(--warning);
  }

  .critical .home {
    fill: var(--critical);
  }

  .rate {
    fill: var(--on-accent);
    font-weight: 600;
  }

  .replica {
    fill: var(--surface);
    stroke: var(--accent);
    stroke-width: 2;
  }

  .replica.asynchronous {
    stroke-dasharray: 4 3;
  }

  .replica.none {
    stroke: var(--critical);
    stroke-dasharray: 2 3;
  }

  .name {
    fill: var(--accent);
    font-weight: 600;
  }

  a:hover .name {
    text-decoration: underline;
  }

  .below,
  .caption {
    fill: var(--muted);
    font-size: var(--small);
  }

  .below.critical,
  .risk.manual {
    fill: var(--critical);
  }

  .risk.lossy,
  .risk.stops {
    fill: var(--warning);
  }

  @keyframes flow {
    to {
      stroke-dashoffset: -16;
    }
  }
</style>
