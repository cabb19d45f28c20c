/** Derives notices from applications, cloud resources, quotas and alerts. */
import type { Application, Environment, Pool, Project, ProvisionStatus, Tenant } from '../api/generated';
import type { ActiveAlert } from './alert';
import { type Instance, rolloutOf } from './application';
import { readyCondition } from './cloud';
import type { Notice } from './notices';
import type { Labels } from './prometheus';
import type { Resource } from './resource';
import { idOf, pathOf } from './scope';

const EXPIRY_WARNING_MS = 24 * 3_600_000;

/** At most one for each application, however many of its instances fail. */
export function applicationNotices(applications: Record<string, Application>, instances: Instance[]): Notice[] {
  // Instances that receive no requests are starting or stopping as planned.
  const serving = instances.filter(({ idle }) => !idle);
  const failing = new Map(serving.filter(({ state }) => state !== 'ready').map((instance) => [instance.application, instance]));

  return Object.entries(applications).flatMap(([application, resource]): Notice[] => {
    const { scope, deleted_at } = resource.metadata;
    if (deleted_at || resource.spec.suspended) return [];

    const example = failing.get(application);
    if (example) {
      const own = serving.filter((instance) => instance.application === application);
      const ready = own.filter(({ state }) => state === 'ready').length;
      const detail = resource.status.placement_error ?? (example.state === 'unready' ? example.report?.note : '') ?? '';
      return [{ tone: ready === 0 ? 'critical' : 'warning', subject: { name: 'unready', application, ready, total: own.length }, detail, scope }];
    }

    const { state, cause } = rolloutOf(resource);
    return state === 'failed' ? [{ tone: 'warning', subject: { name: 'rolloutFailed', application }, detail: cause, scope }] : [];
  });
}

/** The cloud resources that have failed, or whose host is lost. A deletion that waits for its host needs no action. */
export function provisionNotices(resources: Resource[]): Notice[] {
  return resources.flatMap(({ kind, metadata, status }): Notice[] => {
    const { state } = (status ?? {}) as ProvisionStatus;
    if (state !== 'failed' && state !== 'unknown') return [];
    if (state === 'unknown' && metadata.deleted_at) return [];

    const detail = readyCondition(status as ProvisionStatus)?.reason ?? '';
    return [{ tone: 'critical', subject: { name: 'resource', kind, id: idOf(metadata), state }, detail, scope: metadata.scope }];
  });
}

/** The pools that are not ready, their lost members, and the objects in their engines that no resource describes. */
export function poolNotices(pools: Pool[]): Notice[] {
  const notices = pools.flatMap(availabilityNotices);

  // Pools that share an Incus cluster list the same orphans.
  const orphans = new Set(pools.flatMap(({ status }) => status.orphans ?? []).map(({ name }) => name));
  if (orphans.size > 0) notices.push({ tone: 'warning', subject: { name: 'orphans', count: orphans.size }, detail: '' });
  return notices;
}

function availabilityNotices({ kind, metadata, status }: Pool): Notice[] {
  const pool = idOf(metadata);
  const notices: Notice[] = [];

  const ready = readyCondition(status);
  if (ready && ready.status !== 'True') {
    const state = ready.status === 'False' ? 'failed' : 'unknown';
    notices.push({ tone: 'critical', subject: { name: 'resource', kind, id: pool, state }, detail: ready.reason });
  }

  for (const [member, state] of Object.entries(status.members ?? {})) {
    if (state !== 'offline' && state !== 'fenced') continue;
    notices.push({ tone: state === 'offline' ? 'critical' : 'warning', subject: { name: 'poolMember', pool, member, state }, detail: '' });
  }

  return notices;
}

/** Exhausted quotas, and an environment that is about to be deleted. */
export function scopeNotices({ metadata, spec, status }: Tenant | Project | Environment, now: number): Notice[] {
  if (metadata.deleted_at) return [];

  const scope = pathOf(metadata);
  const used: Record<string, number | undefined> = status.used;
  const subjects: Notice['subject'][] = Object.entries(spec.quota ?? {})
    .filter(([dimension, limit]) => limit && (used[dimension] ?? 0) >= limit)
    .map(([dimension]) => ({ name: 'quota', scope, dimension }));

  const at = 'expires_at' in spec && spec.expires_at;
  if (at && Date.parse(at) - now < EXPIRY_WARNING_MS) subjects.unshift({ name: 'expiry', scope, at });

  return subjects.map((subject) => ({ tone: 'warning', subject, detail: '', scope }));
}

/** Whether a notice from a pool's status already says what the alert with these labels does. */
export function isAlreadyReported({ alertname, name, member }: Labels, notices: Notice[]): boolean {
  if (alertname !== 'PoolMemberDown') return false;
  return notices.some(({ subject }) => subject.name === 'poolMember' && subject.pool === name && subject.member === member);
}

export function alertNotice({ rule, alert, tone }: ActiveAlert, scope: string | undefined): Notice {
  return { tone, subject: { name: 'alert', labels: alert.labels, activeAt: alert.activeAt, summary: alert.annotations['summary'] ?? rule.name }, detail: '', scope };
}
