/** Derives application instances, rollouts and configuration changes from resources and agent reports. */
import type { AgentView, Application, ConfigVersion, InstanceReport, InstanceSet, ProcessSpec, Status } from '../api/generated';
import { changedFields } from './resource';
import { lineage, withNames } from './scope';
import type { Tone } from './unit';

/** The name of the configuration whose documents all applications of an environment read. */
export const SHARED_CONFIG = 'shared-config';

/** A desired or running instance. */
export interface Instance {
  application: string;
  dc: string;
  name: string;
  state: 'ready' | 'unready' | 'absent' | 'unknown';
  /** Whether its revision is starting or was just replaced, and so receives no requests. */
  idle: boolean;
  /** The agent's last report. */
  report: InstanceReport | null;
}

export const INSTANCE_TONES = { ready: 'ok', unready: 'warning', absent: 'warning', unknown: 'critical' } as const satisfies Record<
  Instance['state'],
  Tone
>;

/** Removes the `@HOST` suffix that names have in a data center with several hosts. */
export const processName = (instance: string) => instance.replace(/@.*/, '');

/** Instances are named `APPLICATION-NUMBER`. */
function applicationOf(instance: string): string | null {
  return /^(.+)-\d+$/.exec(processName(instance))?.[1] ?? null;
}

/** The offset of the workers' instance numbers. */
const FIRST_WORKER = 64;

/** A process's instances per host; 0 unless it is a worker. */
export const workerCount = (name: string, { schedule, instances }: ProcessSpec) => (name === 'release' || schedule ? 0 : (instances ?? 1));

/** The numbers of a set's web instances and workers in a data center. Only the data center with the lease has the singletons. */
function instanceNumbers({ spec, status }: Application, dc: string, set: InstanceSet | undefined): number[] {
  const { command, processes, singleton } = status.revisions?.find(({ number }) => number === set?.revision)?.template ?? spec;
  const hasLease = status.placement?.[status.singleton?.host ?? '']?.dc === dc;
  const range = (offset: number, length: number) => Array.from({ length }, (_, index) => offset + (set?.first ?? 0) + index);

  const numbers = range(0, command && (hasLease || !singleton) ? spec.instances : 0);
  let offset = FIRST_WORKER;
  for (const [name, process] of Object.entries(processes ?? {})) {
    if (hasLease || !process.singleton) numbers.push(...range(offset, workerCount(name, process)));
    offset += workerCount(name, process);
  }
  return numbers;
}

/** The state of an application's singletons. The status outlasts the last singleton, but the target revision does not. */
export const singletonOf = ({ status }: Application) => (status.target_revision ? status.singleton : undefined);

const UNREPORTED: Pick<AgentView, 'reporting' | 'instances'> = { reporting: false, instances: {} };

/** All desired and running instances. `applications` is empty for users who cannot read resources. */
export function listInstances(status: Status, applications: Record<string, Application>): Instance[] {
  // A tenant's status omits the data centers that report none of its instances.
  const desired = Object.values(applications).flatMap(({ spec }) => spec.data_centers ?? []);
  return [...new Set([...Object.keys(status.agents), ...desired])].flatMap((dc) => {
    const agent = status.agents[dc] ?? UNREPORTED;
    const names = new Set(Object.keys(agent.instances));
    const reported = new Set([...names].map(processName));
    const idle = new Set<string>();
    for (const [application, resource] of Object.entries(applications)) {
      const { spec, status } = resource;
      if (!spec.data_centers?.includes(dc)) continue;
      const sets = status.data_centers?.[dc];
      const namesOf = (set?: InstanceSet) => instanceNumbers(resource, dc, set).map((number) => `${application}-${number}`);
      for (const name of namesOf(sets?.serving)) if (!reported.has(name)) names.add(name);
      for (const name of sets?.idle ? namesOf(sets.idle) : []) idle.add(name);
    }
    return [...names].flatMap((name) => {
      const application = applicationOf(name);
      if (application === null) return []; // the gateway
      const report = agent.instances[name] ?? null;
      const state = !agent.reporting ? 'unknown' : !report ? 'absent' : report.ready ? 'ready' : 'unready';
      return [{ application, dc, name, state, idle: idle.has(processName(name)), report }];
    });
  });
}

/** Whether an instance runs on a host, or is placed there. */
export function isOnHost({ application, dc, name }: Instance, host: string, applications: Record<string, Application>): boolean {
  if (name.includes('@')) return name.endsWith(`@${host}`);
  return applications[application]?.status.placement?.[host]?.dc === dc;
}

/** The names of all applications that have a resource, a unit or an instance. */
export function applicationNames(status: Status, applications: Record<string, Application>): string[] {
  const ofUnits = Object.values(status.units).map(({ unit }) => unit.spec.application);
  const running = listInstances(status, applications).map(({ application }) => application);
  return [...new Set([...Object.keys(applications), ...ofUnits, ...running])].sort();
}

export const ROLLOUT_TONES = { complete: 'ok', progressing: 'warning', failed: 'critical' } as const satisfies Record<string, Tone>;

/** Interprets the `Updated` condition. A failure's reason continues with the instance's last log lines. */
export function rolloutOf({ metadata, status }: Application) {
  const isCurrent = status.observed_generation === metadata.generation;
  const condition = isCurrent ? status.conditions?.find(({ type }) => type === 'Updated') : undefined;
  const state = ({ True: 'complete', Unknown: 'progressing', False: 'failed' } as const)[condition?.status ?? 'Unknown'];
  const [cause = '', ...lines] = condition?.reason.split('\n') ?? [];
  return { state, cause, logs: lines.join('\n'), since: condition?.since };
}

/** The conditions that an application has only during a crash loop, or after its program has tried to write a read-only path. */
export function faultsOf({ status }: Application) {
  const conditions = status.conditions ?? [];
  return conditions.flatMap(({ type, reason }) => (type === 'Stable' || type === 'Writable' ? [{ type, reason } as const] : []));
}

/** The keys that a configuration version added, changed or removed; `null` if its predecessor is no longer kept. */
export function changedKeys(history: ConfigVersion[], version: number): string[] | null {
  const valuesOf = (number: number) => {
    if (number === 0) return {};

    const found = history.find((other) => other.version === number);
    return found && { ...found.values, ...found.documents };
  };
  const [before, after] = [valuesOf(version - 1), valuesOf(version)];
  return before && after ? changedFields(before, after).map(({ path }) => path) : null;
}

/** The pipeline of a release, which is named `PIPELINE-NUMBER`. Only that of `dujiang app deploy` belongs to the environment itself. */
export function pipelineOf(release: string, environment: string): { id: string; scope: string } {
  const id = release.replace(/-\d+(?=(--\w+)?$)/, '');
  return { id, scope: withNames(id).endsWith('-deploy') ? environment : (lineage(environment).at(-2) ?? '') };
}
