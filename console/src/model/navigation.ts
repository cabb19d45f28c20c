/** The structure of the menu, and the home page of each role. */
import { scopeOfGrant, splitGrant } from './grant';
import { isTenantUser } from './scope';

export type Home = 'platform' | 'team' | 'approver' | 'auditor' | 'tenant';

/** In order of precedence. */
const HOMES: Record<string, Home> = {
  operator: 'platform',
  administrator: 'platform',
  'application-team': 'team',
  approver: 'approver',
  auditor: 'auditor',
};

export function homeOf(grants: string[]): Home {
  if (isTenantUser(grants)) return 'tenant';

  const roles = grants.filter((grant) => !scopeOfGrant(grant)).map((grant) => splitGrant(grant).role);
  return Object.entries(HOMES).find(([role]) => roles.includes(role))?.[1] ?? 'platform';
}

/** Pages by group. A name that is not in `PAGES` is the list of a kind. The first group is always open. */
export const MENU = {
  pinned: ['overview', 'alerts', 'operations', 'explore'],
  workloads: ['environments', 'applications', 'services', 'machines', 'units', 'databases'],
  infrastructure: ['platform', 'datacenters', 'hosts', 'capacity', 'pools', 'controllers', 'settings'],
  storage: ['volumes', 'snapshots', 'diskbackups', 'finalbackups', 'buckets', 'replicatedvolumes', 'caches', 'backups', 'lineage', 'migrationsets', 'maskingpolicies', 'waves', 'backuprepositories', 'objectstores'],
  networking: ['networks', 'loadbalancers', 'floatingaddresses', 'flowrules', 'flows', 'externalsystems', 'domains'],
  integration: ['servicemap', 'trafficpolicies', 'changefeeds', 'apis', 'subscriptions', 'configs', 'secrets', 'tlscertificates'],
  delivery: ['pipelines', 'releases', 'rollouts', 'freezewindows', 'pipelinesecrets', 'registries', 'packagemirrors'],
  architecture: ['handbook', 'scorecards', 'standards', 'tenantstandards', 'waivers', 'advisorysets'],
  organization: ['portal', 'tenants', 'projects', 'members', 'invoices', 'adjustments'],
  catalog: ['serviceclasses', 'offerings', 'flavors', 'images', 'templates', 'zones', 'pricelists', 'tombstones'],
  security: ['users', 'keys', 'audit'],
};

/** What a page needs: an action or the permission to read a kind, and possibly a role outside any tenant. */
export const PAGES: Record<string, { action?: string; reads?: string; staff?: true }> = {
  overview: {},
  platform: { staff: true },
  portal: { reads: 'tenants', staff: true },
  alerts: { action: 'metrics.read' },
  explore: { action: 'metrics.read' },
  databases: { staff: true },
  datacenters: { staff: true },
  lineage: { reads: 'databases' },
  capacity: { reads: 'pools', staff: true },
  controllers: { action: 'controllers.read' },
  flows: { reads: 'flowrules' },
  servicemap: { action: 'metrics.read', staff: true },
  handbook: { reads: 'standards' },
  scorecards: { reads: 'waivers' },
  members: { action: 'members.write' },
  offerings: { reads: 'flavors' },
  users: { action: 'users.read' },
  keys: { action: 'keys.read' },
  audit: { action: 'audit.read' },
};

/** The groups that are open at first. */
export const OPEN_GROUPS: Record<Home, string[]> = {
  platform: ['workloads'],
  team: ['workloads', 'delivery'],
  approver: [],
  auditor: ['security', 'reports'],
  tenant: ['workloads', 'organization'],
};
