/** The server's resource kinds and workflows, and the user's permissions on them. */
import type { Discovery, KindInfo, WorkflowInfo } from './generated';
import { get } from './http';
import { Query } from './request.svelte';
import { session } from './session.svelte';

/** Picks up server upgrades and role changes, and retries failures. */
const REFRESH_MS = 30_000;
/** Exceeds the server's own timeout, because abandoning a slow request and repeating it only adds load. */
const TIMEOUT_MS = 25_000;

/** Repeats a failed request once, because most pages wait for it. */
const getPatiently = <T>(path: string) => get<T>(path, TIMEOUT_MS).catch(() => get<T>(path, TIMEOUT_MS));

class DiscoveryStore {
  readonly resources = new Query<Discovery>();

  get kinds(): KindInfo[] {
    return this.resources.value?.kinds ?? [];
  }

  /** The kind with this name or plural. */
  find(name: string): KindInfo | undefined {
    return this.kinds.find(({ kind, plural }) => kind === name || plural === name);
  }

  get readableKinds(): KindInfo[] {
    return this.kinds.filter(({ plural }) => this.can('resources.read', plural));
  }

  /**
   * Whether to offer an action on a kind. Until discovery responds, the permission is unknown rather than denied, so the
   * session's coarser permissions decide. The server enforces them in either case.
   */
  can(action: string, plural: string): boolean {
    const discovered = this.resources.value;
    if (!discovered) return session.can(action);
    return discovered.allowed_actions?.[plural]?.includes(action) ?? false;
  }

  /** Polls until the returned function is called. */
  start(): () => void {
    return this.resources.poll(REFRESH_MS, () => getPatiently('/v1/api-resources'));
  }
}

export const discovery = new DiscoveryStore();

/** Polls until the returned function is called. Their schemas are large, so only pages that start operations load them. */
export const pollWorkflows = (query: Query<WorkflowInfo[]>) => query.poll(REFRESH_MS, () => getPatiently('/v1/workflows'));
