/** Whether to offer an action in a scope. The server enforces the permission in any case. */
import { getContext, setContext } from 'svelte';
import { SvelteMap } from 'svelte/reactivity';
import { scopeOfGrant } from '../model/grant';
import { queryString } from '../model/routes';
import { isWithin, levelOf, overlaps } from '../model/scope';
import { discovery } from './discovery.svelte';
import type { KindInfo, Permissions } from './generated';
import { get } from './http';
import { scopes } from './scopes.svelte';
import { session } from './session.svelte';

const PAGE_SCOPE = Symbol('page scope');

/** By user and by the grants that apply, on which alone the response depends. */
const responses = new SvelteMap<string, Permissions>();
const requested = new Set<string>();

function permissionsOf(grants: string[], scope: string): Permissions | undefined {
  const key = [session.user, ...grants].join();
  if (!requested.has(key)) {
    requested.add(key);
    get<Permissions>(`/v1/permissions${queryString({ scope })}`).then(
      (permissions) => responses.set(key, permissions),
      () => requested.delete(key),
    );
  }

  return responses.get(key);
}

/** Without a `scope`, or until the server responds, any scope suffices. A `resources.*` action takes the `plural` of its kind. */
export function isPermitted(action: string, scope: string | undefined, plural?: string): boolean {
  const inAnyScope = plural ? discovery.can(action, plural) : session.can(action);
  if (!inAnyScope || scope === undefined) return inAnyScope;

  const all = session.current?.roles ?? [];
  const applying = all.filter((grant) => isWithin(scope, scopeOfGrant(grant)));
  if (applying.length === 0) return false;
  if (applying.length === all.length) return true;

  const permissions = permissionsOf(applying, scope);
  return (plural ? permissions?.kinds[plural] : permissions?.actions)?.includes(action) ?? true;
}

/** The scopes in which the user can create a resource: those within `near`, or the one around it. */
export function writableScopes({ plural, level }: Pick<KindInfo, 'plural' | 'level'>, near: string): string[] {
  return scopes.paths
    .filter((path) => level === 'any' || levelOf(path) === level)
    .filter((path) => overlaps(path, near))
    .filter((path) => isPermitted('resources.write', path, plural));
}

type ScopeGetter = () => string | undefined;

/** Declares the scope in which the buttons of a component and of its descendants act. */
export const setActionScope = (scope: ScopeGetter) => setContext(PAGE_SCOPE, scope);

export const getActionScope = () => getContext<ScopeGetter | undefined>(PAGE_SCOPE) ?? (() => undefined);
