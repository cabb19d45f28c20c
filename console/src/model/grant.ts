/** Parses and formats grants: a role, optionally scoped to a data center (`operator@dc:chengdu-1`) or tenant (`member@emei`). */

export const isScoped = (grant: string) => grant.includes('@');

export function splitGrant(grant: string) {
  const [role = '', scope = ''] = grant.split('@');
  return { role, scope };
}

export function formatGrant(roleNames: Record<string, string>, grant: string): string {
  const { role, scope } = splitGrant(grant);
  return (roleNames[role] ?? role) + (scope ? ` (${scope.replace('dc:', '')})` : '');
}

export const parseGrants = (text: string) => text.split(/[\s,，、]+/).filter(Boolean);

/** The tenant, project or environment to which a grant is limited; empty for the platform. */
export function scopeOfGrant(grant: string): string {
  const { scope } = splitGrant(grant);
  return scope.startsWith('dc:') ? '' : scope;
}
