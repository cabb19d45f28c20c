<!-- Animates request flows from the gateways to the primaries. The animation pauses while the data is stale. -->
<script lang="ts">
  import type { Status } from '../../api/generated';
  import { live } from '../../api/live.svelte';
  import { requestFlows } from '../../model/flow';
  import { type TopologyLayout, crossingPath, ingressPath } from '../../model/topology';

  let { status, layout }: { status: Status; layout: TopologyLayout } = $props();

  /** Additional stroke width of the largest flow, in pixels. */
  const EXTRA_WIDTH = 7;

  const columns = $derived(new Map(layout.columns.map((column) => [column.dc, column])));
  const flows = $derived(
    requestFlows(
      status,
      live.traffic,
      layout.lanes.map(({ unit }) => unit),
    ),
  );
  const maxRate = $derived(Math.max(...flows.map(({ rate }) => rate)));
  const units = $derived(
    layout.lanes.flatMap((lane) => {
      const column = columns.get(status.units[lane.unit]?.unit.status.home ?? '');
      return column ? [{ unit: lane.unit, path: ingressPath(column, lane), active: !!live.traffic.ofUnit(lane.unit)?.total }] : [];
    }),
  );
</script>

<g class={{ stale: live.connection !== 'connected' }}>
  {#each flows as { from, to, rate } (`${from} ${to}`)}
    {const [start, end] = $derived([columns.get(from), columns.get(to)])}
    {#if start && end}
      <path class="track" style:stroke-width={3 + EXTRA_WIDTH * (rate / maxRate)} d={crossingPath(start, end)} />
      <path class="dashes" d={crossingPath(start, end)} />
    {/if}
  {/each}
  {#each units as { unit, path } (unit)}<path class="track" d={path} />{/each}
  {#each units.filter(({ active }) => active) as { unit, path } (unit)}<path class="dashes" d={path} />{/each}
</g>

<style>
  path {
    fill: none;
  }

  .track {
    stroke: var(--accent-soft);
    stroke-width: 6;
  }

  .dashes {
    stroke: var(--accent);
    stroke-width: 2;
    stroke-dasharray: 4 8;
    animation: run 0.8s linear infinite;
  }

  .stale .dashes {
    animation-play-state: paused;
  }

  @keyframes run {
    to {
      stroke-dashoffset: -12;
    }
  }
</style>
