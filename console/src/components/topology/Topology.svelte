<!-- The live topology diagram: data centers as columns, units as lanes, with request and replication flows. -->
<script lang="ts">
  import type { Status } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { t } from '../../i18n/index.svelte';
  import { formatNumber } from '../../model/format';
  import { HEADER_HEIGHT, type TopologyColumn, layoutTopology, sparkline } from '../../model/topology';
  import RequestFlows from './RequestFlows.svelte';
  import UnitLane from './UnitLane.svelte';

  interface Props {
    status: Status;
    units: string[];
    /** The data center that a drill has powered off. */
    poweredOff?: string | undefined;
  }

  let { status, units, poweredOff }: Props = $props();

  let width = $state(0);

  const layout = $derived(layoutTopology(status, live.datacenters, units, width));
  const maxRate = $derived(Math.max(1, ...layout.columns.flatMap(({ dc }) => live.traffic.history(dc).map((rate) => rate ?? 0))));

  /** The caption of a data center: its most severe problem, or its request rate. */
  function stateOf(dc: string) {
    const [agent, gateway] = [status.agents[dc], status.gateways[dc]];
    if (poweredOff && [dc, live.datacenters[dc]?.spec.region].includes(poweredOff)) return { critical: true, text: t().topology.poweredOff };
    if (!agent?.reporting) return { critical: true, text: t().datacenters.states.unreachable };
    if (!gateway?.reporting) return { critical: true, text: t().datacenters.states.gatewayDown };
    const held = Object.values(gateway.report?.held ?? {}).reduce((sum, count) => sum + count, 0);
    if (held > 0) return { critical: false, holding: true, text: t().topology.held(held) };
    if (status.drained?.[dc]) return { critical: false, holding: true, text: t().datacenters.states.drained };
    const rate = live.traffic.ofDataCenter(dc);
    return { critical: false, text: rate ? t().perSecond(formatNumber(rate.total)) : t().datacenters.states.serving };
  }

  const boxOf = (column: TopologyColumn) => ({ x: column.x + 1, y: 76, width: column.width - 2, height: 22 });
</script>

<div class="scroll" bind:clientWidth={width}>
  {#if width > 0}
    <svg width={layout.width} height={layout.height} role="group" aria-label={t().topology.title}>
      {#each layout.regions as region (region.name)}
        <text class="region" x={region.x} y="13">{region.name ? t().topology.region(region.name) : ''}</text>
        <path class="bracket" d="M{region.x} 24v-4h{region.width}v4" />
      {/each}
      {#each layout.columns as column (column.dc)}
        {const state = $derived(stateOf(column.dc))}
        {const traffic = $derived(sparkline(live.traffic.history(column.dc), boxOf(column), maxRate))}
        <g class={['column', { critical: state.critical, holding: state.holding }]}>
          <rect x={column.x} y="30" width={column.width} height={layout.height - 30} rx="4" />
          <text class="name" x={column.x + 10} y="49">{column.dc}</text>
          <text class="state" x={column.x + 10} y="66">{state.text}</text>
          <path class="area" d={traffic.area} />
          <path class="line" d={traffic.line} />
        </g>
      {/each}
      {#if layout.wide}
        <text class="heading" x="0" y="66">{t().topology.gateways}</text>
        <text class="heading" x="0" y={HEADER_HEIGHT - 12}>{t().fields.unit}</text>
        <text class="heading" x={layout.width} y={HEADER_HEIGHT - 12} text-anchor="end">{t().topology.risk}</text>
      {/if}
      <RequestFlows {status} {layout} />
      {#each layout.lanes as lane (lane.unit)}
        {const view = $derived(status.units[lane.unit])}
        {#if view}<UnitLane {view} {lane} {layout} />{/if}
      {/each}
    </svg>
  {/if}
</div>

<style>
  svg {
    display: block;
  }

  text {
    fill: var(--foreground);
    font-size: var(--text);
  }

  .region,
  .heading,
  .state {
    fill: var(--muted);
    font-size: var(--small);
  }

  .region {
    font-weight: 600;
  }

  .bracket {
    fill: none;
    stroke: var(--border-strong);
  }

  .column rect {
    fill: var(--surface);
    stroke: var(--border);
  }

  .column .name {
    font-weight: 600;
  }

  .column.critical rect {
    fill: var(--critical-soft);
    stroke: var(--critical);
  }

  .column.critical .state {
    fill: var(--critical);
    font-weight: 600;
  }

  .column.holding .state {
    fill: var(--warning);
    font-weight: 600;
  }

  .area {
    fill: var(--accent-soft);
  }

  .line {
    fill: none;
    stroke: var(--accent);
    opacity: 0.6;
  }
</style>
