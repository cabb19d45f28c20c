/** The platform's current state, fed by the status and resource watches. All pages share it. */
import { listInstances } from '../model/application';
import { type RecentMove, trackMoves } from '../model/moves';
import { newestFirst } from '../model/operation';
import type { Resource } from '../model/resource';
import { idOf, labelOf, withNames } from '../model/scope';
import { Traffic } from '../model/traffic';
import type { Application, DataCenter, Deleted, Environment, Operation, Project, Status, Tenant, Zone } from './generated';
import { session } from './session.svelte';
import { Stream } from './stream';

const STATUS_WATCH = '/v1/status/watch';
const WATCHED_KINDS = 'applications,operations,tenants,projects,environments,zones';
const resourceWatch = () => `/v1/watch?kinds=${session.isTenantUser ? '' : 'datacenters,'}${WATCHED_KINDS}`;
/** Status events further apart than this are not compared to derive rates and moves. */
const MAX_GAP_MS = 10_000;

class LiveStore {
  status = $state.raw<Status | null>(null);
  traffic = $state.raw(new Traffic());
  recentMoves = $state.raw<RecentMove[]>([]);
  connection = $state<'connecting' | 'connected' | 'disconnected'>('connecting');
  /** Whether the resources have arrived. Until then, they are unknown rather than absent. */
  hasResources = $state(false);
  private resources = $state.raw<Resource[]>([]);
  private stream: Stream | undefined;

  readonly datacenters = $derived(this.byId<DataCenter>('DataCenter'));
  readonly applications = $derived(this.byId<Application>('Application'));
  readonly tenants = $derived(this.byId<Tenant>('Tenant'));
  readonly projects = $derived(this.byId<Project>('Project'));
  readonly environments = $derived(this.byId<Environment>('Environment'));
  readonly zones = $derived(this.byId<Zone>('Zone'));
  /** Newest first. */
  readonly operations = $derived(newestFirst(Object.values(this.byId<Operation>('Operation'))));
  readonly units = $derived(Object.values(this.status?.units ?? {}).map(({ unit }) => unit));
  readonly instances = $derived(this.status ? listInstances(this.status, this.applications) : []);

  /** Server time in milliseconds, which is independent of the browser's clock skew. */
  get now(): number {
    return this.status ? Date.parse(this.status.at) : Date.now();
  }

  /** A unit's name with its scope, such as `emei/loans/prod/crm`. A unit that is not in the status has only its name. */
  unitLabel(id: string): string {
    const metadata = this.status?.units[id]?.unit.metadata;
    return metadata ? labelOf(metadata) : withNames(id);
  }

  /** Watches while the tab is visible. The returned function stops and clears the state for the next user. */
  start(): () => void {
    document.addEventListener('visibilitychange', this.reconnect);
    this.reconnect();
    return () => {
      document.removeEventListener('visibilitychange', this.reconnect);
      this.stream?.close();
      [this.status, this.resources, this.recentMoves] = [null, [], []];
      this.hasResources = false;
      [this.traffic, this.connection] = [new Traffic(), 'connecting'];
    };
  }

  private reconnect = () => {
    this.stream?.close();
    if (document.hidden) return;
    this.stream = new Stream({
      paths: () => [STATUS_WATCH, ...(session.can('resources.read') ? [resourceWatch()] : [])],
      handlers: {
        status: (data) => this.updateStatus(data as Status),
        snapshot: (data) => {
          this.resources = (data as { items: Resource[] }).items;
          this.hasResources = true;
        },
        put: (data) => {
          const resource = data as Resource;
          this.resources = [...this.without({ kind: resource.kind, name: idOf(resource.metadata) }), resource];
        },
        delete: (data) => (this.resources = this.without(data as Deleted)),
      },
      onDisconnect: () => {
        this.connection = 'disconnected';
        // The session may have expired.
        void session.refresh();
      },
    });
  };

  private updateStatus(status: Status) {
    const previous = Date.parse(status.at) - this.now < MAX_GAP_MS ? this.status : null;
    this.recentMoves = trackMoves(previous, status, this.recentMoves);
    this.traffic = (previous ? this.traffic : new Traffic()).update(status);
    this.status = status;
    this.connection = 'connected';
  }

  private without({ kind, name }: Pick<Deleted, 'kind' | 'name'>): Resource[] {
    return this.resources.filter((resource) => resource.kind !== kind || idOf(resource.metadata) !== name);
  }

  private byId<T extends Resource>(kind: T['kind']): Record<string, T> {
    const matching = this.resources.filter((resource) => resource.kind === kind);
    return Object.fromEntries(matching.map((resource) => [idOf(resource.metadata), resource as T]));
  }
}

export const live = new LiveStore();
