/** Scopes (`TENANT/PROJECT/ENVIRONMENT`), and the ids of the resources in them. Links and lookups use ids; users read names. */

/** The roles that a tenant grants to its members. */
export const TENANT_ROLES = ['member', 'tenant-admin'];

/** The environment of resources that are created without a scope. */
export const BUILT_IN = 'union/core/production';

const ENVIRONMENT_DEPTH = 3;
/** What an id adds to a name. */
const SCOPE_TAG = /--[a-z2-7]{12}\b/g;

interface Named {
  name: string;
  scope?: string;
  id?: string;
}

/** The id of the resource `name` in the scope of the resource `id`. */
export const siblingId = (id: string, name: string) => name + (id.match(SCOPE_TAG)?.[0] ?? '');

/** Identifies a resource among all of its kind. */
export const idOf = ({ id, name }: Named) => id || name;

/** `SCOPE/NAME`. For a tenant, project or environment, this is the scope that it defines. */
export const pathOf = ({ scope, name }: Named) => (scope ? `${scope}/${name}` : name);

/** The scope that a resource defines, or else the one that owns it. */
export const innerScope = ({ kind, metadata }: { kind: string; metadata: Named }) =>
  ['Tenant', 'Project', 'Environment'].includes(kind) ? pathOf(metadata) : (metadata.scope ?? '');

export const levelOf = (path: string) => (path ? (['tenant', 'project', 'environment'] as const)[path.split('/').length - 1] : 'platform');

/** A scope and those around it, outermost first. */
export const lineage = (path: string) => (path ? path.split('/').map((_, depth, parts) => parts.slice(0, depth + 1).join('/')) : []);

/** The name, with its scope unless that is built in. */
export const labelOf = (metadata: Named) => (isWithin(BUILT_IN, metadata.scope ?? '') ? metadata.name : pathOf(metadata));

/** Replaces each id in a text by its name. */
export const withNames = (text: string) => text.replaceAll(SCOPE_TAG, '');

/** In this order: a suggested command, an absolute path or URL, and a tag that ends its word. */
const COMMAND_PATH_OR_TAG = /`[^`]*`|(?<![\w-])\/[\w./-]+|(?<=\w)(--[a-z2-7]{12})(?![\w-])/g;

/** Like `withNames`, for the server's messages. An id stays where a name would not work if the user copied it. */
export const messageWithNames = (text: string) => text.replaceAll(COMMAND_PATH_OR_TAG, (match, tag) => (tag ? '' : match));

/** The empty scope is the platform, which contains everything. */
export const isWithin = (path: string, scope: string) => !scope || path === scope || path.startsWith(`${scope}/`);

/** Whether one scope contains the other. */
export const overlaps = (a: string, b: string) => isWithin(a, b) || isWithin(b, a);

/** The path of the resource that `NAME` or `SCOPE/NAME` means within `scope`. */
export const resolve = (reference: string, scope = '') => (reference.includes('/') ? reference : pathOf({ scope, name: reference }));

export const environmentOf = (path: string) => path.split('/').slice(0, ENVIRONMENT_DEPTH).join('/');

/** Whether no grant reaches the platform's resources. Tenant roles never do, even without a scope. */
export function isTenantUser(grants: string[]): boolean {
  const isConfined = (grant: string) => TENANT_ROLES.includes(grant) || (grant.includes('@') && !grant.includes('@dc:'));
  return grants.length > 0 && grants.every(isConfined);
}

/** The tenants whose members the user manages through a role in the whole tenant. */
export const administeredTenants = (grants: string[]) => [
  ...new Set(grants.flatMap((grant) => /^(?:tenant-admin|administrator)@([^/:]+)$/.exec(grant)?.[1] ?? [])),
];

/** The scopes that lie within no other. */
export function outermost(scopes: string[]): string[] {
  const all = new Set(scopes);
  return scopes.filter((path) => !path.split('/').some((_, depth, parts) => all.has(parts.slice(0, depth).join('/'))));
}
