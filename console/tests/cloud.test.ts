/** Tests tenancy, amounts, capacity and the flow matrix. */
import { expect, test } from 'vitest';
import type { CostReport, Environment, FlowRule, Pool } from '../src/api/generated';
import { asInvoiced, compareAmounts, daysOfMonth, formatAmount, sharedApplication } from '../src/model/billing';
import { activeRules, capacityBySite, rulesBetween } from '../src/model/cloud';
import { resultPath } from '../src/model/routes';
import { administeredTenants, idOf, isTenantUser, isWithin, labelOf, messageWithNames, outermost, withNames } from '../src/model/scope';

test('a common prefix is not containment', () => {
  expect(['emei', 'emei/loans', 'emeishan'].map((name) => isWithin(name, 'emei'))).toEqual([true, true, false]);
  expect(outermost(['emei', 'emei/loans/dev', 'emeishan/web', 'emeishan/web/dev'])).toEqual(['emei', 'emeishan/web']);
});

test('a tenant’s user has a tenant role and no staff role', () => {
  expect(isTenantUser(['member', 'tenant-admin@emei'])).toBe(true);
  expect(isTenantUser(['member'])).toBe(true);
  for (const grants of [[], ['operator@dc:chengdu-1'], ['member@emei', 'auditor']]) expect(isTenantUser(grants)).toBe(false);
});

test('only a role in a whole tenant manages its members', () => {
  expect(isTenantUser(['operator@emei/loans'])).toBe(true);
  expect(administeredTenants(['tenant-admin@emei', 'tenant-admin@yibin/web', 'member@leshan', 'administrator'])).toEqual(['emei']);
});

test('links use ids, and labels use names', () => {
  const metadata = { name: 'web', scope: 'emei/loans/dev', id: 'web--abcdefgh2345' };
  expect(resultPath('machines', { kind: 'Machine', metadata })).toBe('/machines/web--abcdefgh2345');
  expect(withNames(`${idOf(metadata)}-0 --dry-run`)).toBe('web-0 --dry-run');
  expect([metadata, { name: 'bank', scope: 'union/core/production' }].map(labelOf)).toEqual(['emei/loans/dev/web', 'bank']);
});

test('a message shows names, and keeps the ids that the user may copy', () => {
  const id = 'web--abcdefgh2345';
  expect(messageWithNames(`failover of ${id} from a; units/${id}：失败`)).toBe('failover of web from a; units/web：失败');
  for (const text of [`run \`dujiang db reindex ${id}\``, `see /var/lib/units/${id}`, `failover-${id}-2`, 'use --asynchronous']) {
    expect(messageWithNames(text)).toBe(text);
  }
});

test('rounds and compares amounts exactly', () => {
  const amounts = ['0', '1.005', '999.995', '-0.004', '-0.5', '9007199254740993.01'];
  expect(amounts.map((amount) => formatAmount(amount))).toEqual(['0.00', '1.01', '1,000.00', '0.00', '-0.50', '9,007,199,254,740,993.01']);
  expect(formatAmount('0.0007', 4)).toBe('0.0007');
  expect(['5000.000000000000001', '5000', '-6000'].map((amount) => compareAmounts(amount, '5000.00'))).toEqual([1, 0, -1]);
});

test('lists the days of a month in UTC+8', () => {
  const days = daysOfMonth('2028-01-31T16:00:00Z');
  expect([days[0], days.at(-1)]).toEqual(['2028-02-01', '2028-02-29']);
});

test('capacity is unknown if one pool of a site is unreachable', () => {
  const pool = (zone: string, status: string) =>
    ({
      spec: { zone, data_center: 'a' },
      status: { allocated: { cpu: 1 }, capacity: { cpu: 8 }, conditions: [{ type: 'Ready', status }] },
    }) as Pool;
  const sites = capacityBySite([pool('internal', 'True'), pool('dmz', 'True'), pool('dmz', 'True'), pool('internal', 'Unknown')]);
  expect(sites.map(({ zone, usage }) => [zone, usage[0]?.allocated, usage[0]?.capacity])).toEqual([
    ['dmz', 2, 16],
    ['internal', 2, null],
  ]);
});

test('a flow rule applies in one direction, and only to its original source', () => {
  const spec = { from: 'a/p/web/nginx-1', to: 'postgres' };
  const rules = [{ metadata: { scope: 'a/p/db' }, spec, status: { from_zone: 'dmz', to_zone: 'internal', from_uid: '1' } } as FlowRule];
  expect(rulesBetween(rules, 'environments', 'a/p/web', 'a/p/db')).toEqual(rules);
  expect(rulesBetween(rules, 'zones', 'dmz', 'internal')).toEqual(rules);
  expect(rulesBetween(rules, 'zones', 'internal', 'dmz')).toEqual([]);
  const source = (metadata: object) => [{ metadata: { scope: 'a/p', name: 'web', uid: '1', ...metadata } } as Environment];
  expect(activeRules(rules, source({}), true)).toEqual(rules);
  for (const environments of [[], source({ uid: '2' }), source({ deleted_at: '2026-01-01T00:00:00Z' })]) {
    expect(activeRules(rules, environments, true)).toEqual([]);
  }
  expect(activeRules(rules, [], false)).toEqual(rules);
});

test('a write that needs approval leads to its operation', () => {
  expect(resultPath('machines', { kind: 'Machine', metadata: { name: 'a' } })).toBe('/machines/a');
  expect(resultPath('machines', { kind: 'Operation', metadata: { name: 'b' } })).toBe('/operations/b');
});

test('tells a share of an application from an environment', () => {
  expect(sharedApplication('applications/bank')).toBe('bank');
  // A tenant may be called `applications`.
  for (const environment of ['emei/loans/dev', 'applications/loans/dev']) expect(sharedApplication(environment)).toBeUndefined();
});

test('a report’s totals are the sums of its rounded lines', () => {
  const lines = [['cpu', '1000.01'], ['cpu', '0.01'], ['memory', '0.01']].map(([meter, amount]) => ({ meter, amount }));
  const { total, meters } = asInvoiced({ total: '1000.015', lines } as CostReport);
  expect([total, meters['cpu'], meters['storage']]).toEqual(['1000.03', '1000.02', '0.00']);
});
