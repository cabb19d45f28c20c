/** Health, address and rebuild progress of database replicas. */
import type { RebuildRequest, Status, UnitView } from '../api/generated';
import { type Tone, replicationMode, unitState, unitTone } from './unit';

/** A unit's replica in one data center. */
export interface Database {
  view: UnitView;
  dc: string;
}

/** A unit's replicas, primary first. */
export function databasesOf(view: UnitView): Database[] {
  const { home } = view.unit.status;
  return [home, ...view.unit.spec.replicas.filter((dc) => dc !== home)].map((dc) => ({ view, dc }));
}

/** The replicas of all units, unhealthy ones first. */
export function listDatabases(status: Status): Database[] {
  const isHealthy = (database: Database) => Number(databaseTone(database) === 'ok');
  return Object.values(status.units)
    .flatMap(databasesOf)
    .sort((a, b) => isHealthy(a) - isHealthy(b));
}

/** A replica is healthy if it is undamaged, reporting, and either the primary or streaming and replaying. */
export function databaseTone({ view, dc }: Database): Tone {
  const health = view.replicas[dc]?.report?.health;
  if (health?.damage || (health?.replay && health.replay.mode !== 'running')) return 'critical';
  // A primary can run and still refuse writes, for example at its size limit.
  if (dc === view.unit.status.home && unitTone(unitState(view)) === 'critical') return 'critical';
  const healthy = view.replicas[dc]?.reporting && (dc === view.unit.status.home || replicationMode(view, dc) !== 'none');
  return healthy ? 'ok' : 'critical';
}

/** Why a replica is unhealthy, in the server's words. A primary's own note is not used, because a full database still notes "serving". */
export function databaseProblem({ view, dc }: Database): string | undefined {
  const replica = view.replicas[dc];
  if (replica?.report?.error) return replica.report.error;
  if (!replica?.reporting || databaseTone({ view, dc }) === 'ok') return undefined;
  return dc === view.unit.status.home ? view.health?.fault?.message : replica.report?.note;
}

/** The stage that a requested rebuild has reached. */
export function rebuildProgress(view: UnitView, { dc, epoch, requested_at }: RebuildRequest) {
  const outcome = view.replicas[dc]?.report?.health?.last_request;
  if (outcome?.requested_at !== requested_at) return view.unit.status.epoch > epoch ? 'cancelled' : 'copying';
  if (outcome.error) return 'failed';
  return replicationMode(view, dc) === 'none' ? 'catchingUp' : 'succeeded';
}

/** The listen address: the first host address of the data center's network, with the unit's port. */
export function databaseAddress({ unit }: UnitView, dc: string): string | null {
  const placement = unit.status.placement?.[dc];
  return placement ? `${placement.host}:${placement.port}` : null;
}
