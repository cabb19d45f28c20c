/** Tests the progress of a standby rebuild. */
import { expect, test } from 'vitest';
import type { UnitView } from '../src/api/generated';
import { rebuildProgress } from '../src/model/database';

test.each([
  [1, 'earlier', null, true, 'copying'],
  [2, 'earlier', null, true, 'cancelled'],
  [1, 'now', 'disk full', true, 'failed'],
  [1, 'now', null, false, 'catchingUp'],
  [1, 'now', null, true, 'succeeded'],
])('rebuild progress: epoch %i, outcome of %s, error %s, streaming %s', (epoch, requested_at, error, streaming, expected) => {
  const report = { state: { name: 'following', streaming }, health: { last_request: { requested_at, error } } };
  const view = { unit: { status: { epoch, claims: [] } }, replicas: { b: { reporting: true, report } } } as unknown as UnitView;
  expect(rebuildProgress(view, { dc: 'b', epoch: 1, requested_at: 'now' })).toBe(expected);
});
