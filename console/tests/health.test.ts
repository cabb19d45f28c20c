/** Tests the derived state of instances, databases and data centers. */
import { expect, test } from 'vitest';
import type { Application, ApplicationStatus, InstanceReport } from '../src/api/generated';
import { applicationNames, changedKeys, faultsOf, listInstances, rolloutOf } from '../src/model/application';
import { databaseAddress, databaseProblem, databaseTone, listDatabases } from '../src/model/database';
import { dataCenterState, routingPropagation } from '../src/model/datacenter';
import { testResource, testStatus, testUnit } from './fixtures';

const ready: InstanceReport = { address: '127.0.11.10:9000', ready: true, pid: 7, starts: 1, note: '', revision: 1 };

const application = (name: string, count: number, status: Partial<ApplicationStatus> = {}): Application =>
  testResource<Application>(
    'Application',
    name,
    { command: name, args: [], data_centers: ['chengdu-1', 'chengdu-2'], instances: count, routes: [] },
    { bindings: {}, binding_errors: {}, members: null, member_backups: null, canary: null, observed_generation: 1, last_revision: 1, flows: { callers: [], database_clients: [], database_proxies: {}, egress: [] }, retired_revision: 0, first_instance: null, held_revision: null, target_revision: null, singleton: null, scheduled_at: {}, placement: {}, placement_error: null, revisions: [], data_centers: {}, endpoints: [], conditions: [], ...status },
  );

test('lists desired and running instances', () => {
  const status = testStatus(testUnit('unit-1', 'chengdu-1'));
  status.agents['chengdu-1']!.instances = { gateway: ready, 'bank-0': ready, 'bank-1': { ...ready, ready: false } };
  status.agents['guiyang-1']!.instances = { 'old-bank-0': ready };
  status.agents['chengdu-2']!.reporting = false;
  const instances = listInstances(status, { bank: application('bank', 2) });
  expect(instances.map(({ application, dc, name, state }) => [application, dc, name, state])).toEqual([
    ['bank', 'chengdu-1', 'bank-0', 'ready'],
    ['bank', 'chengdu-1', 'bank-1', 'unready'],
    ['bank', 'chengdu-2', 'bank-0', 'unknown'],
    ['bank', 'chengdu-2', 'bank-1', 'unknown'],
    ['old-bank', 'guiyang-1', 'old-bank-0', 'ready'],
  ]);
  // Without access to resources, the names come from the status.
  expect(applicationNames(status, {})).toEqual(['bank', 'old-bank']);
});

test('numbers instances by the serving set, on any host', () => {
  const status = testStatus();
  status.agents['chengdu-1']!.instances = { 'gateway@a': ready, 'shop-32@a': ready, 'shop-0@a': { ...ready, ready: false } };
  const serving = { revision: 2, first: 32 };
  const data_centers = { 'chengdu-1': { serving, idle: { revision: 3, first: 0 } }, 'chengdu-2': { serving } };
  const instances = listInstances(status, { shop: application('shop', 1, { data_centers }) });
  expect(instances.map(({ name, state, idle }) => [name, state, idle])).toEqual([
    ['shop-32@a', 'ready', false],
    ['shop-0@a', 'unready', true],
    ['shop-32', 'absent', false],
  ]);
});

test('separates the cause of a failed rollout from its log lines, and ignores an outdated condition', () => {
  const conditions = [{ type: 'Updated', status: 'False' as const, reason: 'shop-32 exited\none\ntwo', since: '' }];
  expect(rolloutOf(application('shop', 1, { conditions }))).toMatchObject({ state: 'failed', cause: 'shop-32 exited', logs: 'one\ntwo' });
  expect(rolloutOf(application('shop', 1, { conditions, observed_generation: 0 }))).toMatchObject({ state: 'progressing', cause: '' });
});

test('tells the faults of instances from the rollout', () => {
  const condition = (type: string) => ({ type, status: 'False' as const, reason: 'why', since: '' });
  const faults = faultsOf(application('shop', 1, { conditions: ['Updated', 'Stable', 'Writable'].map(condition) }));
  expect(faults.map(({ type }) => type)).toEqual(['Stable', 'Writable']);
});

test('lists the keys that a configuration version changed', () => {
  const version = (version: number, values: Record<string, string>) => ({ version, values, by: '', at: '' });
  const history = [version(2, { a: '1', b: '2', d: '' }), version(1, { a: '1', b: '1', c: '1' })];
  expect([2, 1].map((number) => changedKeys(history, number)?.join(''))).toEqual(['bcd', 'abc']);
  expect(changedKeys(history.slice(0, 1), 2)).toBeNull();
});

test('shows why a running primary cannot commit', () => {
  const fault = { part: 'disk', remedy: 'move', message: 'the disk of the primary is full' } as const;
  const view = testUnit('unit-1', 'chengdu-1', { health: { state: 'unavailable', fault } });
  expect(['chengdu-1', 'chengdu-2'].map((dc) => databaseProblem({ view, dc }))).toEqual([fault.message, undefined]);
});

test('sorts unhealthy databases first', () => {
  const status = testStatus(testUnit('unit-1', 'chengdu-1'), testUnit('unit-2', 'chengdu-2', { unreachable: ['guiyang-1'] }));
  const [first, ...others] = listDatabases(status);
  expect([first?.view.unit.metadata.name, first?.dc]).toEqual(['unit-2', 'guiyang-1']);
  expect(others.map(databaseTone)).toEqual(['ok', 'ok', 'ok', 'ok', 'ok']);
});

test('derives database addresses', () => {
  const view = testUnit('unit-1', 'chengdu-1');
  view.unit.status.placement = { 'chengdu-1': { host: 'chengdu-1a', port: 5401, region: 'chengdu' } };
  expect(databaseAddress(view, 'chengdu-1')).toBe('chengdu-1a:5401');
  expect(databaseAddress(view, 'chengdu-2')).toBeNull();
});

test('reports the worst data center state', () => {
  const status = testStatus(testUnit('unit-1', 'chengdu-1'));
  expect(dataCenterState(status, 'chengdu-1')).toBe('serving');
  status.drained = { 'chengdu-1': { requested_by: 'li', at: status.at } };
  expect(dataCenterState(status, 'chengdu-1')).toBe('drained');
  status.gateways['chengdu-1']!.reporting = false;
  expect(dataCenterState(status, 'chengdu-1')).toBe('gatewayDown');
  status.agents['chengdu-1']!.reporting = false;
  expect(dataCenterState(status, 'chengdu-1')).toBe('unreachable');
  // Two gateways are still reporting, at revision 7.
  expect([routingPropagation(status, 7), routingPropagation(status, 8)]).toEqual([
    { gateways: 2, updated: 2 },
    { gateways: 2, updated: 0 },
  ]);
});
