/** Tests when the overview offers a drill, and that it never shows an unverified drill as a success. */
import { expect, test } from 'vitest';
import type { Application, Operation, OperationState, Report } from '../src/api/generated';
import { type DrillConditions, countsPayments, drillObstacle, drillResult, drillStages, isInNetwork, poweredOffBy } from '../src/model/drill';
import { DATA_CENTERS, testResource, testStatus, testUnit } from './fixtures';

function drill(state: OperationState, ...names: string[]): Operation {
  const events = names.map((name) => ({ name, at: '2026-12-18T16:00:00Z', epoch: 0, reason: '' }));
  return testResource<Operation>('Operation', 'drill-1', { type: 'drill', params: { kind: 'datacenters', object: 'chengdu-1' } }, { state, events });
}

const application = (hooks: object) => ({ spec: { hooks } }) as Application;
const healthy = testStatus(testUnit('unit-1', 'chengdu-1'));
const datacenters = Object.values(DATA_CENTERS);
const ready: DrillConditions = {
  status: healthy,
  datacenters,
  applications: [application({ workload: ['load'], checker: ['check'] })],
  operations: [drill('failed')],
  isProduction: false,
};

test.each<[string | null, Partial<DrillConditions>]>([
  [null, {}],
  ['unknown', { isProduction: undefined }],
  ['production', { isProduction: true }],
  ['installed', { datacenters: datacenters.map((dc) => ({ ...dc, spec: { ...dc.spec, network: '10.1.0.0/16' } })) }],
  ['oneDataCenter', { datacenters: datacenters.slice(0, 1) }],
  ['noWorkload', { applications: [application({ workload: ['load'] })] }],
  ['running', { operations: [drill('pending')] }],
  ['drained', { status: { ...healthy, drained: { 'chengdu-2': { requested_by: 'li', at: healthy.at } } } }],
  ['unhealthy', { status: testStatus(testUnit('unit-1', 'chengdu-1', { rpo: { durability: { fully_replicated: 'False', reason: '' } } })) }],
  ['unhealthy', { status: testStatus(testUnit('unit-1', 'chengdu-1', { rpo: { automatic: false } })) }],
  ['unhealthy', { status: { ...healthy, agents: { ...healthy.agents, 'guiyang-1': { reporting: false, instances: {} } } } }],
])('names the obstacle %s', (expected, change) => {
  expect(drillObstacle({ ...ready, ...change })).toBe(expected);
});

test.each<[string, boolean, string[], boolean]>([
  ['the bank of a demonstration', true, ['bank'], true],
  ['a bank without the demonstration', false, ['bank'], false],
  ['another application', true, ['shop'], false],
  ['the bank and another application', true, ['bank', 'shop'], false],
])('decides whether a drill counts payments for %s', (_, demonstration, ids, expected) => {
  const withWorkload = Object.fromEntries(ids.map((id) => [id, application({ workload: ['load'] })]));
  expect(countsPayments({ ...healthy, demonstration }, { ...withWorkload, mobile: application({}) })).toBe(expected);
});

test.each([
  ['127.0.11.1', '127.0.11.0/24', true],
  ['127.0.1.1', '127.0.11.0/24', false],
  ['200.1.255.9', '200.1.0.0/16', true],
  ['localhost', '127.0.0.0/8', false],
  ['127.0.11.1', '', false],
])('finds %s in %s: %s', (host, network, expected) => {
  expect(isInNetwork(host, network)).toBe(expected);
});

test.each<[OperationState, string[], string]>([
  ['pending', [], 'current upcoming upcoming upcoming upcoming'],
  ['running', ['loading', 'injected'], 'done done current upcoming upcoming'],
  ['running', ['loading', 'injected', 'healthy'], 'done done missed done current'],
  ['failed', ['loading', 'injected', 'failed'], 'done done missed missed missed'],
  ['succeeded', ['loading', 'injected', 'served', 'healthy', 'done'], 'done done done done done'],
])('derives the stages of a %s drill from %s', (state, events, expected) => {
  expect(drillStages(drill(state, ...events)).map((stage) => stage.state)).toEqual(expected.split(' '));
});

test('knows when the data center is off', () => {
  expect(poweredOffBy(drill('running', 'loading', 'injected', 'served'))).toBe('chengdu-1');
  for (const other of [drill('running', 'loading'), drill('running', 'injected', 'healing'), drill('failed', 'injected')]) {
    expect(poweredOffBy(other)).toBeUndefined();
  }
});

const verification = { acknowledged: 412, rejected: 3, unknown: 0, violations: 0 };
const report = {
  outcome: 'succeeded',
  verification,
  measurements: [
    { name: 'unit-2: longest write gap', value: 300, unit: 'ms', limit: 5_000 },
    { name: 'unit-1: longest write gap', value: 6_200, unit: 'ms', limit: 5_000 },
    { name: 'time until all replicas rejoined', value: 9_000, unit: 'ms' },
  ],
  units: [{ requests: { held: 31, failed: 2, gateways: 2 } }, { requests: { held: 4, failed: 0, gateways: 2 } }, {}],
} as Report;

test('reads the measurements of a report', () => {
  const outage = { ms: 6_200, exceededLimitMs: 5_000 };
  expect(drillResult(drill('succeeded'), report)).toEqual({ isClean: true, acknowledged: 412, lost: 0, outage, held: 35, failed: 2 });
});

test.each<[string, OperationState, Partial<Report>, number | null]>([
  ['a violation', 'succeeded', { verification: { ...verification, violations: 1 } }, null],
  ['a listed loss', 'succeeded', { verification: { ...verification, lost: 2 } }, 2],
  ['no check', 'succeeded', { verification: null }, null],
  ['a failed report', 'succeeded', { outcome: 'failed' }, 0],
  ['a cancellation', 'cancelled', {}, 0],
])('is not clean after %s', (_, state, change, lost) => {
  expect(drillResult(drill(state), { ...report, ...change })).toMatchObject({ isClean: false, lost });
});
