/** The state of provisioned resources, pool capacity and the flow matrix. */
import type { Condition, Environment, FlowRule, Pool, ProvisionStatus } from '../api/generated';
import { environmentOf, pathOf, resolve } from './scope';
import type { Tone } from './unit';

/** The kinds whose deletion can be cancelled within their zone's retention period. */
export const RESTORABLE = ['applications', 'services', 'pipelines', 'tenants', 'projects', 'environments', 'machines', 'volumes', 'snapshots', 'diskbackups', 'networks', 'floatingaddresses', 'loadbalancers'];

export const PROVISION_TONES = {
  pending: 'warning',
  running: 'ok',
  stopped: 'warning',
  available: 'ok',
  deleted: 'warning',
  failed: 'critical',
  unknown: 'warning',
} satisfies Record<string, Tone>;

export const MEMBER_TONES = { online: 'ok', draining: 'warning', drained: 'warning', offline: 'critical', fenced: 'critical' } satisfies Record<string, Tone>;

export const DIMENSIONS = ['cpu', 'memory_mib', 'storage_gib'] as const;

export const readyCondition = (status: { conditions?: Condition[] }) => status.conditions?.find(({ type }) => type === 'Ready');

/** Whether the host of a machine or volume does not respond, or is fenced. Only the reason tells a fenced machine from a stopped one. */
export const isHostLost = (status: ProvisionStatus) => status.state === 'unknown' || /its host is powered off/.test(readyCondition(status)?.reason ?? '');

/** Why a provisioned resource is not usable, if it is not. */
export function provisionCause(status: ProvisionStatus | undefined): string | undefined {
  if (!status || !Object.hasOwn(PROVISION_TONES, status.state ?? '')) return undefined;

  const ready = readyCondition(status);
  return ready?.status !== 'True' || isHostLost(status) ? ready?.reason : undefined;
}

/** Otherwise its status holds only the last observation, if any. */
export const isObserved = (pool: Pool) => readyCondition(pool.status)?.status === 'True';

/** Sums the pools of each zone and data center. The capacity is `null` if that of one pool is unknown. */
export function capacityBySite(pools: Pool[]) {
  const siteOf = ({ spec }: Pool) => `${spec.zone} ${spec.data_center}`;
  return [...new Set(pools.map(siteOf))].sort().map((site) => {
    const members = pools.filter((pool) => siteOf(pool) === site);
    const usage = DIMENSIONS.map((dimension) => {
      const sum = (part: 'allocated' | 'capacity') => members.reduce((total, { status }) => total + (status[part]?.[dimension] ?? 0), 0);
      return { dimension, allocated: sum('allocated'), capacity: members.every(isObserved) ? sum('capacity') : null };
    });
    return { zone: members[0]!.spec.zone, dc: members[0]!.spec.data_center, usage };
  });
}

/** The environment at one end of a flow rule. */
export const endOf = ({ metadata, spec }: FlowRule, end: 'from' | 'to') => environmentOf(resolve(spec[end], metadata.scope));

/**
 * Omits the rules whose source or destination was deleted, or whose source was replaced by a namesake.
 * Unless `environments` is complete, a missing source may be one that the user cannot read.
 */
export function activeRules(rules: FlowRule[], environments: Environment[], complete: boolean): FlowRule[] {
  const byPath = new Map(environments.map(({ metadata }) => [pathOf(metadata), metadata]));
  return rules.filter((rule) => {
    const source = byPath.get(endOf(rule, 'from'));
    const destination = byPath.get(endOf(rule, 'to'));
    return !destination?.deleted_at && (source ? !source.deleted_at && source.uid === rule.status.from_uid : !complete);
  });
}

/** The rules in one cell of a flow matrix. */
export const rulesBetween = (rules: FlowRule[], level: 'zones' | 'environments', from: string, to: string) =>
  rules.filter((rule) =>
    level === 'zones'
      ? rule.status.from_zone === from && rule.status.to_zone === to
      : endOf(rule, 'from') === from && endOf(rule, 'to') === to,
  );
