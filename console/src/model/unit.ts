import type { Behind, ReplicaView, SyncSet, UnitView } from '../api/types';

/** How much attention something wants: none, it is at work, or a person should look. */
export type Tone = 'good' | 'busy' | 'bad';

/** What a unit does, in the order of how much a person wants to know it. */
export type Activity =
  /** Its home serves. */
  | { name: 'serves' }
  /** It changes its home in order. `to` is known once it is decided. */
  | { name: 'moves'; from: string; to: string }
  /** It has lost its home, and another one is being found. */
  | { name: 'elects' }
  /** Its database is being made. */
  | { name: 'forms' }
  /** It should serve, but nothing current is known of its home. */
  | { name: 'silent' };

export function activityOf({ unit, replicas }: UnitView): Activity {
  const { phase, home } = unit.status;
  switch (phase.name) {
    case 'serving':
      return { name: replicas[home]?.known ? 'serves' : 'silent' };
    case 'forming':
      return { name: 'forms' };
    case 'electing':
      return { name: 'elects' };
    case 'holding':
    case 'sealing':
      return { name: 'moves', from: home, to: phase.to };
    case 'promoting':
      return { name: 'moves', from: phase.from, to: home };
  }
}

export function toneOf(activity: Activity): Tone {
  if (activity.name === 'serves') return 'good';
  return activity.name === 'elects' || activity.name === 'silent' ? 'bad' : 'busy';
}

/** The sync set the home's database enforces or is about to; `null` while there is none for this epoch. */
export function syncSet({ unit }: UnitView): SyncSet | null {
  const last = unit.status.claims.at(-1);
  return last?.epoch === unit.status.epoch ? last.set : null;
}

/** How a replica gets what its home writes. */
export type Link =
  /** A commit may wait for this replica: it is in the sync set. */
  | 'synchronous'
  /** It follows, and nobody waits for it. */
  | 'asynchronous'
  /** Nothing arrives, or nothing is known of it. */
  | 'none';

export function linkTo(view: UnitView, dc: string): Link {
  const replica = view.replicas[dc];
  const state = replica?.known ? replica.report?.state : undefined;
  if (state?.name !== 'following' || !state.streaming) return 'none';
  const set = syncSet(view);
  return set && set.need > 0 && set.members.includes(dc) ? 'synchronous' : 'asynchronous';
}

/** What a replica does in one word of the dictionary. */
export type ReplicaWord =
  | 'unknown'
  | 'init'
  | 'clone'
  | 'rewind'
  | 'rebuild'
  | 'damaged'
  | 'stopped'
  | 'starting'
  | 'detached'
  | 'follows'
  | 'connecting'
  | 'primary'
  | 'closed';

export function replicaWord(replica: ReplicaView | undefined): ReplicaWord {
  const state = replica?.known ? replica.report?.state : undefined;
  if (!state) return 'unknown';
  if (state.name !== 'preparing' && replica?.report?.health?.damage) return 'damaged';
  switch (state.name) {
    case 'preparing':
      return state.work === 'init' || state.work === 'rewind' || state.work === 'rebuild' ? state.work : 'clone';
    case 'following':
      return state.streaming ? 'follows' : 'connecting';
    case 'primary':
      return state.open ? 'primary' : 'closed';
    default:
      return state.name;
  }
}

/** What the loss of a unit's home would cost now. */
export type Loss =
  | { name: 'nothing'; to: string }
  | { name: 'some'; to: string; behind: Behind | null }
  /** Nobody would be promoted by itself. */
  | { name: 'operators'; behind: Behind | null; reason: string }
  /** It has no home at the moment that could be lost. */
  | { name: 'between' };

export function lossOf({ unit, exposure }: UnitView): Loss {
  if (unit.status.phase.name !== 'serving') return { name: 'between' };
  const { automatic, to, at_risk_bytes, at_risk, reason } = exposure;
  if (!automatic || to === undefined) return { name: 'operators', behind: at_risk, reason: reason ?? '' };
  return at_risk_bytes === 0 ? { name: 'nothing', to } : { name: 'some', to, behind: at_risk };
}

/** Durability that is less than it should be. With `bounded` that is never promised. */
export function isDegraded({ unit, exposure }: UnitView): boolean {
  return unit.spec.durability === 'zero' && exposure.durability.kept === 'False';
}
