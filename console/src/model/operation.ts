/** Timing, state and history of operations. */
import type { Application, EvidenceSummary, Operation } from '../api/generated';
import { pipelineOf } from './application';
import { idOf } from './scope';
import type { Tone } from './unit';

/** The unit that the operation targets, if any. */
export const targetUnit = ({ spec }: Operation) => (spec.target?.kind === 'units' ? spec.target.name : null);

/** Whether the operation targets the resource, rolls a release out to it or, for a data center, moves a unit to or from it. */
export function affects({ spec, status }: Operation, plural: string, name: string): boolean {
  if (spec.target?.kind === plural && spec.target.name === name) return true;
  if (plural === 'applications') return status.destination?.application === name;
  return plural === 'datacenters' && [spec.target?.dc, spec.params['from']].includes(name);
}

/** Whether the operation targets an application, or the pipeline that delivers it. A rollout to another stage does not count. */
export function affectsApplication(operation: Operation, application: Application | undefined): boolean {
  if (!application) return false;

  const { metadata, spec } = application;
  const pipeline = !operation.status.destination && spec.release && pipelineOf(spec.release.name, metadata.scope ?? '');
  return affects(operation, 'applications', idOf(metadata)) || (!!pipeline && affects(operation, 'pipelines', pipeline.id));
}

export const isFinished = ({ status }: Operation) => ['succeeded', 'failed', 'rejected', 'cancelled'].includes(status.state);

export const isRestarting = (operations: Operation[], application: string) =>
  operations.some((operation) => operation.spec.type === 'restart' && affects(operation, 'applications', application) && !isFinished(operation));

/** The state, refined by a rollback or pause in progress. */
export function displayState(operation: Operation) {
  const { state, abort, paused } = operation.status;
  return isFinished(operation) ? state : abort ? 'rollingBack' : paused ? 'paused' : state;
}

export const stateTone = (state: string): Tone => (state === 'succeeded' ? 'ok' : state === 'failed' ? 'critical' : 'warning');

/** The controls that the workflow engine accepts in the operation's current state. */
export function availableControls(operation: Operation): ('pause' | 'resume' | 'cancel')[] {
  const state = displayState(operation);
  if (state === 'paused') return ['resume', 'cancel'];
  return (state === 'pending' || state === 'running') && !operation.status.step?.irreversible ? ['pause', 'cancel'] : [];
}

export const startTime = ({ status }: Operation) => status.events[0]?.at ?? '';

/** The server's summary of the request, which approvers review. */
export const requestSummary = ({ status }: Partial<Operation>) => status?.events?.[0]?.reason.replace(/^requested by .+?: /, '');

/** One side of a changed field. Text of several lines keeps them, and invisible characters are escaped. */
export function formatChangedValue(value: unknown): string {
  if (value === undefined || value === null) return '–';
  const text = typeof value === 'string' && value.includes('\n') ? value : JSON.stringify(value, null, 1);
  return text.replace(/(?![\n\t])[\p{Cc}\p{Cf}]/gu, (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`);
}

const SUMMARIZED_CHANGES = 3;
const SUMMARIZED_VALUE_LENGTH = 40;

/** The first changed fields of a request on one line, so that two requests for one resource can be told apart. */
export function summarizeChanges({ status }: Operation): string {
  const changes = Object.entries(status.approval?.changes ?? {});
  const brief = (value: unknown) => {
    const text = formatChangedValue(value).replace(/\s+/g, ' ');
    return text.length > SUMMARIZED_VALUE_LENGTH ? `${text.slice(0, SUMMARIZED_VALUE_LENGTH)}…` : text;
  };

  const shown = changes.slice(0, SUMMARIZED_CHANGES).map(([path, change]) => `${path}: ${brief(change.old)} → ${brief(change.new)}`);
  return [...shown, ...(changes.length > shown.length ? ['…'] : [])].join('; ');
}

/** Milliseconds from the first event to the last, or to `now` if the operation is in progress. */
export function elapsedMs(operation: Operation, now: number): number {
  const last = operation.status.events.at(-1);
  return last ? (isFinished(operation) ? Date.parse(last.at) : now) - Date.parse(startTime(operation)) : 0;
}

export const newestFirst = (operations: Operation[]) => [...operations].sort((a, b) => Date.parse(startTime(b)) - Date.parse(startTime(a)));

/** The unit operations that started during a drill. */
export function concurrentOperations(operations: Operation[], drill: Operation): Operation[] {
  return operations.filter((other) => {
    const offset = Date.parse(startTime(other)) - Date.parse(startTime(drill));
    return 'unit' in other.spec.params && offset >= 0 && offset <= elapsedMs(drill, Infinity);
  });
}

/** Translates an event name, ignoring a suffix as in `holding for chengdu-2`. */
export const eventLabel = (labels: Record<string, string>, name: string) => labels[name] ?? labels[name.split(' ')[0] ?? ''] ?? name;

/** Joins operations with evidence reports, newest first. Reports are retained longer, and some have no operation. */
export function operationHistory(operations: Operation[], reports: EvidenceSummary[]) {
  const rows = new Map<string, { id: string; operation?: Operation; evidence?: EvidenceSummary; startedAt: string }>();
  for (const evidence of reports) rows.set(evidence.id, { id: evidence.id, evidence, startedAt: evidence.started_at });
  for (const operation of operations) {
    const id = operation.metadata.name;
    rows.set(id, { ...rows.get(id), id, operation, startedAt: startTime(operation) });
  }
  return [...rows.values()].sort((a, b) => Date.parse(b.startedAt) - Date.parse(a.startedAt));
}
