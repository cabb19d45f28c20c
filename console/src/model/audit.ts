/** Reads what an audit entry did from the stored records in its `before` and `after`. */
import type { Entry, FieldChange, Operation } from '../api/generated';
import { requestSummary } from './operation';
import { changedFields, isObject } from './resource';

export interface AuditedOperation {
  name: string;
  /** The event that the request added, such as `approved`. */
  event: string | undefined;
  /** The server's untranslated messages for the request as a whole, and for that event. */
  summary: string | undefined;
  reason: string | undefined;
}

const OPERATIONS = 'operations/';

/** An entry holds only the top-level fields of a record that have changed, and only the size of a large record. */
const recordsOf = (side: unknown) => (isObject(side) ? (side as Record<string, Partial<Operation> | undefined>) : {});

/** The operation that an entry requested, approved or controlled. */
export function operationOf({ before, after }: Entry): AuditedOperation | undefined {
  const [key, record] = Object.entries(recordsOf(after)).find(([key]) => key.startsWith(OPERATIONS)) ?? [];
  if (!key) return undefined;

  const events = record?.status?.events ?? [];
  const earlier = recordsOf(before)[key]?.status?.events?.length ?? 0;
  return {
    name: key.slice(OPERATIONS.length),
    event: events[earlier]?.name,
    summary: record && requestSummary(record),
    reason: earlier > 0 ? events[earlier]?.reason : undefined,
  };
}

/** The fields that the entry changed, or that its operation is to change. Fields that the platform maintains are left out. */
export function changesOf({ before, after }: Entry): [string, FieldChange][] {
  const [old, current] = [recordsOf(before), recordsOf(after)];
  const changes = Object.keys({ ...old, ...current }).flatMap((key): [string, FieldChange][] => {
    if (key.startsWith(OPERATIONS)) return Object.entries(current[key]?.status?.approval?.changes ?? {});

    const [from, to] = [old[key], current[key]].map((record) => ({ spec: record?.spec ?? {}, metadata: { labels: record?.metadata?.labels ?? {} } }));
    return changedFields(from, to).map(({ path, before, after }) => [path, { old: before, new: after }]);
  });

  // An approval stores the operation and its resource together, and both have the change.
  return [...new Map(changes)];
}
