/** Tests request rates and flows. */
import { expect, test } from 'vitest';
import type { Status } from '../src/api/generated';
import { requestFlows } from '../src/model/flow';
import { Traffic, rateOf } from '../src/model/traffic';
import { AT, testStatus, testUnit } from './fixtures';

test('computes rates across counter resets', () => {
  const samples = [
    { at: 0, total: 1_000, failed: 5 },
    { at: 1_000, total: 1_100, failed: 5 },
    { at: 2_000, total: 40, failed: 2 },
  ];
  expect(rateOf(samples)).toEqual({ total: 70, failed: 1 });
  expect(rateOf(samples.slice(0, 1))).toBeNull();
  expect(rateOf([])).toBeNull();
});

/** The status after `seconds` at 100 requests per second and gateway. */
function after(seconds: number, unreachable?: string): Status {
  const status = testStatus(testUnit('unit-1', 'chengdu-1'));
  status.at = new Date(AT + seconds * 1_000).toISOString();
  for (const [dc, gateway] of Object.entries(status.gateways)) {
    gateway.reporting = dc !== unreachable;
    gateway.report = { table: 7, held: {}, in_flight: {}, requests: { 'unit-1': { total: 500 + seconds * 100, failed: 0 } } };
  }
  return status;
}

test('sums reporting gateways', () => {
  let traffic = new Traffic().update(after(0));
  expect(traffic.ofUnit('unit-1')).toBeNull();
  // A repeated report is ignored.
  for (const status of [after(1), after(1), after(2)]) traffic = traffic.update(status);
  expect(traffic.ofUnit('unit-1')).toEqual({ total: 300, failed: 0 });
  expect(traffic.ofDataCenter('chengdu-1')).toEqual({ total: 100, failed: 0 });
  expect(traffic.history('chengdu-1')).toEqual([null, 100, 100, 100]);
  traffic = traffic.update(after(3, 'guiyang-1'));
  expect(traffic.ofDataCenter('guiyang-1')).toBeNull();
  expect(traffic.ofUnit('unit-1')).toEqual({ total: 200, failed: 0 });
});

test('derives flows to the primary', () => {
  const traffic = [0, 1, 2].reduce((before, second) => before.update(after(second)), new Traffic());
  const flow = (from: string) => ({ from, to: 'chengdu-1', rate: 100 });
  expect(requestFlows(after(2), traffic, ['unit-1'])).toEqual([flow('chengdu-1'), flow('chengdu-2'), flow('guiyang-1')]);
  expect(requestFlows(after(2), traffic, ['unit-2'])).toEqual([]);
  expect(requestFlows(after(2), new Traffic(), ['unit-1'])).toEqual([]);
});
