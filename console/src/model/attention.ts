import type { Operation, Status, UnitView } from '../api/types';
import { type Tone, isDegraded, lossOf } from './unit';

/** Something a person should know about. `detail` is the platform's own sentence, which is not translated. */
export interface Notice {
  tone: Exclude<Tone, 'good'>;
  about:
    | { name: 'degraded' | 'operators'; units: string[] }
    | { name: 'failovers'; unit: string; count: number }
    | { name: 'unverified'; unit: string; dc: string; epoch: number; since: string | null }
    | { name: 'replicaError'; unit: string; dc: string }
    | { name: 'drift'; unit: string; dc: string; setting: string }
    | { name: 'agent' | 'gateway'; dc: string; ageMs: number | null }
    | { name: 'instance'; dc: string; instance: string }
    | { name: 'approval'; operation: string; askedBy: string }
    | { name: 'leaderless' }
    | { name: 'store' }
    | { name: 'unreadable'; key: string };
  detail: string;
}

/** How long an unverified interval is listed after its end, as in `dujiang status`. */
const INTERVAL_SHOWN_MS = 24 * 3_600_000;

export function notices(status: Status, operations: Record<string, Operation>): Notice[] {
  const found: Notice[] = [];
  const note = (tone: Notice['tone'], about: Notice['about'], detail = '') => found.push({ tone, about, detail });
  // What happens to many units mostly has one cause, and is one thing to look at.
  const noteAll = (tone: Notice['tone'], name: 'degraded' | 'operators', views: UnitView[], why: (view: UnitView) => string) => {
    const units = views.map(({ unit }) => unit.name);
    if (units.length > 0) note(tone, { name, units }, [...new Set(views.map(why))].join('; '));
  };

  if (status.leader === '') note('bad', { name: 'leaderless' });
  for (const [dc, agent] of Object.entries(status.agents)) {
    if (!agent.known) {
      note('bad', { name: 'agent', dc, ageMs: agent.age_ms });
      continue; // its gateway and instances are silent for the same reason
    }
    const gateway = status.gateways[dc];
    if (!gateway?.known) note('bad', { name: 'gateway', dc, ageMs: gateway?.age_ms ?? null });
    for (const [instance, { ready, note: why }] of Object.entries(agent.instances)) {
      if (!ready && instance !== 'gateway') note('busy', { name: 'instance', dc, instance }, why);
    }
  }
  const views = Object.values(status.units);
  const degraded = views.filter(isDegraded);
  const waiting = views.filter((view) => lossOf(view).name === 'operators');
  noteAll('busy', 'operators', waiting, (view) => view.exposure.reason ?? '');
  noteAll('busy', 'degraded', degraded, (view) => view.exposure.durability.reason);
  for (const [unit, view] of Object.entries(status.units)) {
    const last = view.unit.status.last_failover;
    if (last && last.in_a_row > 1) note('bad', { name: 'failovers', unit, count: last.in_a_row });
    for (const { dc, epoch, since, until, reason } of view.unit.status.unverified ?? []) {
      const shown = until === null || Date.parse(status.at) - Date.parse(until) < INTERVAL_SHOWN_MS;
      if (shown) note('bad', { name: 'unverified', unit, dc, epoch, since }, `epoch ${epoch}: ${reason}`);
    }
    for (const [dc, { report }] of Object.entries(view.replicas)) {
      if (report?.error) note('bad', { name: 'replicaError', unit, dc }, report.error);
      for (const { setting, source } of report?.drift ?? []) note('bad', { name: 'drift', unit, dc, setting }, source);
    }
  }
  for (const { name, spec, status: state } of Object.values(operations)) {
    if (state.state === 'awaiting') note('busy', { name: 'approval', operation: name, askedBy: spec.asked_by });
  }
  if (status.store?.alarm) note('bad', { name: 'store' }, status.store.alarm);
  for (const [key, why] of Object.entries(status.unreadable ?? {})) note('bad', { name: 'unreadable', key }, why);
  return found.sort((a, b) => Number(a.tone === 'busy') - Number(b.tone === 'busy'));
}
