/** Detects recent changes of a unit's home, which the topology highlights. */
import type { Status } from '../api/generated';

export interface RecentMove {
  unit: string;
  from: string;
  to: string;
  /** Server time of the detection, in milliseconds. */
  at: number;
}

/** A move takes under a second, so it stays highlighted long enough to be noticed. */
const HIGHLIGHT_MS = 20_000;

/** Adds the moves between two status events to `tracked` and drops the expired ones. */
export function trackMoves(previous: Status | null, current: Status, tracked: RecentMove[]): RecentMove[] {
  const at = Date.parse(current.at);
  const detected = Object.entries(current.units).flatMap(([unit, { unit: resource }]) => {
    const from = previous?.units[unit]?.unit.status.home;
    const to = resource.status.home;
    return from === undefined || from === to ? [] : [{ unit, from, to, at }];
  });
  const isRecent = (move: RecentMove) => at - move.at < HIGHLIGHT_MS && !detected.some(({ unit }) => unit === move.unit);
  return [...tracked.filter(isRecent), ...detected];
}
