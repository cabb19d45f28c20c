import type { RebuildRequest, Status, UnitView } from '../api/types';
import { type Tone, linkTo } from './unit';

/** A unit's database in one of its data centers. */
export interface Database {
  view: UnitView;
  dc: string;
}

/** Of a unit: its home first. */
export function databasesOf(view: UnitView): Database[] {
  const { home } = view.unit.status;
  return [home, ...view.unit.spec.replicas.filter((dc) => dc !== home)].map((dc) => ({ view, dc }));
}

/** Of all units; those that want a look first. */
export function databases(status: Status): Database[] {
  const isWell = (database: Database) => Number(toneOfDatabase(database) === 'good');
  return Object.values(status.units).flatMap(databasesOf).sort((a, b) => isWell(a) - isWell(b));
}

/** Something is wrong with a home that is not heard, and with a replica to which nothing flows. */
export function toneOfDatabase({ view, dc }: Database): Tone {
  const health = view.replicas[dc]?.report?.health;
  if (health?.damage || (health?.replay && health.replay.mode !== 'running')) return 'bad';
  const well = view.replicas[dc]?.known && (dc === view.unit.status.home || linkTo(view, dc) !== 'none');
  return well ? 'good' : 'bad';
}

/** The stage that a requested rebuild has reached. */
export function rebuildProgress(view: UnitView, { dc, epoch, requested_at }: RebuildRequest) {
  const outcome = view.replicas[dc]?.report?.health?.last_request;
  if (outcome?.requested_at !== requested_at) return view.unit.status.epoch > epoch ? 'cancelled' : 'copying';
  if (outcome.error) return 'failed';
  return linkTo(view, dc) === 'none' ? 'catchingUp' : 'succeeded';
}

/** Where it takes connections: the first address of its data center's network, and the unit's port. */
export function addressOf({ unit }: UnitView, network: string | undefined): string | null {
  const parts = /^(\d+\.\d+\.\d+)\.(\d+)\//.exec(network ?? '');
  return parts ? `${parts[1]}.${Number(parts[2]) + 1}:${unit.spec.port}` : null;
}
