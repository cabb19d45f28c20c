/** Parses and formats grants: a role, optionally scoped to a data center (`operator@chengdu-1`). */

export const isScoped = (grant: string) => grant.includes('@');

export function formatGrant(roleNames: Record<string, string>, grant: string): string {
  const [role = '', dc] = grant.split('@');
  return (roleNames[role] ?? role) + (dc ? ` (${dc})` : '');
}

export const parseGrants = (text: string) => text.split(/[\s,，、]+/).filter(Boolean);
