/** The server's resource kinds and workflows, and the user's permissions on them. */
import { type JsonSchema, targetParameter } from '../model/schema';
import type { Discovery, KindInfo, WorkflowInfo } from './generated';
import { get } from './http';
import { Query } from './request.svelte';

/** Picks up server upgrades and role changes, and retries failures. */
const REFRESH_MS = 30_000;

class DiscoveryStore {
  readonly resources = new Query<Discovery>();
  readonly workflows = new Query<WorkflowInfo[]>();

  get kinds(): KindInfo[] {
    return this.resources.value?.kinds ?? [];
  }

  /** Whether the action is permitted on at least one resource of the kind. */
  can(action: string, plural: string): boolean {
    return this.resources.value?.allowed_actions?.[plural]?.includes(action) ?? false;
  }

  /** The workflows that users can start, optionally only those that target `kind`. */
  requestable(kind?: string): WorkflowInfo[] {
    const all = this.workflows.value ?? [];
    return all.filter(({ requestable, schema }) => requestable && (!kind || targetParameter(schema as JsonSchema, kind)));
  }

  /** Polls until the returned function is called. */
  start(): () => void {
    const stops = [
      this.resources.poll(REFRESH_MS, () => get('/v1/api-resources')),
      this.workflows.poll(REFRESH_MS, () => get('/v1/workflows')),
    ];
    return () => stops.forEach((stop) => stop());
  }
}

export const discovery = new DiscoveryStore();
