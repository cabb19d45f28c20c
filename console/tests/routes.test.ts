/** Tests URL routing. */
import { expect, test } from 'vitest';
import { matchRoute, pathTo } from '../src/model/routes';

const match = (path: string) => matchRoute(path, ['units', 'operations']);

test('matches paths to pages', () => {
  expect(match('/')).toEqual({ name: 'overview', params: [] });
  expect(match('/units/')).toEqual({ name: 'resources', params: ['units'] });
  expect(match(pathTo('units', 'unit-1'))).toEqual({ name: 'resource', params: ['units', 'unit-1'] });
  expect(match(pathTo('operations', 'a/b %'))).toEqual({ name: 'operation', params: ['a/b %'] });
  expect(match(pathTo('databases', 'unit-1', 'chengdu-1'))).toEqual({ name: 'database', params: ['unit-1', 'chengdu-1'] });
  expect(match(pathTo('applications', 'bank', 'chengdu-1', 'bank-0'))).toEqual({
    name: 'instance',
    params: ['bank', 'chengdu-1', 'bank-0'],
  });
  for (const path of ['/nowhere', '/toString', '/audit/1', '/units/a/b', '/units//b', '/databases/unit-1', '/units/%E0%A4%A']) {
    expect(match(path).name).toBe('notFound');
  }
});
