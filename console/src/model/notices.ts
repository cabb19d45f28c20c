/** Derives warnings from the platform status. Unlike alerts, they do not depend on Prometheus. */
import type { MemberState, NextStep, Operation, Status, UnitFault, UnitView } from '../api/generated';
import { idOf } from './scope';
import { type Tone, failoverRisk, isDegraded, unitState, unitTone } from './unit';

/** The failing part of a unit and its remedy. The fault's message is the notice's detail. */
export type FaultSummary = Omit<UnitFault, 'message' | 'next'>;

/** `detail` is an untranslated server message. */
export interface Notice {
  tone: Exclude<Tone, 'ok'>;
  subject:
    | { name: 'degraded' | 'manual'; units: string[] }
    | { name: 'flapping'; unit: string }
    | { name: 'failovers'; unit: string; count: number }
    | { name: 'unverified'; unit: string; dc: string; epoch: number; since: string | null; isLoss: boolean }
    | { name: 'databaseFault'; unit: string; type: string }
    | { name: 'replicaError'; unit: string; dc: string }
    | { name: 'drift'; unit: string; dc: string; setting: string }
    | { name: 'agent' | 'gateway'; dc: string; ageMs: number | null }
    | { name: 'host'; host: string }
    | { name: 'notServing' | 'unitFault'; unit: string; fault: FaultSummary | undefined }
    | { name: 'unready'; application: string; ready: number; total: number }
    | { name: 'rolloutFailed'; application: string }
    | { name: 'resource'; kind: string; id: string; state: 'failed' | 'unknown' }
    | { name: 'poolMember'; pool: string; member: string; state: 'offline' | 'fenced' }
    | { name: 'orphans'; count: number }
    | { name: 'quota'; scope: string; dimension: string }
    | { name: 'budget'; scope: string }
    | { name: 'expiry'; scope: string; at: string }
    | { name: 'alert'; labels: Record<string, string>; activeAt: string; summary: string }
    | { name: 'approval'; operation: string; requester: string }
    | { name: 'backups'; unit: string; title: string }
    | { name: 'otherBackups'; plural: string; id: string; title: string }
    | { name: 'drain'; dc: string; title: string }
    | { name: 'suspended'; application: string; title: string }
    | { name: 'noLeader' }
    | { name: 'store' }
    | { name: 'storeMember'; host: string; state: MemberState }
    | { name: 'unknownUnits'; host: string; units: string[] }
    | { name: 'missingIpv6'; host: string; address: string }
    | { name: 'upgrade'; version: string }
    | { name: 'unreadable'; key: string };
  detail: string;
  /** The scope that it concerns; absent for the platform. */
  scope?: string | undefined;
  /** The runbook and the command that the server names. */
  next?: NextStep | undefined;
  /** Present while a primary is lost: the time since which commits may be lost, or `null` if no bound is known. */
  lossSince?: string | null | undefined;
}

/** The conditions that a unit has only while something is wrong with its database. */
const DATABASE_FAULTS = ['DataIntact', 'FenceMatches', 'LineageRecorded', 'LogicalReplication', 'Reconciled', 'Restored', 'SpaceAvailable', 'VersionsMatch', 'WavesMatch'];

