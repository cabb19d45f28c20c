/** Tests the derived state of services and of their members. */
import { expect, test } from 'vitest';
import type { Condition, Service, ServiceMember } from '../src/api/generated';
import { isReplaceable, memberTone, serviceState } from '../src/model/service';
import { testResource } from './fixtures';

const THREE = ['a', 'b', 'c'];

/** A service whose conditions are true, except for `changes`. */
function service(data_centers: string[], changes: Record<string, Condition['status']>, backup_failure?: string): Service {
  const statuses = { Ready: 'True', Replicated: 'True', Configured: 'True', Updated: 'True', ...changes };
  const conditions = Object.entries(statuses).map(([type, status]) => ({ type, status, reason: '', since: '' }));
  return testResource<Service>('Service', 'orders', { class: 'mariadb', data_centers }, { conditions, backup_failure } as Service['status']);
}

test.each([
  ['ready', service(THREE, {}), false],
  ['ready', service(['a'], { Replicated: 'False' }), false],
  ['ready', service(THREE, { Updated: 'Unknown' }), false],
  ['degraded', service(THREE, { Replicated: 'False' }), false],
  ['degraded', service(['a'], { Configured: 'False' }), false],
  ['degraded', service(THREE, {}, 'the repository is full'), false],
  ['starting', service(THREE, { Ready: 'False' }), true],
  ['unready', service(THREE, { Ready: 'False', Updated: 'False' }), true],
  ['unready', service(THREE, { Ready: 'False' }), false],
  ['unknown', service(THREE, { Ready: 'Unknown' }), false],
])('a service is %s (%#)', (expected, resource, isNew) => expect(serviceState(resource, isNew)).toBe(expected));

test('only the member that lags can be replaced', () => {
  const members = THREE.map((dc): ServiceMember => ({ name: dc, dc, state: 'ready', reason: dc === 'b' ? 'copying' : '' }));

  expect(members.map(memberTone)).toEqual(['ok', 'warning', 'ok']);
  expect(THREE.filter((dc) => isReplaceable(members, dc))).toEqual(['b']);
  expect(isReplaceable(members.slice(0, 1), 'a')).toBe(false);
});
