/** Tests the reading of audit entries. */
import { expect, test } from 'vitest';
import type { Entry } from '../src/api/generated';
import { changesOf, operationOf } from '../src/model/audit';

const entry = (before: unknown, after: unknown) => ({ before, after }) as Entry;
const requested = { name: 'requested', reason: 'requested by zhao@emei: roll shop-2 out to prod' };

test('tells a cancellation from the request, although both have one action', () => {
  const status = (...events: object[]) => ({ 'operations/rollout-1': { status: { events } } });
  const cancelling = { name: 'cancelling', reason: 'cancelled by li' };

  expect(operationOf(entry({}, status(requested)))).toEqual({ name: 'rollout-1', event: 'requested', summary: 'roll shop-2 out to prod', reason: undefined });
  expect(operationOf(entry(status(requested), status(requested, cancelling)))).toMatchObject({ event: 'cancelling', reason: 'cancelled by li' });
});

test('lists the changed fields of a resource, without its status', () => {
  const before = { 'applications/shop': { spec: { instances: 1, env: { A: '1' } }, status: { ready: 1 } } };
  const after = { 'applications/shop': { spec: { instances: 2, env: { A: '1' } }, status: { ready: 0 } }, concerns: ['applications/shop'] };
  expect(changesOf(entry(before, after))).toEqual([['spec.instances', { old: 1, new: 2 }]]);
});

test('reads entries that have no record, or only the size of a record', () => {
  const large = entry(null, { 'operations/apply-1': { bytes: 20_000, digest: 'x' } });
  expect(operationOf(large)).toMatchObject({ name: 'apply-1', event: undefined });
  expect([changesOf(large), changesOf(entry(null, null)), operationOf(entry(null, 'text'))]).toEqual([[], [], undefined]);
});
