/** Layered layout of the call graph. Even columns hold services; odd ones hold the edges' labels, which thus never overlap. */
import type { Calls } from './calls';

export const BOX = { width: 136, height: 36 };
const PITCH = { x: BOX.width + 44, y: BOX.height + 20 };
const MARGIN = 4;

/** `x` is the left side of a box and `y` its vertical center. */
export interface Point {
  x: number;
  y: number;
}

export interface ServiceMap {
  width: number;
  height: number;
  nodes: (Point & { name: string })[];
  /** Each `path` leads from the caller to the service. */
  edges: { calls: Calls; label: Point; path: string }[];
}

/** A place in a column: a service, a label, or an edge that passes through. */
interface Slot extends Point {
  column: number;
  predecessors: Slot[];
}

/** The longest path to each service, without the edges that close a cycle. */
function assignLayers(edges: Calls[]): Map<string, number> {
  const callees = (name: string) => edges.filter(({ caller }) => caller === name).map(({ service }) => service);
  const [visited, order] = [new Set<string>(), [] as string[]];
  const visit = (name: string) => {
    if (visited.has(name)) return;
    visited.add(name);
    callees(name).forEach(visit);
    order.unshift(name);
  };
  const callers = edges.map(({ caller }) => caller);
  const sources = callers.filter((name) => edges.every(({ service }) => service !== name));
  [...sources, ...callers].forEach(visit);
  const layers = new Map(order.map((name) => [name, 0]));
  for (const [index, name] of order.entries()) {
    for (const callee of callees(name).filter((callee) => order.indexOf(callee) > index)) {
      layers.set(callee, Math.max(layers.get(callee)!, layers.get(name)! + 1));
    }
  }
  return layers;
}

/** Joins points with curves whose ends are horizontal. */
function curve(points: Point[]): string {
  const segment = ({ x, y }: Point, from?: Point) =>
    (from ? `C${(from.x + x) / 2} ${from.y} ${(from.x + x) / 2} ${y} ` : 'M') + `${x} ${y}`;
  return points.map((point, index) => segment(point, points[index - 1])).join('');
}

/** Expects at most one edge for each caller and service. */
export function layoutServiceMap(edges: Calls[]): ServiceMap {
  const columns: Slot[][] = [];
  const addSlot = (column: number, predecessors: Slot[] = []) => {
    const slot = { x: MARGIN + column * PITCH.x, y: 0, column, predecessors };
    (columns[column] ??= []).push(slot);
    return slot;
  };
  const layers = [...assignLayers(edges)].sort(([a], [b]) => a.localeCompare(b, 'en'));
  const nodes = new Map(layers.map(([name, layer]) => [name, addSlot(2 * layer)]));
  const routes = edges.map((calls) => {
    const [from, to] = [nodes.get(calls.caller)!, nodes.get(calls.service)!];
    const [left, right] = from.column < to.column ? [from, to] : [to, from];
    const via = [addSlot(left.column + 1, [left])];
    for (let column = left.column + 2; column < right.column; column++) via.push(addSlot(column, via.slice(-1)));
    if (left !== right) right.predecessors.push(via.at(-1)!);
    return { calls, left, via, right, isForward: left === from };
  });

  // Ordering each column by the mean position of the predecessors reduces crossings.
  const rows = Math.max(0, ...columns.map(({ length }) => length));
  const barycenter = ({ predecessors }: Slot) => predecessors.reduce((sum, { y }) => sum + y / predecessors.length, 0);
  for (const slots of columns) {
    slots.sort((a, b) => barycenter(a) - barycenter(b));
    for (const [row, slot] of slots.entries()) slot.y = (row + (rows - slots.length + 1) / 2) * PITCH.y;
  }

  return {
    width: (columns.length - 1) * PITCH.x + BOX.width + 2 * MARGIN,
    height: rows * PITCH.y,
    nodes: [...nodes].map(([name, { x, y }]) => ({ name, x, y })),
    edges: routes.map(({ calls, left, via, right, isForward }) => {
      const label = { x: via[0]!.x, y: via[0]!.y };
      const exit = ({ x, y }: Point, offset = 0) => ({ x: x + BOX.width, y: y + offset });
      if (left === right) return { calls, label, path: curve([exit(left, -12), label, exit(left, 12)]) };
      const points = [exit(left), ...via.flatMap((slot) => [slot, exit(slot)]), right];
      return { calls, label, path: curve(isForward ? points : points.reverse()) };
    }),
  };
}
