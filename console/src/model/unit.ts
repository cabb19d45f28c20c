/** Derives the displayed state, replication mode and failover risk of a unit from its status. */
import type { ReplicaView, UnitView } from '../api/generated';

/** The severity with which a state is displayed. */
export type Tone = 'ok' | 'warning' | 'critical';

/** The unit's phase, refined by the server's verdict on whether requests can commit. */
export type UnitState = { name: 'serving' | 'suspended' | 'restoring' | 'electing' | 'initializing' | 'unreachable' | 'unavailable' | 'unknown' } | { name: 'moving'; from: string; to: string };

const STATE_BY_VERDICT = { healthy: 'serving', degraded: 'serving', unavailable: 'unavailable', unknown: 'unreachable' } as const;

export function unitState({ unit, health, suspended }: UnitView): UnitState {
  const { phase, home } = unit.status;
  // A promotion or a closure that nothing ends is an outage, whatever the phase is called.
  if (health?.state === 'unavailable' && health.fault?.remedy === 'operator' && !health.planned) return { name: 'unavailable' };

  switch (phase.name) {
    case 'serving':
      if (unit.status.closed) return { name: 'restoring' };
      if (suspended) return { name: 'suspended' };
      // The primary reports, but nothing shows yet that the application accepts writes.
      if (health?.state === 'unknown' && health.fault?.part === 'instance') return { name: 'unknown' };
      return { name: STATE_BY_VERDICT[health?.state ?? 'unknown'] };
    case 'holding':
    case 'sealing':
      return { name: 'moving', from: home, to: phase.to };
    case 'promoting':
      return { name: 'moving', from: phase.from, to: home };
    default:
      return phase;
  }
}

export function unitTone({ name }: UnitState): Tone {
  return name === 'serving' ? 'ok' : ['electing', 'unreachable', 'unavailable', 'unknown'].includes(name) ? 'critical' : 'warning';
}

/** The data centers of the unit's standbys. */
export const standbysOf = ({ unit }: UnitView) => unit.spec.replicas.filter((dc) => dc !== unit.status.home);

/** The host of the replica `dc`, if that replica runs in the surviving region while its own data center is lost. */
export function standInHost({ unit }: UnitView, dc: string): string | undefined {
  const placement = unit.status.placement?.[dc];
  return placement?.stands_in_at ? placement.host : undefined;
}

/** A standby is synchronous if it is in the current epoch's sync set. `none`: not streaming, or unreachable. */
export function replicationMode({ unit, replicas }: UnitView, dc: string): 'synchronous' | 'asynchronous' | 'none' {
  const state = replicas[dc]?.reporting ? replicas[dc].report?.state : undefined;
  if (state?.name !== 'following' || !state.streaming) return 'none';
  const claim = unit.status.claims.at(-1);
  const inSyncSet = claim?.epoch === unit.status.epoch && claim.set.required_acks > 0 && claim.set.members.includes(dc);
  return inSyncSet ? 'synchronous' : 'asynchronous';
}

/** The message key of a replica's state. */
export function replicaState(replica: ReplicaView | undefined) {
  const state = replica?.reporting ? replica.report?.state : undefined;
  if (!state) return 'unreachable';
  if (state.name !== 'preparing' && replica?.report?.health?.damage) return 'damaged';
  switch (state.name) {
    case 'preparing':
      return state.task === 'init' || state.task === 'rewind' || state.task === 'rebuild' ? state.task : 'clone';
    case 'following':
      return state.streaming ? 'streaming' : 'connecting';
    case 'primary':
      return state.open ? 'primary' : 'closed';
    default:
      return state.name;
  }
}

/**
 * The outcome if the primary failed now. `manual`: no automatic failover. `stops`: the safety rules allow a failover, but the
 * unit would not serve until operators act. `transitioning`: the unit has no primary.
 */
export type FailoverRisk = { name: 'lossless' | 'lossy'; to: string } | { name: 'manual' | 'stops' | 'transitioning' };

export function failoverRisk({ unit, rpo }: UnitView): FailoverRisk {
  if (unit.status.phase.name !== 'serving') return { name: 'transitioning' };
  if (!rpo.automatic || !rpo.to) return { name: 'manual' };
  if (rpo.obstacle) return { name: 'stops' };
  return { name: rpo.at_risk_bytes === 0 ? 'lossless' : 'lossy', to: rpo.to };
}

/** Whether the unit requires synchronous replication but is not fully replicated. */
export const isDegraded = ({ unit, rpo }: UnitView) =>
  unit.spec.durability === 'synchronous' && rpo.durability.fully_replicated === 'False';

/** The configured durability, unless the observed one differs or is unknown. */
export function observedDurability(view: UnitView) {
  return isDegraded(view) ? 'degraded' : view.rpo.durability.fully_replicated === 'Unknown' ? 'unknown' : view.unit.spec.durability;
}
