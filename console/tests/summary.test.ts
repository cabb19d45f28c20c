import { describe, expect, test } from 'vitest';
import { notices } from '../src/model/attention';
import { changesOfHome } from '../src/model/changes';
import { summarize } from '../src/model/summary';
import { en } from '../src/text/en';
import { zh } from '../src/text/zh';
import { AT, bank, unit } from './bank';

const calm = () => [unit('unit-1', 'chengdu-1'), unit('unit-2', 'chengdu-2'), unit('unit-3', 'guiyang-1')] as const;

describe('the sentence on top', () => {
  const [one, two, three] = calm();
  const behind = { bytes: 2_048, lag_ms: 400, transfers: 3 };
  const cases = [
    ['There are no units yet', 'good', []],
    ['The unit serves; nothing could be lost', 'good', [one]],
    ['All 3 units serve; nothing could be lost', 'good', [one, two, three]],
    [
      'unit-2 is changing its home since 2.0 s',
      'busy',
      [one, unit('unit-2', 'chengdu-2', { phase: { name: 'holding', to: 'guiyang-1' }, sinceMs: 2_000 }), three],
    ],
    [
      // What is lost comes before what moves in order.
      'unit-3 has lost its home and is getting another one since 1.5 s, and 1 more',
      'bad',
      [
        unit('unit-2', 'chengdu-2', { phase: { name: 'promoting', from: 'chengdu-1' } }),
        unit('unit-3', 'guiyang-1', { phase: { name: 'electing' }, sinceMs: 1_500 }),
      ],
    ],
    ['Nothing is heard of the home of unit-1', 'bad', [unit('unit-1', 'chengdu-1', { silent: ['chengdu-1'] }), two]],
    [
      'All 2 units serve; the loss of chengdu-1 could lose payments of unit-1',
      'busy',
      [unit('unit-1', 'chengdu-1', { exposure: { at_risk_bytes: 2_048, at_risk: behind } }), two],
    ],
    [
      'All 2 units serve; if chengdu-1 were lost, unit-1 would wait for operators',
      'busy',
      [unit('unit-1', 'chengdu-1', { exposure: { automatic: false, reason: 'no proof' } }), two],
    ],
  ] as const;
  test.each(cases)('%s', (sentence, tone, units) => {
    const summary = summarize(bank(...units));
    expect([en.overview.sentence(summary), summary.tone]).toEqual([sentence, tone]);
    expect(zh.overview.sentence(summary)).toMatch(/单元|中心/);
  });
});

test('a bank without trouble has no notices, and trouble comes worst first', () => {
  const status = bank(...calm());
  expect(notices(status, {})).toEqual([]);
  status.agents['chengdu-2'] = { known: false, age_ms: 7_000, instances: {} };
  status.gateways['chengdu-2'] = { known: false, age_ms: 7_000, report: null };
  const kept = { kept: 'False', since: null, reason: 'chengdu-2 is not heard' } as const;
  status.units['unit-1'] = unit('unit-1', 'chengdu-1', { exposure: { durability: kept } });
  status.units['unit-2'] = unit('unit-2', 'chengdu-1', { exposure: { durability: kept }, durability: 'bounded' });
  expect(notices(status, {}).map(({ about }) => en.notice(about))).toEqual([
    'Nothing is heard of chengdu-2 for 7.0 s',
    'Durability of unit-1 is degraded', // and unit-2 was never promised more
  ]);
});

test('drift, replica errors and recent unverified intervals are notices', () => {
  const view = unit('unit-1', 'chengdu-1');
  const status = bank(view);
  const drift = [{ setting: 'fsync', source: 'ALTER SYSTEM', at: status.at, count: 1 }];
  Object.assign(view.replicas['chengdu-1']!.report!, { error: 'promote failed', drift });
  const interval = { dc: 'chengdu-1', since: null, reason: 'overridden' };
  view.unit.status.unverified = [
    { ...interval, epoch: 1, until: '1960-01-01T00:00:00Z' },
    { ...interval, epoch: 2, until: status.at },
  ];
  expect(notices(status, {}).map(({ detail }) => detail)).toEqual(['epoch 2: overridden', 'promote failed', 'ALTER SYSTEM']);
});

test('a change of home is news for a while', () => {
  const [before, after] = [bank(unit('unit-1', 'chengdu-1')), bank(unit('unit-1', 'chengdu-2'))];
  expect(changesOfHome(null, before, [])).toEqual([]);
  const news = changesOfHome(before, after, []);
  expect(news).toEqual([{ unit: 'unit-1', from: 'chengdu-1', to: 'chengdu-2', at: AT }]);
  expect(changesOfHome(after, after, news)).toEqual(news);
  expect(changesOfHome(after, { ...after, at: new Date(AT + 60_000).toISOString() }, news)).toEqual([]);
});
