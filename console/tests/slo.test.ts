/** Tests SLO evaluation. */
import { expect, test } from 'vitest';
import { formatPercent } from '../src/model/format';
import type { Labels, Vector } from '../src/model/prometheus';
import { evaluateSlos } from '../src/model/slo';

const vector = (...all: [Labels, string][]): Vector => ({ result: all.map(([metric, value]) => ({ metric, value: [0, value] })) });

test('computes the remaining error budget', () => {
  const labels = (unit: string, objective: string): Labels => ({ unit, objective });
  const targets = vector(
    [{ ...labels('u', 'latency'), le: '0.25' }, '0.99'],
    [labels('v', 'availability'), '0.999'],
    [labels('u', 'availability'), '0.999'],
  );
  const slos = evaluateSlos(
    targets,
    vector([labels('u', 'latency'), '0.015'], [labels('u', 'availability'), '0.00025'], [labels('v', 'availability'), 'NaN']),
    vector([{ ...labels('u', 'availability'), host: 'a1' }, '0.25']),
  );
  expect(slos.map(({ unit, objective, threshold }) => [unit, objective, threshold])).toEqual([
    ['u', 'availability', null],
    ['u', 'latency', 0.25],
    ['v', 'availability', null],
  ]);
  expect(slos[0]?.budget).toBeCloseTo(0.75);
  expect(slos.map(({ worstGateways }) => worstGateways)).toEqual([[{ host: 'a1', actual: 0.75, isVerified: true }], [], []]);
  expect(slos[1]?.budget).toBeCloseTo(-0.5);
  expect([slos[2]?.actual, slos[2]?.budget]).toEqual([null, null]);
});

test('formats high percentages precisely', () => {
  expect([1, 0.5, 0.999, 0.99995].map(formatPercent)).toEqual(['100%', '50%', '99.9%', '99.995%']);
});
