/** Requests for the cloud's resources and cost estimates. */
import { asInvoiced } from '../model/billing';
import { type Resource, toDraft } from '../model/resource';
import { queryString } from '../model/routes';
import type {
  Api,
  CostReport,
  Environment,
  Estimate,
  Flavor,
  FlowRule,
  Image,
  Machine,
  Pool,
  ServiceClass,
  Subscription,
  Template,
  VirtualNetwork,
  Zone,
} from './generated';
import { get, getOptional } from './http';
import type { Query } from './request.svelte';
import { listResources, putResource, updateResource } from './resources';
import { session } from './session.svelte';

export const CLOUD_POLL_MS = 5_000;
const COSTS_POLL_MS = 30_000;
const COSTS_TIMEOUT_MS = 20_000;

interface Kinds {
  environments: Environment;
  machines: Machine;
  networks: VirtualNetwork;
  zones: Zone;
  flavors: Flavor;
  images: Image;
  templates: Template;
  pools: Pool;
  flowrules: FlowRule;
  apis: Api;
  subscriptions: Subscription;
  serviceclasses: ServiceClass;
}

export type Lists<Plural extends keyof Kinds> = { [P in Plural]: Kinds[P][] };

/** Lists several kinds. The server omits what the user cannot read. */
export async function listKinds<Plural extends keyof Kinds>(...plurals: Plural[]): Promise<Lists<Plural>> {
  return Object.fromEntries(await Promise.all(plurals.map(async (plural) => [plural, await listResources(plural)])));
}

/** Returns the new resource, or the operation that awaits approval. */
export const createResource = (plural: string, scope: string, name: string, spec: unknown): Promise<Resource> =>
  putResource(plural, { metadata: { name, scope }, spec }, undefined);

/** Changes some fields of a spec. Returns the resource, or the operation that awaits approval. */
export const updateSpec = (plural: string, resource: Resource, change: object): Promise<Resource> =>
  updateResource(plural, { ...toDraft(resource), spec: { ...(resource.spec as object), ...change } }, resource);

/** The price of a running machine; `null` without a price list or the permission to read costs. */
export const getEstimate = async (flavor: string) =>
  session.can('billing.read') ? getOptional<Estimate>(`/v1/billing/estimate?${new URLSearchParams({ flavor })}`) : null;

/** Polls the current month's costs of a scope until the returned function is called. */
export const pollCosts = (query: Query<CostReport>, scope: string) =>
  query.poll(COSTS_POLL_MS, () => get<CostReport>(`/v1/billing/costs${queryString({ scope })}`, COSTS_TIMEOUT_MS).then(asInvoiced));
