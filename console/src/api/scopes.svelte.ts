/** The tenants, projects and environments that the user can see, and the one to which this tab is narrowed. */
import { isWithin, pathOf } from '../model/scope';
import type { Zone } from './generated';
import { live } from './live.svelte';
import { session } from './session.svelte';

const KEY = 'dujiang.scope';

class ScopeStore {
  /** By user, so that the next user of the tab does not inherit a selection. */
  private choices = $state<Record<string, string>>(JSON.parse(sessionStorage.getItem(KEY) ?? '{}'));

  /** The resources that define the scopes, by path. */
  readonly definitions = $derived(
    new Map(
      [...Object.values(live.tenants), ...Object.values(live.projects), ...Object.values(live.environments)].map((resource) => [
        pathOf(resource.metadata),
        resource,
      ]),
    ),
  );

  /** Sorted, without those that are being deleted. */
  readonly paths = $derived([...this.definitions].flatMap(([path, { metadata }]) => (metadata.deleted_at ? [] : path)).sort());

  /** Empty for everything that the user can see. */
  readonly selected = $derived.by(() => {
    const choice = this.choices[session.user] ?? '';
    return !live.hasResources || this.paths.includes(choice) ? choice : '';
  });

  select(path: string) {
    this.choices[session.user] = path;
    sessionStorage.setItem(KEY, JSON.stringify(this.choices));
  }

  /** Whether a scope lies within the selected one. */
  includes(path = ''): boolean {
    return isWithin(path, this.selected);
  }

  /** The display name of a scope; empty if it has none. */
  displayName(path: string): string {
    const spec = this.definitions.get(path)?.spec;
    return (spec && 'display' in spec && spec.display) || '';
  }

  /** `undefined` for a scope that is no environment, and for the built-in one. */
  zoneOf(path = ''): Zone | undefined {
    const definition = this.definitions.get(path);
    return definition?.kind === 'Environment' ? live.zones[definition.spec.zone] : undefined;
  }
}

export const scopes = new ScopeStore();
