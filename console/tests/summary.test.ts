/** Tests the overview's headline, warnings and recent moves. */
import { describe, expect, test } from 'vitest';
import { en } from '../src/i18n/en';
import { zh } from '../src/i18n/zh';
import { trackMoves } from '../src/model/moves';
import { collectNotices } from '../src/model/notices';
import { summarize } from '../src/model/summary';
import { AT, testStatus, testUnit } from './fixtures';

const healthyUnits = () => [testUnit('unit-1', 'chengdu-1'), testUnit('unit-2', 'chengdu-2'), testUnit('unit-3', 'guiyang-1')] as const;

describe('headline', () => {
  const [one, two, three] = healthyUnits();
  const lag = { bytes: 2_048, lag_ms: 400, transactions: 3 };
  const cases = [
    ['No units', 'ok', []],
    ['The unit is serving; no data at risk', 'ok', [one]],
    ['All 3 units are serving; no data at risk', 'ok', [one, two, three]],
    ['Requests to unit-2 cannot commit', 'critical', [one, testUnit('unit-2', 'chengdu-2', { health: { state: 'unavailable' } })]],
    [
      'unit-2 has been moving for 2.0 s',
      'warning',
      [one, testUnit('unit-2', 'chengdu-2', { phase: { name: 'holding', to: 'guiyang-1' }, sinceMs: 2_000 }), three],
    ],
    [
      // A failover takes precedence over a move.
      'unit-3 has been failing over for 1.5 s; 1 more not serving',
      'critical',
      [
        testUnit('unit-2', 'chengdu-2', { phase: { name: 'promoting', from: 'chengdu-1' } }),
        testUnit('unit-3', 'guiyang-1', { phase: { name: 'electing' }, sinceMs: 1_500 }),
      ],
    ],
    ['The primary of unit-1 is unreachable', 'critical', [testUnit('unit-1', 'chengdu-1', { unreachable: ['chengdu-1'] }), two]],
    [
      'All 2 units are serving; unit-1 could lose data if chengdu-1 fails',
      'warning',
      [testUnit('unit-1', 'chengdu-1', { rpo: { at_risk_bytes: 2_048, at_risk: lag } }), two],
    ],
    [
      'All 2 units are serving; unit-1 needs a manual failover if chengdu-1 fails',
      'warning',
      [testUnit('unit-1', 'chengdu-1', { rpo: { automatic: false, reason: 'no proof' } }), two],
    ],
  ] as const;
  test.each(cases)('%s', (headline, tone, units) => {
    const summary = summarize(testStatus(...units));
    expect([en.overview.headline(summary), summary.tone]).toEqual([headline, tone]);
    expect(zh.overview.headline(summary)).toMatch(/单元|中心/);
  });
});

test('reports an unreachable data center once', () => {
  const status = testStatus(...healthyUnits());
  expect(collectNotices(status, [])).toEqual([]);
  status.agents['chengdu-2'] = { reporting: false, age_ms: 7_000, instances: {} };
  status.gateways['chengdu-2'] = { reporting: false, age_ms: 7_000, report: null };
  const degraded = { fully_replicated: 'False', since: null, reason: 'chengdu-2 is unreachable' } as const;
  status.units['unit-1'] = testUnit('unit-1', 'chengdu-1', { rpo: { durability: degraded } });
  status.units['unit-2'] = testUnit('unit-2', 'chengdu-1', { rpo: { durability: degraded }, durability: 'asynchronous' });
  expect(collectNotices(status, []).map(({ subject }) => en.notice(subject))).toEqual([
    'chengdu-2 is unreachable (7.0 s)',
    'Durability of unit-1 is degraded', // unit-2 is asynchronous
  ]);
});

test('reports drift, errors and unacknowledged unverified intervals', () => {
  const view = testUnit('unit-1', 'chengdu-1');
  const status = testStatus(view);
  const drift = [{ setting: 'fsync', source: 'ALTER SYSTEM', at: status.at, count: 1 }];
  Object.assign(view.replicas['chengdu-1']!.report!, { error: 'promote failed', drift });
  const interval = { dc: 'chengdu-1', since: null, reason: 'overridden' };
  view.unit.status.unverified = [
    { ...interval, epoch: 1, until: status.at, acknowledged_by: 'acknowledge-loss-1' },
    { ...interval, epoch: 2, until: '1960-01-01T00:00:00Z' },
  ];
  expect(collectNotices(status, []).map(({ detail }) => detail)).toEqual(['epoch 2: overridden', 'promote failed', 'ALTER SYSTEM']);
});

test('highlights moves temporarily', () => {
  const [before, after] = [testStatus(testUnit('unit-1', 'chengdu-1')), testStatus(testUnit('unit-1', 'chengdu-2'))];
  expect(trackMoves(null, before, [])).toEqual([]);
  const moves = trackMoves(before, after, []);
  expect(moves).toEqual([{ unit: 'unit-1', from: 'chengdu-1', to: 'chengdu-2', at: AT }]);
  expect(trackMoves(after, after, moves)).toEqual(moves);
  expect(trackMoves(after, { ...after, at: new Date(AT + 60_000).toISOString() }, moves)).toEqual([]);
});

test('a notice names the failing part and its remedy', () => {
  const fault = { part: 'disk', host: 'chengdu-2a', remedy: 'move', message: 'the disk of the primary is full' } as const;
  const noticesFor = (state: 'degraded' | 'unavailable') => collectNotices(testStatus(testUnit('unit-2', 'chengdu-2', { health: { state, fault } })), []);

  const [outage] = noticesFor('unavailable');
  expect(outage).toMatchObject({ tone: 'critical', detail: fault.message });
  expect(en.notice(outage!.subject)).toBe('unit-2 is not serving (disk on chengdu-2a; remedy: automatic move)');
  expect(noticesFor('degraded')).toMatchObject([{ tone: 'warning', subject: { name: 'unitFault' } }]);
});
