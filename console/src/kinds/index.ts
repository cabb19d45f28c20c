/** Optional extensions of the generic resource pages, by plural. They add observed state that resource documents lack. */
import type { Component } from 'svelte';
import type { KindInfo, Status } from '../api/generated';
import { live } from '../api/live.svelte';
import { session } from '../api/session.svelte';
import { formatRate, language, serverText, t, translate } from '../i18n/index.svelte';
import { applicationNames } from '../model/application';
import { DATA_CENTER_TONES, dataCenterState } from '../model/datacenter';
import { formatBytes, formatTime } from '../model/format';
import { type Resource, type ResourceDraft, formatValue, resolvePointer } from '../model/resource';
import { withNames } from '../model/scope';
import { failoverRisk, observedDurability, replicationMode, standbysOf } from '../model/unit';
import { freeSlots, nextUnitName } from '../model/unit-defaults';
import ApiActions from './ApiActions.svelte';
import ApiOverview from './ApiOverview.svelte';
import ApplicationActions from './ApplicationActions.svelte';
import ApplicationConfiguration from './ApplicationConfiguration.svelte';
import ApplicationOverview from './ApplicationOverview.svelte';
import ConfigOverview from './ConfigOverview.svelte';
import CacheOverview from './CacheOverview.svelte';
import ChangeFeedOverview from './ChangeFeedOverview.svelte';
import DataCenterActions from './DataCenterActions.svelte';
import DataCenterOverview from './DataCenterOverview.svelte';
import DiskBackupActions from './DiskBackupActions.svelte';
import DiskOverview from './DiskOverview.svelte';
import EnvironmentActions from './EnvironmentActions.svelte';
import EnvironmentOverview from './EnvironmentOverview.svelte';
import HostActions from './HostActions.svelte';
import HostOverview from './HostOverview.svelte';
import InvoiceOverview from './InvoiceOverview.svelte';
import MachineActions from './MachineActions.svelte';
import MachineOverview from './MachineOverview.svelte';
import MaskingPolicyOverview from './MaskingPolicyOverview.svelte';
import MigrationSetOverview from './MigrationSetOverview.svelte';
import PipelineOverview from './PipelineOverview.svelte';
import ServiceActions from './ServiceActions.svelte';
import ServiceClassOverview from './ServiceClassOverview.svelte';
import ServiceOverview from './ServiceOverview.svelte';
import SnapshotActions from './SnapshotActions.svelte';
import TenantOverview from './TenantOverview.svelte';
import TrafficPolicyOverview from './TrafficPolicyOverview.svelte';
import UnitActions from './UnitActions.svelte';
import UnitOverview from './UnitOverview.svelte';
import WaveActions from './WaveActions.svelte';
import WaveOverview from './WaveOverview.svelte';
import { type Health, applicationHealth, unitHealth } from './health';
import PriceListOverview from './PriceListOverview.svelte';
import ProjectActions from './ProjectActions.svelte';
import ProjectOverview from './ProjectOverview.svelte';

/** A resource with its observed state. */
export interface ResourceRow {
  /** Absent if the user can read the platform status but not resources. */
  resource: Resource | undefined;
  health?: Health;
  /** Cells by field name. They take precedence over the discovered columns. */
  cells?: () => Record<string, string | number>;
}

interface KindExtension {
  names: (status: Status) => string[];
  row: (status: Status, name: string) => ResourceRow;
  /** Replaces the list of discovered columns. */
  columns: string[];
  template?: () => ResourceDraft;
  Overview: Component<{ name: string }>;
  Configuration?: Component<{ name: string }>;
  Actions: Component<{ name: string }>;
}

const units: KindExtension = {
  names: (status) => Object.keys(status.units),
  row(status, name) {
    const view = status.units[name]!;
    const cells = () => {
      const standbys = standbysOf(view);
      return {
        rate: formatRate(live.traffic.ofUnit(name)?.total),
        standbys: t().databases.streaming(standbys.filter((dc) => replicationMode(view, dc) !== 'none').length, standbys.length),
        durability: t().values[observedDurability(view)],
        rpo: t().rpo(failoverRisk(view)),
      };
    };
    return { resource: view.unit, health: unitHealth(view), cells };
  },
  columns: ['application', 'home', 'epoch', 'rate', 'standbys', 'durability', 'rpo'],
  template() {
    const [application = ''] = Object.keys(live.applications);
    const scope = live.applications[application]?.metadata.scope ?? '';
    const replicas = live.applications[application]?.spec.data_centers ?? [];
    const { failover, buffers_mb, memory_mib } = live.units[0]?.spec ?? {};
    const slots = freeSlots(live.units, application);
    const inherited = { failover, buffers_mb, memory_mib };
    const spec = { application, home: replicas[0], replicas, slots, durability: 'synchronous', ...inherited };
    return { metadata: { name: nextUnitName(live.units), scope }, spec };
  },
  Overview: UnitOverview,
  Actions: UnitActions,
};

