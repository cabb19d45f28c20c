/** The drills that the overview offers, the loss of a data center or a region: whether one can start, how far it is, and what it found. */
import type { Application, DataCenter, Operation, Report, Status, Unit, UnitView } from '../api/generated';
import { dataCenterState } from './datacenter';
import { isFinished } from './operation';
import { failoverRisk, isDegraded, unitState } from './unit';

export type PowerLossKind = 'datacenters' | 'regions';

export const isPowerLossDrill = ({ spec }: Operation) => spec.type === 'drill' && ['datacenters', 'regions'].includes(String(spec.params['kind']));

/** Why the loss of a region would lose writes, as a message key, or `null` if every unit commits in both regions. */
export function regionObstacle(units: Unit[]) {
  return units.every(({ status }) => status.failure_domain === 'region') ? null : 'notRegional';
}

export interface DrillConditions {
  status: Status;
  datacenters: DataCenter[];
  applications: Application[];
  operations: Operation[];
  /** `undefined` until the platform's settings have arrived. */
  isProduction: boolean | undefined;
}

/** Why the overview cannot start a drill now, as a message key, or `null` if it can. Lasting reasons come first. */
export function drillObstacle({ status, datacenters, applications, operations, isProduction }: DrillConditions) {
  if (isProduction === undefined) return 'unknown';
  if (isProduction) return 'production';
  // Only `dujiang up` executes a requested drill by itself. It simulates each data center as a loopback network.
  if (!datacenters.every(({ spec }) => spec.network.startsWith('127.'))) return 'installed';
  if (datacenters.length < 2) return 'oneDataCenter';
  if (!applications.some(({ spec }) => spec.hooks?.workload?.length && spec.hooks.checker?.length)) return 'noWorkload';
  const isLossless = Object.values(status.units).every((view) => failoverRisk(view).name === 'lossless');
  return passingObstacle(status, operations) ?? (isLossless ? null : 'unhealthy');
}

/** Why any drill would have to wait, as a message key, or `null`. */
export function passingObstacle(status: Status, operations: Operation[]) {
  if (operations.some((operation) => operation.spec.type === 'drill' && !isFinished(operation))) return 'running';

  const states = Object.keys(status.agents).map((dc) => dataCenterState(status, dc));
  if (states.includes('drained')) return 'drained';

  // A problem of backups, or of another application, does not affect a failover.
  const canFailOver = (view: UnitView) => ['serving', 'suspended'].includes(unitState(view).name) && !view.health?.fault && !isDegraded(view);
  return states.every((state) => state === 'serving') && Object.values(status.units).every(canFailOver) ? null : 'unhealthy';
}

/**
 * Whether a drill's writes are the payments of the demonstration's bank, whose checker counts only requests that move money.
 * If another application has a workload, the drill may have counted that application's writes.
 */
export function countsPayments(status: Status | null | undefined, applications: Record<string, Application>): boolean {
  const withWorkload = Object.entries(applications).filter(([, { spec }]) => spec.hooks?.workload?.length);
  return !!status?.demonstration && withWorkload.length === 1 && withWorkload[0]?.[0] === 'bank';
}

/** Whether `host` is an IPv4 address in a network such as `127.0.11.0/24`. */
export function isInNetwork(host: string, network: string): boolean {
  if (!/^\d+(\.\d+){3}$/.test(host)) return false;

  const [base = '', prefixLength] = network.split('/');
  const toNumber = (address: string) => address.split('.').reduce((sum, octet) => sum * 256 + Number(octet), 0);
  const size = 2 ** (32 - Number(prefixLength));
  return Math.floor(toNumber(host) / size) === Math.floor(toNumber(base) / size);
}

/** The stages of the drill, each with the event that completes it. The events come from `crates/tools/drill`. */
const COMPLETED_BY = { load: 'loading', outage: 'injected', failover: 'served', rejoin: 'healthy', check: 'done' } as const;

export interface DrillStage {
  name: keyof typeof COMPLETED_BY;
  /** `missed`: the drill has moved on or ended without completing the stage. */
  state: 'done' | 'current' | 'upcoming' | 'missed';
}

export function drillStages(operation: Operation): DrillStage[] {
  const events = new Set(operation.status.events.map(({ name }) => name));
  const names = Object.keys(COMPLETED_BY) as DrillStage['name'][];
  const isDone = names.map((name) => events.has(COMPLETED_BY[name]));
  const current = isFinished(operation) ? Infinity : isDone.lastIndexOf(true) + 1;

  return names.map((name, index) => {
    if (isDone[index]) return { name, state: 'done' };
    return { name, state: index < current ? 'missed' : index === current ? 'current' : 'upcoming' };
  });
}

/** The data center or region that a running drill keeps powered off. The platform itself notices the failure only seconds later. */
export function poweredOffBy(operation: Operation): string | undefined {
  const has = (event: string) => operation.status.events.some(({ name }) => name === event);
  return !isFinished(operation) && has('injected') && !has('healing') ? String(operation.spec.params['object']) : undefined;
}

export interface DrillResult {
  /** True only if the drill succeeded, and its checker ran and found every acknowledged write. */
  isClean: boolean;
  /** The acknowledged writes that the checker found, including the writes of earlier drills. `null` if it did not run. */
  acknowledged: number | null;
  /** `null` if unknown: the checker did not run, or it found violations, each of which may be a missing write. */
  lost: number | null;
  /** The longest time in which a unit acknowledged no write. */
  outage: { ms: number; exceededLimitMs: number | null } | null;
  /** Requests that the gateways held until a new primary served them. `null` if no gateway reported. */
  held: number | null;
  /** Requests that the gateways answered with an error. `null` if no gateway reported. */
  failed: number | null;
}

export function drillResult(operation: Operation, { outcome, verification, measurements = [], units }: Report): DrillResult {
  const lost = verification?.violations === 0 ? (verification.lost ?? 0) : null;
  const gaps = measurements.filter(({ name }) => name.endsWith('longest write gap'));
  const [longest] = gaps.sort((a, b) => b.value - a.value);
  const reported = units.flatMap(({ requests }) => (requests?.gateways ? [requests] : []));
  const count = (name: 'held' | 'failed') => (reported.length > 0 ? reported.reduce((sum, requests) => sum + requests[name], 0) : null);

  return {
    isClean: operation.status.state === 'succeeded' && outcome === 'succeeded' && lost === 0,
    acknowledged: verification?.acknowledged ?? null,
    lost,
    outage: longest ? { ms: longest.value, exceededLimitMs: longest.limit != null && longest.value > longest.limit ? longest.limit : null } : null,
    held: count('held'),
    failed: count('failed'),
  };
}
