/** Summarizes the health of all units for the overview's headline. */
import type { Status } from '../api/generated';
import { type FailoverRisk, type Tone, type UnitState, failoverRisk, unitState, unitTone } from './unit';

export interface Summary {
  tone: Tone;
  units: number;
  /** Units that are not serving, most severe first. */
  notServing: { unit: string; state: UnitState; sinceMs: number }[];
  /** The worst outcome of a primary failure; `null` if every unit has RPO 0. */
  risk: { unit: string; home: string; outcome: FailoverRisk } | null;
}

const RANK: Record<Tone, number> = { critical: 0, warning: 1, ok: 2 };
const RISK: Record<FailoverRisk['name'], number> = { manual: 0, lossy: 1, lossless: 2, transitioning: 3 };

export function summarize(status: Status): Summary {
  const now = Date.parse(status.at);
  const views = Object.entries(status.units);
  const all = views.map(([unit, view]) => {
    const sinceMs = Math.max(0, now - Date.parse(view.unit.status.since));
    return { unit, state: unitState(view), sinceMs };
  });
  const notServing = all.filter(({ state }) => state.name !== 'serving');
  notServing.sort((a, b) => RANK[unitTone(a.state)] - RANK[unitTone(b.state)]);
  const risks = views
    .map(([unit, view]) => ({ unit, home: view.unit.status.home, outcome: failoverRisk(view) }))
    .sort((a, b) => RISK[a.outcome.name] - RISK[b.outcome.name]);
  const worst = risks[0];
  const risk = worst && (worst.outcome.name === 'manual' || worst.outcome.name === 'lossy') ? worst : null;
  const first = notServing[0];
  const hasFault = views.some(([, view]) => view.health?.fault);
  const tone = first ? unitTone(first.state) : risk || hasFault ? 'warning' : 'ok';
  return { tone, units: views.length, notServing, risk };
}
