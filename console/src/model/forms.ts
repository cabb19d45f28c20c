/** What admission accepts beyond a kind's schema, so that its form offers only that. A kind needs no entry here. */
import { type Resource, changedFields, formatValue, resolvePointer } from './resource';

export interface FieldRule {
  /** The plurals of the kinds that a plain string refers to. */
  picks?: string[];
  /** How it names a resource; by default by id. */
  by?: 'name' | 'path';
  /** Whether it can refer to a resource outside its own scope. */
  anyScope?: true;
  /** Whether the user can also type a name that the list lacks, such as that of a future or deleted resource. */
  open?: true;
  /** The choices, if they are not resources. */
  options?: string[];
  /** Whether a text has several lines. */
  multiline?: true;
  /** Whether a time lies before or after the present, and how many days ahead at most. */
  time?: { side: 'past' | 'future'; days?: number };
  /** Whether the values of a map are secret. */
  masked?: true;
  /** Whether a list needs at least one item. */
  nonEmpty?: true;
  min?: number;
  max?: number;
}

/** By field path. The rule of a list also applies to its items. */
export type FieldRules = Record<string, FieldRule>;

const MACHINE = { picks: ['machines'] };
const DISK_SOURCE = { 'spec.machine': MACHINE, 'spec.volume': { picks: ['volumes'] } };
const FLOW_ENDS = ['environments', 'machines', 'applications', 'externalsystems'];
const PORTS: FieldRule = { nonEmpty: true, min: 1, max: 65_535 };
const INSTANCES = { min: 1, max: 32 };

const MULTILINE: FieldRule = { multiline: true };
const FUTURE: FieldRule = { time: { side: 'future' } };
const ZONES = { picks: ['zones'] };
const STANDARD = { 'spec.rule': MULTILINE, 'spec.zones': ZONES };
const WAIVER_SUBJECTS = ['apis', 'applications', 'configs', 'environments', 'flowrules', 'machines', 'migrationsets', 'pipelines', 'subscriptions', 'units', 'volumes'];

const RULES: Record<string, FieldRules> = {
  adjustments: { 'spec.invoice': { picks: ['invoices'], by: 'name', open: true } },
  applications: { 'spec.instances': INSTANCES, 'spec.autoscale.min': INSTANCES, 'spec.autoscale.max': INSTANCES },
  configs: { 'metadata.name': { picks: ['applications'], by: 'name' } },
  diskbackups: DISK_SOURCE,
  domains: { 'spec.zones': ZONES },
  environments: { 'spec.expires_at': FUTURE },
  floatingaddresses: { 'spec.machine': MACHINE },
  flowrules: {
    'spec.from': { picks: FLOW_ENDS, by: 'path', anyScope: true },
    'spec.to': { picks: [...FLOW_ENDS, 'loadbalancers'], by: 'path' },
    'spec.ports': PORTS,
  },
  freezewindows: { 'spec.pipelines': { picks: ['pipelines'], by: 'path', anyScope: true } },
  hosts: { 'spec.zones': ZONES },
  loadbalancers: { 'spec.machines': MACHINE, 'spec.ports': PORTS },
  pipelinesecrets: { 'metadata.name': { picks: ['pipelines'], by: 'name' }, 'spec.secrets': { masked: true } },
  pools: { 'spec.zone': ZONES },
  secrets: { 'metadata.name': { picks: ['applications'], by: 'name' }, 'spec.secrets': { masked: true } },
  settings: { 'spec.policies': MULTILINE },
  snapshots: DISK_SOURCE,
  standards: STANDARD,
  subscriptions: { 'spec.api': { picks: ['apis'], by: 'path', anyScope: true } },
  tenantstandards: STANDARD,
  tlscertificates: { 'metadata.name': { picks: ['applications'], by: 'name' }, 'spec.certificate': MULTILINE, 'spec.private_key': MULTILINE },
  trafficpolicies: { 'spec.caller': { picks: ['applications'], by: 'path', anyScope: true, open: true } },
  units: { 'spec.backup_repository': { picks: ['backuprepositories'], anyScope: true } },
  volumes: { 'spec.attachment.machine': MACHINE, 'spec.size_gib': { min: 1 } },
  waivers: {
    'spec.standard': { picks: ['standards', 'tenantstandards'], by: 'path', anyScope: true },
    'spec.subjects': { picks: WAIVER_SUBJECTS, by: 'name', open: true, nonEmpty: true },
    'spec.expires_at': { time: { side: 'future', days: 365 } },
  },
  zones: { 'spec.flavors': { picks: ['flavors'] }, 'spec.images': { picks: ['images'] } },
};