/** The server names the remedy if flap protection is what prevents a failover. */
const FLAP_REMEDY = /`dujiang unit allow-failover /;

/** `rankNotices` puts them in order. */
export function collectNotices(status: Status, operations: Operation[]): Notice[] {
  const notices: Notice[] = [];
  const add = (tone: Notice['tone'], subject: Notice['subject'], detail = '', scope?: string, more: Partial<Notice> = {}) => {
    const unit = 'unit' in subject ? status.units[subject.unit]?.unit : undefined;
    notices.push({ tone, subject, detail, scope: scope ?? unit?.metadata.scope, ...more });
  };
  // Conditions that affect many units of an environment usually share a cause and are grouped.
  const addGrouped = (name: 'degraded' | 'manual', views: UnitView[], reason: (view: UnitView) => string) => {
    for (const scope of new Set(views.map(({ unit }) => unit.metadata.scope))) {
      const group = views.filter(({ unit }) => unit.metadata.scope === scope);
      const units = group.map(({ unit }) => idOf(unit.metadata));
      // An asynchronous unit does not promise automatic failover.
      const isCritical = name === 'manual' && group.some(({ unit }) => unit.spec.durability === 'synchronous');
      add(isCritical ? 'critical' : 'warning', { name, units }, [...new Set(group.map(reason))].join('; '), scope);
    }
  };

  if (status.leader === '') add('critical', { name: 'noLeader' });
  for (const [dc, agent] of Object.entries(status.agents)) {
    if (!agent.reporting) {
      add('critical', { name: 'agent', dc, ageMs: agent.age_ms ?? null });
      continue; // implies that its gateway and instances are unreachable
    }
    const gateway = status.gateways[dc];
    if (!gateway?.reporting) add('critical', { name: 'gateway', dc, ageMs: gateway?.age_ms ?? null });
  }

  const views = Object.values(status.units);
  for (const view of views) {
    const unit = idOf(view.unit.metadata);
    const state = unitState(view);
    const found = view.health?.fault;
    const fault = found ? { part: found.part, host: found.host ?? null, remedy: found.remedy } : undefined;

    const isAtRisk = view.replicas[view.unit.status.home]?.reporting === false && view.rpo.at_risk_bytes !== 0;
    const more = { next: found?.next, lossSince: isAtRisk ? (view.rpo.at_risk_since ?? null) : undefined };

    if (unitTone(state) === 'critical') add(view.dev_test ? 'warning' : 'critical', { name: 'notServing', unit, fault }, found?.message, undefined, more);
    else if (state.name === 'restoring') add('warning', { name: 'notServing', unit, fault }, found?.message, undefined, more);
    else if (state.name === 'serving' && found) add('warning', { name: 'unitFault', unit, fault }, found.message, undefined, more);
  }

  // The summary's other problems have more detailed notices.
  for (const { subject, id, title, detail, next } of status.summary?.problems ?? []) {
    const application = subject === 'application' ? status.applications?.[id] : undefined;
    // Only a unit's id comes without its plural.
    const [plural = '', owner] = id.split('/');
    if (subject === 'backups' && owner) {
      const scope = status.backup_faults?.find((fault) => fault.id === owner)?.scope;
      add(detail ? 'critical' : 'warning', { name: 'otherBackups', plural, id: owner, title }, detail, scope, { next });
    }
    if (subject === 'backups' && !owner) add(status.units[id]?.backups?.fault ? 'critical' : 'warning', { name: 'backups', unit: id, title }, detail, undefined, { next });
    if (subject === 'drain') add('warning', { name: 'drain', dc: id, title }, detail, undefined, { next });
    if (application?.state === 'suspended') add('warning', { name: 'suspended', application: id, title }, detail, application.scope, { next });
  }

  const manual = views.filter((view) => failoverRisk(view).name === 'manual');
  const flapping = manual.filter(({ rpo }) => FLAP_REMEDY.test(rpo.reason ?? ''));
  const otherwiseManual = manual.filter((view) => !flapping.includes(view));
  for (const { unit } of flapping) add('critical', { name: 'flapping', unit: idOf(unit.metadata) });
  addGrouped('manual', otherwiseManual, (view) => view.rpo.reason ?? '');
  // The recorded reason assumes that the primary runs.
  const degraded = views.filter((view) => isDegraded(view) && view.replicas[view.unit.status.home]?.reporting !== false);
  addGrouped('degraded', degraded, (view) => view.rpo.durability.reason);

  for (const [unit, view] of Object.entries(status.units)) {
    const last = view.unit.status.last_failover;
    if (last && last.consecutive > 1) add('critical', { name: 'failovers', unit, count: last.consecutive });
    for (const { dc, epoch, since = null, until = null, reason, acknowledged_by } of view.unit.status.unverified ?? []) {
      if (!acknowledged_by) add('critical', { name: 'unverified', unit, dc, epoch, since, isLoss: until !== null }, `epoch ${epoch}: ${reason}`);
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
    if (state.state === 'awaiting') add('warning', { name: 'approval', operation: metadata.name, requester: spec.requested_by ?? '' }, '', metadata.scope);
  }
  if (status.version?.target) add('warning', { name: 'upgrade', version: status.version.target });
  for (const [host, { dc, member, reporting, unknown_units: units = [], missing_ipv6_address: address }] of Object.entries(status.hosts ?? {})) {
    if (!reporting && status.agents[dc]?.reporting) add('critical', { name: 'host', host });
    if (units.length > 0) add('warning', { name: 'unknownUnits', host, units });
    if (reporting && address) add('warning', { name: 'missingIpv6', host, address });
    if (member && member.state !== 'voting') add('critical', { name: 'storeMember', host, state: member.state }, member.message);
  }
  if (status.store?.alarm) add('critical', { name: 'store' }, status.store.alarm);
  for (const [key, reason] of Object.entries(status.unreadable ?? {})) add('critical', { name: 'unreadable', key }, reason);
  return notices;
}

/** Production and the platform before dev/test, and within each the critical first. Ties keep their order. */
export function rankNotices(notices: Notice[], isDevTest: (scope: string | undefined) => boolean): Notice[] {
  const rank = ({ scope, tone }: Notice) => 2 * Number(isDevTest(scope)) + Number(tone === 'warning');
  return [...notices].sort((a, b) => rank(a) - rank(b));
}

/** Identifies a notice while its counts change, so that an open dialog stays open. */
export const noticeKey = ({ subject }: Notice) =>
  JSON.stringify(subject, (field, value) => (['ageMs', 'ready', 'total', 'count', 'summary', 'title', 'fault'].includes(field) ? undefined : value));
