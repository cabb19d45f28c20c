/** The health of a resource, in one label. */
import type { Condition, ProvisionStatus, Service, UnitView, Waiver } from '../api/generated';
import { live } from '../api/live.svelte';
import { t } from '../i18n/index.svelte';
import { INSTANCE_TONES, rolloutOf, singletonOf } from '../model/application';
import { PROVISION_TONES, isHostLost } from '../model/cloud';
import { type Resource, resolvePointer } from '../model/resource';
import { idOf } from '../model/scope';
import { SERVICE_TONES, serviceState } from '../model/service';
import { type Tone, isDegraded, unitState, unitTone } from '../model/unit';

export interface Health {
  tone: Tone;
  text: string;
}

export function unitHealth(view: UnitView): Health {
  const state = unitState(view);
  if (state.name === 'serving' && view.health?.fault) return { tone: 'warning', text: t().values.degraded };

  const degraded = state.name === 'serving' && isDegraded(view);
  return { tone: degraded ? 'warning' : unitTone(state), text: t().values[state.name] };
}

export function applicationHealth(id: string): Health {
  const resource = live.applications[id];
  const rollout = resource && rolloutOf(resource).state;
  const instances = live.instances.filter(({ application }) => application === id);
  const ready = instances.filter(({ state }) => state === 'ready').length;
  const failed = rollout === 'failed';
  const isSingletonDown = resource && singletonOf(resource)?.ready === false;
  return {
    tone: ready === 0 || isSingletonDown ? 'critical' : failed || ready < instances.length ? 'warning' : 'ok',
    text: t().instances.ready(ready, instances.length) + (failed ? ` · ${t().rollout.states.failed}` : ''),
  };
}

function serviceHealth(service: Service): Health {
  const isNew = live.hasResources && !live.applications[idOf(service.metadata)]?.status.members?.is_initialized;
  const state = serviceState(service, isNew);
  return { tone: SERVICE_TONES[state], text: t().catalog.states[state] };
}

function waiverHealth({ spec }: Waiver): Health {
  return Date.parse(spec.expires_at) > live.now ? { tone: 'ok', text: t().standards.inForce } : { tone: 'warning', text: t().standards.expired };
}

/** What the agents report about an application or a unit. */
export function observedHealth({ kind, metadata }: Resource): Health | undefined {
  if (!live.status) return undefined;
  if (kind === 'Application') return applicationHealth(idOf(metadata));

  const view = kind === 'Unit' ? live.status.units[idOf(metadata)] : undefined;
  return view && unitHealth(view);
}

/** Why no snapshot or backup of a machine or volume can be taken now. */
export const copyObstacle = (status: ProvisionStatus) => (isHostLost(status) ? t().cloud.hostLost : !status.provisioned && t().diskBackups.notCreated);

/** A pending deletion, the observed health, the provisioning state, or else the `Ready` condition. */
export function healthOf({ resource, health }: { resource: Resource | undefined; health?: Health | undefined }): Health | undefined {
  const provision = resolvePointer(resource, '/status/state') as keyof typeof PROVISION_TONES;
  if (resource?.metadata.deleted_at && provision !== 'deleted') return { tone: 'warning', text: t().resources.terminating };
  if (health) return health;
  if (resource?.kind === 'Service') return serviceHealth(resource as Service);
  if (resource?.kind === 'Waiver') return waiverHealth(resource as Waiver);
  const conditions = resolvePointer(resource, '/status/conditions') as Condition[] | undefined;
  const ready = conditions?.find(({ type }) => type === 'Ready')?.status;
  if (Object.hasOwn(PROVISION_TONES, provision)) {
    // A machine can be running while a change to it is still pending or has failed.
    const lagging = PROVISION_TONES[provision] === 'ok' && ready !== 'True';
    const text = t().values[provision] + (lagging ? ` · ${t().instances.states.unready}` : '');
    return { tone: lagging ? 'warning' : PROVISION_TONES[provision], text };
  }
  const state = ready && ({ True: 'ready', False: 'unready', Unknown: 'unknown' } as const)[ready];
  return state && { tone: INSTANCE_TONES[state], text: t().instances.states[state] };
}
