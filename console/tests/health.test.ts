/** Tests the derived state of instances, databases and data centers. */
import { expect, test } from 'vitest';
import type { Application, InstanceReport } from '../src/api/generated';
import { applicationNames, listInstances } from '../src/model/application';
import { databaseAddress, databaseTone, listDatabases } from '../src/model/database';
import { dataCenterState, routingPropagation } from '../src/model/datacenter';
import { testResource, testStatus, testUnit } from './fixtures';

const ready: InstanceReport = { address: '127.0.11.10:9000', ready: true, pid: 7, starts: 1, note: '' };

const application = (name: string, count: number): Application =>
  testResource<Application>(
    'Application',
    name,
    { command: name, args: [], data_centers: ['chengdu-1', 'chengdu-2'], instances: count, port: 9000, routes: [] },
    {},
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
