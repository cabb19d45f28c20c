/** Derives application instances from specs and agent reports. */
import type { Application, InstanceReport, Status } from '../api/generated';
import type { Tone } from './unit';

/** A desired or running instance. */
export interface Instance {
  application: string;
  dc: string;
  name: string;
  state: 'ready' | 'unready' | 'absent' | 'unknown';
  /** The agent's last report. */
  report: InstanceReport | null;
}

export const INSTANCE_TONES = { ready: 'ok', unready: 'warning', absent: 'warning', unknown: 'critical' } as const satisfies Record<
  Instance['state'],
  Tone
>;

/** Instances are named `APPLICATION-INDEX`. */
function applicationOf(instance: string): string | null {
  return /^(.+)-\d+$/.exec(instance)?.[1] ?? null;
}

/** All desired and running instances. `applications` is empty for users who cannot read resources. */
export function listInstances(status: Status, applications: Record<string, Application>): Instance[] {
  return Object.entries(status.agents).flatMap(([dc, agent]) => {
    const names = new Set(Object.keys(agent.instances));
    for (const [name, { spec }] of Object.entries(applications)) {
      if (!spec.data_centers.includes(dc)) continue;
      for (let index = 0; index < spec.instances; index++) names.add(`${name}-${index}`);
    }
    return [...names].flatMap((name) => {
      const application = applicationOf(name);
      if (application === null) return []; // the gateway
      const report = agent.instances[name] ?? null;
      const state = !agent.reporting ? 'unknown' : !report ? 'absent' : report.ready ? 'ready' : 'unready';
      return [{ application, dc, name, state, report }];
    });
  });
}

/** The names of all applications that have a resource, a unit or an instance. */
export function applicationNames(status: Status, applications: Record<string, Application>): string[] {
  const ofUnits = Object.values(status.units).map(({ unit }) => unit.spec.application);
  const running = listInstances(status, applications).map(({ application }) => application);
  return [...new Set([...Object.keys(applications), ...ofUnits, ...running])].sort();
}