const applications: KindExtension = {
  names: (status) => applicationNames(status, live.applications),
  row(_, name) {
    return {
      resource: live.applications[name],
      health: applicationHealth(name),
      cells: () => ({
        units: live.units.filter(({ spec }) => spec.application === name).length,
        hosts: Object.keys(live.applications[name]?.status.placement ?? {}).length,
      }),
    };
  },
  columns: ['release', 'data_centers', 'units', 'hosts'],
  Overview: ApplicationOverview,
  Configuration: ApplicationConfiguration,
  Actions: ApplicationActions,
};

const datacenters: KindExtension = {
  // A tenant's status has no gateways, which would look like an outage.
  names: (status) => (session.isTenantUser ? [] : Object.keys(status.agents)),
  row(status, name) {
    const state = dataCenterState(status, name);
    const host = state === 'unreachable' ? null : status.agents[name]?.host;
    const cells = () => ({
      primaries: live.units.filter((unit) => unit.status.home === name).length,
      rate: formatRate(live.traffic.ofDataCenter(name)?.total),
      load: host ? t().datacenters.load(host.load_percent, host.cpus) : '–',
      disk_free: host ? `${formatBytes(host.disk_free_bytes)} / ${formatBytes(host.disk_bytes)}` : '–',
    });
    return { resource: live.datacenters[name], health: { tone: DATA_CENTER_TONES[state], text: t().datacenters.states[state] }, cells };
  },
  columns: ['region', 'network', 'primaries', 'rate', 'load', 'disk_free'],
  // Copies the gateway and telemetry settings of an existing data center.
  template: () => ({ spec: { ...Object.values(live.datacenters)[0]?.spec, region: '', network: '' } }),
  Overview: DataCenterOverview,
  Actions: DataCenterActions,
};

export const KIND_EXTENSIONS: Record<string, KindExtension> = { units, applications, datacenters };

type DocumentComponent = Component<{ resource: Resource }>;

/** Extensions that need only the resource's document. An overview with its own summary replaces the row of columns. */
export const DOCUMENT_EXTENSIONS: Record<string, { Actions?: DocumentComponent; Overview?: DocumentComponent; hasSummary?: true }> = {
  apis: { Actions: ApiActions, Overview: ApiOverview },
  configs: { Overview: ConfigOverview },
  environments: { Actions: EnvironmentActions, Overview: EnvironmentOverview, hasSummary: true },
  hosts: { Actions: HostActions, Overview: HostOverview },
  diskbackups: { Actions: DiskBackupActions },
  machines: { Actions: MachineActions, Overview: MachineOverview },
  volumes: { Overview: DiskOverview },
  maskingpolicies: { Overview: MaskingPolicyOverview },
  migrationsets: { Overview: MigrationSetOverview },
  pipelines: { Overview: PipelineOverview },
  pricelists: { Overview: PriceListOverview },
  projects: { Actions: ProjectActions, Overview: ProjectOverview, hasSummary: true },
  serviceclasses: { Overview: ServiceClassOverview },
  services: { Actions: ServiceActions, Overview: ServiceOverview, hasSummary: true },
  snapshots: { Actions: SnapshotActions },
  tenants: { Overview: TenantOverview },
  invoices: { Overview: InvoiceOverview },
  caches: { Overview: CacheOverview },
  changefeeds: { Overview: ChangeFeedOverview },
  trafficpolicies: { Overview: TrafficPolicyOverview },
  waves: { Actions: WaveActions, Overview: WaveOverview },
};

/** Kinds without an extension are polled. */
export const RESOURCE_POLL_MS = 3_000;

/** The columns in which the server explains a state. */
const EXPLANATION = /^\/status\/.*(reason|error)$/;

/** The columns whose values are words of the API. */
const ENUMERATIONS = ['type', 'scheduling', 'replicated', 'level', 'enforcement', 'phase'];

const fieldName = (heading: string) => heading.toLowerCase().replaceAll(' ', '_');

/** The field names of a kind's columns, without those that `healthOf` covers. */
export function columnsOf(kind: KindInfo): string[] {
  const discovered = kind.columns.filter(({ pointer }) => !/^\/status\/(state|conditions\/0\/status)$/.test(pointer));
  return KIND_EXTENSIONS[kind.plural]?.columns ?? discovered.map(({ name }) => fieldName(name));
}

function formatCell(field: string, value: unknown): string {
  if (field === 'phase' && Object.hasOwn(t().waves.phases, String(value))) return translate(t().waves.phases, String(value));
  if (typeof value === 'boolean' || (ENUMERATIONS.includes(field) && value)) return translate(t().values, String(value));
  return typeof value === 'string' && /^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(value) ? formatTime(value) : withNames(formatValue(value));
}

/** The heading and text of each of a row's columns. */
export function cellsOf(kind: KindInfo, { resource, cells }: ResourceRow): [string, string][] {
  const discovered = kind.columns.map(({ name, pointer }) => {
    // The column of a text in two languages points to the English one.
    const value = resolvePointer(resource, pointer.replace(/\/en$/, `/${language.current}`));
    return [fieldName(name), EXPLANATION.test(pointer) && typeof value === 'string' ? serverText(value) : value];
  });
  const values = { ...Object.fromEntries(discovered), ...cells?.() };
  return columnsOf(kind).map((field) => [translate(t().fields, field), formatCell(field, values[field]) || '–']);
}
