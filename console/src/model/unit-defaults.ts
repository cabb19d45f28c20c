/** Suggests an unused name, port and slot ranges for a new unit. */
import type { Unit } from '../api/generated';

const SLOT_COUNT = 16_384;

/** The application's unassigned slot ranges. */
export function freeSlots(units: Unit[], application: string): string[] {
  const assigned = units
    .filter(({ spec }) => spec.application === application)
    .flatMap(({ spec }) => spec.slots.map((range) => range.split('-').map(Number)))
    .sort(([a = 0], [b = 0]) => a - b);
  const free: string[] = [];
  let next = 0;
  for (const [first = 0, last = first] of [...assigned, [SLOT_COUNT]]) {
    if (next < first) free.push(`${next}-${first - 1}`);
    next = Math.max(next, last + 1);
  }
  return free;
}

/** The next name in the sequence `unit-1`, `unit-2`. */
export function nextUnitName(units: Unit[]): string {
  const numbers = units.map(({ metadata }) => Number(/^unit-(\d+)$/.exec(metadata.name)?.[1] ?? 0));
  return `unit-${Math.max(0, ...numbers) + 1}`;
}
