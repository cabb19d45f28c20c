/** Derives warnings from the platform status. Unlike alerts, they do not depend on Prometheus. */
import type { Operation, Status, UnitView } from '../api/generated';
import { idOf } from './scope';
import { type Tone, failoverRisk, isDegraded } from './unit';

/** `detail` is an untranslated server message. */
export interface Notice {
  tone: Exclude<Tone, 'ok'>;
  subject:
    | { name: 'degraded' | 'manual'; units: string[] }
    | { name: 'failovers'; unit: string; count: number }
    | { name: 'unverified'; unit: string; dc: string; epoch: number; since: string | null }
    | { name: 'databaseFault'; unit: string; type: string }
    | { name: 'replicaError'; unit: string; dc: string }
    | { name: 'drift'; unit: string; dc: string; setting: string }
    | { name: 'agent' | 'gateway'; dc: string; ageMs: number | null }
    | { name: 'instance'; dc: string; instance: string }
    | { name: 'approval'; operation: string; requester: string }
    | { name: 'noLeader' }
    | { name: 'store' }
    | { name: 'storeMember'; host: string }
    | { name: 'unknownUnits'; host: string; units: string[] }
    | { name: 'upgrade'; version: string }
    | { name: 'unreadable'; key: string };
  detail: string;
}

/** How long an unverified interval is listed after its end, as in `dujiang status`. */
const INTERVAL_SHOWN_MS = 24 * 3_600_000;
/** The conditions that a unit has only while something is wrong with its database. */
const DATABASE_FAULTS = ['FenceMatches', 'LineageRecorded', 'LogicalReplication', 'Reconciled', 'Restored', 'WavesMatch'];

export function collectNotices(status: Status, operations: Operation[]): Notice[] {
  const notices: Notice[] = [];
  const add = (tone: Notice['tone'], subject: Notice['subject'], detail = '') => notices.push({ tone, subject, detail });
  // Conditions that affect many units usually share a cause and are grouped.
  const addGrouped = (tone: Notice['tone'], name: 'degraded' | 'manual', views: UnitView[], reason: (view: UnitView) => string) => {
    const units = views.map(({ unit }) => idOf(unit.metadata));
    if (units.length > 0) add(tone, { name, units }, [...new Set(views.map(reason))].join('; '));
  };

  if (status.leader === '') add('critical', { name: 'noLeader' });
  for (const [dc, agent] of Object.entries(status.agents)) {
    if (!agent.reporting) {
      add('critical', { name: 'agent', dc, ageMs: agent.age_ms ?? null });
      continue; // implies that its gateway and instances are unreachable
    }
    const gateway = status.gateways[dc];
    if (!gateway?.reporting) add('critical', { name: 'gateway', dc, ageMs: gateway?.age_ms ?? null });
    for (const [instance, { ready, note }] of Object.entries(agent.instances)) {
      if (!ready && instance !== 'gateway') add('warning', { name: 'instance', dc, instance }, note);
    }
  }
  const views = Object.values(status.units);
  const degraded = views.filter(isDegraded);
  const manual = views.filter((view) => failoverRisk(view).name === 'manual');
  addGrouped('warning', 'manual', manual, (view) => view.rpo.reason ?? '');
  addGrouped('warning', 'degraded', degraded, (view) => view.rpo.durability.reason);
  for (const [unit, view] of Object.entries(status.units)) {
    const last = view.unit.status.last_failover;
    if (last && last.consecutive > 1) add('critical', { name: 'failovers', unit, count: last.consecutive });
    for (const { dc, epoch, since = null, until = null, reason } of view.unit.status.unverified ?? []) {
      const shown = until === null || Date.parse(status.at) - Date.parse(until) < INTERVAL_SHOWN_MS;
      if (shown) add('critical', { name: 'unverified', unit, dc, epoch, since }, `epoch ${epoch}: ${reason}`);
    }
    for (const { type, reason } of view.unit.status.conditions ?? []) {
      if (DATABASE_FAULTS.includes(type)) add('critical', { name: 'databaseFault', unit, type }, reason);
    }
    for (const [dc, { report }] of Object.entries(view.replicas)) {
      if (report?.error) add('critical', { name: 'replicaError', unit, dc }, report.error);
      for (const { setting, source } of report?.drift ?? []) add('critical', { name: 'drift', unit, dc, setting }, source);
    }
  }
  for (const { metadata, spec, status: state } of operations) {
    if (state.state === 'awaiting') add('warning', { name: 'approval', operation: metadata.name, requester: spec.requested_by ?? '' });
  }
  if (status.version?.target) add('warning', { name: 'upgrade', version: status.version.target });
  for (const [host, { member, unknown_units: units = [] }] of Object.entries(status.hosts ?? {})) {
    if (units.length > 0) add('warning', { name: 'unknownUnits', host, units });
    if (member && member.state !== 'voting') add('critical', { name: 'storeMember', host }, member.message);
  }
  if (status.store?.alarm) add('critical', { name: 'store' }, status.store.alarm);
  for (const [key, reason] of Object.entries(status.unreadable ?? {})) add('critical', { name: 'unreadable', key }, reason);
  return notices.sort((a, b) => Number(a.tone === 'warning') - Number(b.tone === 'warning'));
}
