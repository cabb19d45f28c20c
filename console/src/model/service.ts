/** The state of a service from the catalog, and how an application declares that service. */
import type { Condition, Service, ServiceMember } from '../api/generated';
import { readyCondition } from './cloud';
import type { Tone } from './unit';

export const SERVICE_TONES = { ready: 'ok', degraded: 'warning', starting: 'warning', unready: 'critical', unknown: 'critical' } as const satisfies Record<string, Tone>;

/** A service with one member is never replicated, which is its owner's choice and no fault. */
function isFault({ type, status }: Condition, { spec }: Service): boolean {
  return type === 'Replicated' ? status !== 'True' && spec.data_centers?.length !== 1 : status === 'False';
}

/** `isNew` means that the members have never been ready together, so that no application can have been interrupted. */
export function serviceState(service: Service, isNew: boolean): keyof typeof SERVICE_TONES {
  const { conditions = [], backup_failure } = service.status;
  const ready = readyCondition(service.status)?.status;
  if (ready === 'True') return backup_failure || conditions.some((condition) => isFault(condition, service)) ? 'degraded' : 'ready';

  const hasFailed = conditions.some(({ type, status }) => type === 'Updated' && status === 'False');
  if (isNew && !hasFailed) return 'starting';
  return ready === 'False' ? 'unready' : 'unknown';
}

export function conditionTone({ type, status }: Condition): Tone {
  if (status === 'True') return 'ok';
  return type === 'Ready' || (status === 'False' && type !== 'Replicated') ? 'critical' : 'warning';
}

/** A ready member has a reason while it catches up. */
export function memberTone({ state, reason }: ServiceMember): Tone {
  if (state !== 'writer' && state !== 'ready') return 'critical';
  return reason ? 'warning' : 'ok';
}

/** Whether the other members have all data, so that the volume of the member in `dc` can be discarded. */
export function isReplaceable(members: ServiceMember[], dc: string): boolean {
  return members.length > 1 && members.every((member) => member.dc === dc || !member.reason);
}

/** The line of `dujiang.yaml` with which an application uses a service. */
export const usesLine = (name: string, className: string) => `uses: { ${name}: ${className} }`;

/** The prefix with which each of a service's variables also exists, for an application with two services of one class. */
export const variablePrefix = (name: string) => `SERVICE_${name.toUpperCase().replaceAll('-', '_')}_`;
