/** Geometry of the topology diagram in pixels: one column per data center, grouped by region, and one lane per unit. */
import type { DataCenter, Status } from '../api/generated';
import { HISTORY_LENGTH } from './traffic';

export interface TopologyLayout {
  width: number;
  height: number;
  /** True if labels fit beside the lanes; otherwise they are placed above. */
  wide: boolean;
  regions: { name: string; x: number; width: number }[];
  columns: TopologyColumn[];
  lanes: Lane[];
}

export interface TopologyColumn {
  dc: string;
  /** X coordinates of the left edge, the vertical request path and the replica markers. */
  x: number;
  channel: number;
  middle: number;
  width: number;
}

interface Box {
  x: number;
  y: number;
  width: number;
  height: number;
}

export interface Lane {
  unit: string;
  /** Y coordinates of the top edge and the replica markers. */
  y: number;
  middle: number;
}

/** The band in which requests cross between data centers. */
export const CROSSING = { top: 100, bottom: 154 };
export const HEADER_HEIGHT = 162;
/** Size of a primary's marker. */
export const PRIMARY_MARKER = { width: 68, height: 24 };
const LANE = { wide: 64, narrow: 92 };
const SIDE = { left: 140, right: 170 };

const WIDE_FROM = 820;
const COLUMN_MIN = 104;
/** Offset of the vertical request path from a column's left edge. */
const CHANNEL = { wide: 28, narrow: 6 };
const BEND = 8;
const GAP = { inside: 8, between: { wide: 36, narrow: 16 } };

/** Groups data centers by region, both sorted. An unknown region has an empty name. */
function regionsOf(dcs: string[], resources: Record<string, DataCenter>): [string, string[]][] {
  const regions = new Map<string, string[]>();
  for (const dc of [...dcs].sort()) {
    const region = resources[dc]?.spec.region ?? '';
    regions.set(region, [...(regions.get(region) ?? []), dc]);
  }
  return [...regions].sort(([a], [b]) => a.localeCompare(b));
}

export function layoutTopology(
  status: Status,
  resources: Record<string, DataCenter>,
  units: string[],
  availableWidth: number,
): TopologyLayout {
  const wide = availableWidth >= WIDE_FROM;
  const [left, right] = wide ? [SIDE.left, SIDE.right] : [0, 0];
  const between = wide ? GAP.between.wide : GAP.between.narrow;
  const regions = regionsOf(Object.keys(status.agents), resources);
  const count = Object.keys(status.agents).length;
  const gaps = between * (regions.length - 1) + GAP.inside * (count - regions.length);
  const width = Math.max(COLUMN_MIN, Math.floor((availableWidth - left - right - gaps) / Math.max(1, count)));

  const columns: TopologyColumn[] = [];
  const regionBoxes: TopologyLayout['regions'] = [];
  let x = left;
  for (const [name, dcs] of regions) {
    const first = x;
    for (const dc of dcs) {
      columns.push({ dc, x, channel: x + (wide ? CHANNEL.wide : CHANNEL.narrow), middle: x + width / 2, width });
      x += width + GAP.inside;
    }
    x += between - GAP.inside;
    regionBoxes.push({ name, x: first, width: x - between - first });
  }
  const lane = wide ? LANE.wide : LANE.narrow;
  const lanes = units.map((unit, n) => {
    const y = HEADER_HEIGHT + n * lane;
    return { unit, y, middle: y + (wide ? lane / 2 : lane - 36) };
  });
  return {
    width: Math.max(availableWidth, x - between + right),
    height: HEADER_HEIGHT + units.length * lane + 8,
    wide,
    regions: regionBoxes,
    columns,
    lanes,
  };
}

/** SVG path from a gateway to the top of another column's request path. */
export function crossingPath(from: TopologyColumn, to: TopologyColumn): string {
  const { top, bottom } = CROSSING;
  const half = (top + bottom) / 2;
  return `M${from.middle} ${top}C${from.middle} ${half} ${to.channel} ${half} ${to.channel} ${bottom}`;
}

/** SVG path down a column to a unit's primary. */
export function ingressPath({ channel, middle }: TopologyColumn, lane: Lane): string {
  const [bend, end] = [`${channel} ${lane.middle} ${channel + BEND} ${lane.middle}`, middle - PRIMARY_MARKER.width / 2];
  return `M${channel} ${CROSSING.bottom}V${lane.middle - BEND}Q${bend}H${end}`;
}

/** SVG path between two replicas: straight if they are adjacent, otherwise an arc. */
export function replicationPath(columns: TopologyColumn[], lane: Lane, from: string, to: string): string {
  const [start, end] = [from, to].map((dc) => columns.findIndex((column) => column.dc === dc));
  const [a, b] = [columns[start ?? -1], columns[end ?? -1]];
  if (!a || !b) return '';
  const between = Math.abs((start ?? 0) - (end ?? 0)) - 1;
  if (between <= 0) return `M${a.middle} ${lane.middle}H${b.middle}`;
  const rise = lane.middle - Math.min(38, 26 + 6 * between);
  const reach = (b.middle - a.middle) / 4;
  return `M${a.middle} ${lane.middle}C${a.middle + reach} ${rise} ${b.middle - reach} ${rise} ${b.middle} ${lane.middle}`;
}

/** SVG line and area of a series with `capacity` points, right-aligned and scaled to `max`. `null` leaves a gap. */
export function sparkline(
  values: readonly (number | null)[],
  box: Box,
  max: number,
  capacity = HISTORY_LENGTH,
): { line: string; area: string } {
  const step = box.width / (capacity - 1);
  const baseline = box.y + box.height;
  const result = { line: '', area: '' };
  let run: string[] = [];
  const draw = (end: number) => {
    if (run.length > 1) {
      const line = `M${run.join('L')}`;
      result.line += line;
      result.area += `${line}V${baseline}H${(end - (run.length - 1) * step).toFixed(1)}Z`;
    }
    run = [];
  };
  for (const [n, value] of values.entries()) {
    const x = box.x + box.width - (values.length - 1 - n) * step;
    if (value === null) draw(x - step);
    else run.push(`${x.toFixed(1)} ${(baseline - (value / (max || 1)) * box.height).toFixed(1)}`);
  }
  draw(box.x + box.width);
  return result;
}
