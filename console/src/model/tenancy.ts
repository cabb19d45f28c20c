/** Hierarchical names (`TENANT-PROJECT-ENV-NAME`), and the roles that apply to a part of the hierarchy. */

export const TENANT_ROLES = ['member', 'tenant-admin'];

export const isWithin = (name: string, scope: string) => name === scope || name.startsWith(`${scope}-`);

export const environmentOf = (name: string) => name.split('-').slice(0, 3).join('-');

/** Whether all grants are tenant roles. Even without a scope, these cannot read the platform's status. */
export const isTenantUser = (grants: string[]) =>
  grants.every((grant) => TENANT_ROLES.includes(grant.split('@')[0]!)) && grants.length > 0;

/** The scopes that lie within no other. */
export function outermost(scopes: string[]): string[] {
  const all = new Set(scopes);
  return scopes.filter((name) => !name.split('-').some((_, depth, parts) => all.has(parts.slice(0, depth).join('-'))));
}
