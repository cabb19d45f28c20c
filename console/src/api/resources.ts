/** Requests to the generic resource and operation endpoints. */
import { type Resource, type ResourceDraft, changedFields, toDraft } from '../model/resource';
import { queryString } from '../model/routes';
import { idOf } from '../model/scope';
import type { Dependents, Operation, OperationResponse } from './generated';
import { ApiError, apiPath, dryRun, get, precondition, send } from './http';

interface Page {
  items: Resource[];
  next?: string;
}

async function allPages(path: string, parameters: Record<string, string>, after = ''): Promise<Resource[]> {
  const page = await get<Page>(path + queryString({ ...parameters, after }));
  return page.next ? [...page.items, ...(await allPages(path, parameters, page.next))] : page.items;
}

/** The resources of a kind within a scope, or all that the user may read. */
export const listResources = (plural: string, scope = '') => allPages(apiPath(plural), { scope });

/** Like `listResources`, for several kinds in one request. */
export const listAcrossKinds = async (plurals: string[], scope = '') =>
  plurals.length > 0 ? allPages('/v1/search', { kinds: plurals.join(), scope }) : [];

/** The first page of the resources whose name, display name or address matches. */
export const searchResources = (plurals: string[], query: string) =>
  get<Page>(`/v1/search${queryString({ kinds: plurals.join(), query, limit: '100' })}`);

/** The kinds whose finished resources move to the archive. */
export const ARCHIVED_KINDS = ['operations', 'invoices', 'adjustments'];

/** The finished resources of a month or a day, including archived ones. */
export async function listPeriod<T = Resource>(plural: string, period: string, scope: string): Promise<T[]> {
  return (await get<{ items: T[] }>(apiPath(plural) + queryString({ period, scope }))).items;
}

function putRequest(plural: string, draft: ResourceDraft, original: Resource | undefined) {
  const { name, scope = '' } = (original ?? draft).metadata ?? {};
  if (!name) throw new ApiError({ code: 'console.name_required', title: '', status: 0 });
  // The server keeps omitted metadata, but the user has removed it.
  const body = { ...draft, metadata: { owners: [], finalizers: [], ...draft.metadata, labels: draft.metadata?.labels ?? {} } };
  return ['PUT', apiPath(plural, name) + queryString({ scope }), body, precondition(original?.metadata.revision)] as const;
}

/** Updates `original` unless it has changed, or creates a resource if there is no original. Returns an operation if approval is required. */
export const putResource = (plural: string, draft: ResourceDraft, original: Resource | undefined) => send<Resource>(...putRequest(plural, draft, original));

/** Returns the stored resource if only its status has changed, which also raises the revision. Otherwise returns `original`, whose revision then conflicts. */
async function withCurrentStatus(plural: string, original: Resource) {
  const current = await get<Resource>(apiPath(plural, idOf(original.metadata)));
  const isUnchanged = current.metadata.uid === original.metadata.uid && changedFields(toDraft(original), toDraft(current)).length === 0;
  return isUnchanged ? current : original;
}

/** Like `putResource`, but a change of the status alone is no conflict. */
export async function updateResource(plural: string, draft: ResourceDraft, original: Resource) {
  return putResource(plural, draft, await withCurrentStatus(plural, original));
}

/** The dry run of a creation or an update. Returns the server's warnings. */
export async function validateResource(plural: string, draft: ResourceDraft, original: Resource | undefined) {
  return dryRun(...putRequest(plural, draft, original && (await withCurrentStatus(plural, original))));
}

/** Returns nothing if deleted, an operation if approval is required, or the resource if it has finalizers. */
export async function deleteResource(plural: string, original: Resource, isDryRun: boolean, cascade: boolean) {
  const { metadata } = await withCurrentStatus(plural, original);
  const path = `${apiPath(plural, idOf(metadata))}?dry_run=${isDryRun}&cascade=${cascade}`;
  return send<Resource | undefined>('DELETE', path, undefined, precondition(metadata.revision));
}

export const getDependents = (plural: string, { metadata }: Resource) => get<Dependents>(apiPath(plural, idOf(metadata), 'dependents'));

/** Starts operations for one dialog. Resubmitting the same parameters reuses the idempotency key. */
export class OperationStarter {
  private readonly keys = new Map<string, string>();

  start(type: string, params: unknown): Promise<Operation> {
    const body = JSON.stringify([type, params]);
    const key = this.keys.get(body) ?? crypto.getRandomValues(new Uint32Array(4)).join('-');
    this.keys.set(body, key);
    return send('POST', '/v1/operations', { type, params }, { 'idempotency-key': key });
  }

  validate(type: string, params: unknown): Promise<string[]> {
    return dryRun('POST', '/v1/operations', { type, params });
  }
}

/** Application teams control a pipeline's operations through the pipeline, and cancel a recovery drill through its application. */
export function controlOperation({ metadata, spec }: Operation, verb: 'approve' | 'pause' | 'resume' | 'cancel') {
  if (spec.type === 'recovery-drill' && verb === 'cancel') {
    return send<OperationResponse>('POST', apiPath('applications', spec.target?.name ?? '', 'operations', metadata.name, verb));
  }

  const pipeline = spec.target?.kind === 'pipelines' && verb !== 'approve' && spec.target.name;
  return pipeline
    ? send<OperationResponse>('POST', apiPath('pipelines', pipeline, 'operations', metadata.name), { verb })
    : send<OperationResponse>('POST', apiPath('operations', metadata.name, verb));
}

/** Rejects a request that awaits approval, or withdraws the user's own request. */
export const rejectOperation = ({ metadata }: Operation, reason = '') => send('POST', apiPath('operations', metadata.name, 'reject'), { reason });
