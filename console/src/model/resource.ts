/** Reads, formats and compares resource documents of any kind. */
import type { ObjectMeta } from '../api/generated';

export interface Resource {
  apiVersion: string;
  kind: string;
  metadata: ObjectMeta;
  spec: unknown;
  status: unknown;
}

/** A document that is being edited and may be incomplete. */
export interface ResourceDraft {
  apiVersion?: string;
  kind?: string;
  metadata?: Partial<ObjectMeta>;
  spec?: unknown;
}

export const isObject = (value: unknown): value is Record<string, unknown> => typeof value === 'object' && !!value && !Array.isArray(value);

/** Omits the status and the metadata that the server sets. */
export function toDraft({ apiVersion, kind, metadata: { name, scope, labels, owners, finalizers }, spec }: Resource): ResourceDraft {
  return {
    apiVersion,
    kind,
    metadata: { name, ...(scope && { scope }), ...(labels && { labels }), ...(owners && { owners }), ...(finalizers && { finalizers }) },
    spec,
  };
}

/** Evaluates a JSON pointer (RFC 6901). */
export function resolvePointer(root: unknown, pointer: string): unknown {
  const keys = pointer
    .split('/')
    .slice(1)
    .map((key) => key.replaceAll('~1', '/').replaceAll('~0', '~'));
  return keys.reduce((value, key) => (value as Record<string, unknown> | undefined)?.[key], root);
}

/** Formats a JSON value on one line. */
export function formatValue(value: unknown): string {
  if (Array.isArray(value)) return value.map(formatValue).join(', ');
  if (!isObject(value)) return String(value ?? '');
  return Object.entries(value)
    .map(([key, item]) => `${key}=${formatValue(item)}`)
    .join(', ');
}

/** The fields that differ between two documents. Arrays are compared as a whole. */
export function changedFields(before: unknown, after: unknown, path = ''): { path: string; before: unknown; after: unknown }[] {
  if (!isObject(before) || !isObject(after)) return JSON.stringify(before) === JSON.stringify(after) ? [] : [{ path, before, after }];
  return Object.keys({ ...before, ...after }).flatMap((key) => changedFields(before[key], after[key], path ? `${path}.${key}` : key));
}

/** The kinds whose resource with the same id is part of a resource, as its users see it. */
export const partsOf = (plural: string) => (plural === 'applications' ? [plural, 'configs', 'secrets'] : [plural]);
