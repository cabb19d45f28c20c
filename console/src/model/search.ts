/** Selects and orders the kinds and resources of a search and of an environment's page. */
import type { Resource } from './resource';
import { innerScope, isWithin } from './scope';

/** These accumulate, and would crowd out everything else. Their owners' pages list them. */
export const HISTORY_KINDS = ['operations', 'backups', 'diskbackups', 'databases', 'releases', 'advisorysets', 'tombstones'];

const LEADING_KINDS = ['Service', 'Application', 'Machine', 'Unit', 'Environment', 'Project', 'Tenant', 'Host', 'DataCenter'];

/** Workloads sort before the parts that are named after them. */
export const kindRank = ({ kind }: Resource) => (LEADING_KINDS.includes(kind) ? LEADING_KINDS.indexOf(kind) : LEADING_KINDS.length);

/** Exact names first, then those in the selected scope. */
export function rankMatches(resources: Resource[], query: string, scope: string): Resource[] {
  const words = query.toLowerCase().split(/[\s/]+/);
  const isExact = ({ metadata }: Resource) => Number(words.includes(metadata.name));
  const isNear = (resource: Resource) => Number(isWithin(innerScope(resource), scope));

  return [...resources].sort((a, b) => isExact(b) - isExact(a) || isNear(b) - isNear(a) || kindRank(a) - kindRank(b));
}