/** A parameter means the same in every workflow that has one of this name. */
export const PARAMETER_RULES: FieldRules = {
  'params.fenced': { picks: ['hosts'] },
  'params.pipeline': { picks: ['pipelines'] },
  'params.pool': { picks: ['pools'] },
  'params.release': { picks: ['releases'] },
  'params.snapshot': { picks: ['snapshots'] },
  'params.time': { time: { side: 'past' } },
  'params.wave': { picks: ['waves'] },
};

const DAY_MS = 86_400_000;

/** The limits of a time, in milliseconds. */
export function timeLimits({ time }: FieldRule, now: number): { earliest?: number; latest?: number } {
  if (time?.side === 'past') return { latest: now };
  return time ? { earliest: now, ...(time.days && { latest: now + time.days * DAY_MS }) } : {};
}

export function fieldRules(plural: string, original: Resource | undefined): FieldRules {
  // A volume can only grow.
  const size = plural === 'volumes' && resolvePointer(original, '/spec/size_gib');
  return { ...RULES[plural], ...(typeof size === 'number' && { 'spec.size_gib': { min: size } }) };
}

/** The kinds whose forms fold no field, because their optional fields are what a user comes to set. */
export const UNFOLDED_FORMS = ['trafficpolicies'];

const IMMUTABLE_SPECS = ['adjustments', 'diskbackups', 'flavors', 'networks', 'pricelists', 'snapshots'];

/** The fields that cannot change after creation, or that have a dialog of their own. */
const FIXED_FIELDS: Record<string, string[]> = {
  apis: ['application'],
  applications: ['sdk'],
  environments: ['zone', 'template'],
  flowrules: ['from'],
  hosts: ['dc', 'address', 'control', 'witness'],
  images: ['type'],
  machines: ['flavor', 'image', 'type', 'network', 'ssh_keys', 'user_data', 'anti_affinity', 'restore_from'],
  pools: ['zone', 'data_center', 'address_range'],
  services: ['class', 'data_centers'],
  subscriptions: ['api'],
  changefeeds: ['application', 'consumer', 'tables'],
  trafficpolicies: ['application'],
  units: ['application', 'port'],
};

/** The fields that only workflows and their dialogs set. */
const MANAGED_FIELDS: Record<string, string[]> = { applications: ['release', 'held_by', 'service_generation'], services: ['class_generation'], volumes: ['restore_from'] };

/** The fields of an application that a signed release determines. */
const RELEASE_FIELDS = ['args', 'bucket', 'command', 'cpu_millis', 'env', 'files', 'grace_period_s', 'image', 'members', 'memory_mib', 'metrics', 'probe', 'processes', 'services', 'uses'];

/** Whether a form offers a field of the spec. `original` is absent for a new resource. */
export function isEditable(plural: string, field: string, original: Resource | undefined): boolean {
  if (MANAGED_FIELDS[plural]?.includes(field)) return false;
  if (!original) return true;
  if (IMMUTABLE_SPECS.includes(plural) || FIXED_FIELDS[plural]?.includes(field)) return false;

  // Changing a program on the SDK takes an operator certificate, which a browser lacks.
  const hasFixedProgram = plural === 'applications' && (resolvePointer(original, '/spec/release') || resolvePointer(original, '/spec/sdk'));
  return !(hasFixedProgram && RELEASE_FIELDS.includes(field));
}

export const MASK = '••••••••';

/** The changes between two documents as text, without the values of masked fields. */
export function describeChanges(original: unknown, draft: unknown, rules: FieldRules): { path: string; before: string; after: string }[] {
  const masked = Object.keys(rules).filter((path) => rules[path]?.masked);
  const overlaps = (a: string, b: string) => `${a}.`.startsWith(`${b}.`) || b.startsWith(`${a}.`);

  return changedFields(original, draft).map(({ path, before, after }) => {
    const isMasked = masked.some((secret) => overlaps(path, secret));
    const format = (value: unknown) => (isMasked && value !== undefined ? MASK : formatValue(value) || '–');
    return { path, before: format(before), after: format(after) };
  });
}
