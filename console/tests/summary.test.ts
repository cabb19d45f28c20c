/** Tests the overview's headline, warnings and recent moves. */
import { expect, test } from 'vitest';
import { en } from '../src/i18n/en';
import { translateText } from '../src/i18n/zh/server';
import { trackMoves } from '../src/model/moves';
import { collectNotices } from '../src/model/notices';
import { headlineOf } from '../src/model/summary';
import { failoverRisk, unitState } from '../src/model/unit';
import { AT, testStatus, testUnit } from './fixtures';

const healthyUnits = () => [testUnit('unit-1', 'chengdu-1'), testUnit('unit-2', 'chengdu-2'), testUnit('unit-3', 'guiyang-1')] as const;

test('the headline is the server’s, however healthy the units are', () => {
  const status = testStatus(...healthyUnits());
  const text = 'Some customers cannot be served: mobile has no ready instance; further problems: 2';

  expect(headlineOf({ ...status, summary: { state: 'unavailable', headline: text, problems: [] } })).toEqual({ tone: 'critical', text });
  expect(headlineOf(status).tone).toBe('critical');
});

test.each([
  ['All 3 units are serving; no data at risk', '全部 3 个单元服务正常；无数据丢失风险'],
  ['All 3 units are serving; unit-3 needs an operator if guiyang-1 fails', '全部 3 个单元服务正常；若 guiyang-1 故障，unit-3 需要人工处理'],
  ['Some customers cannot be served: mobile has no ready instance; further problems: 2', '部分客户无法获得服务：mobile 没有就绪的实例；其他问题：2'],
  ['Service is limited: unit-1 is overloaded, and rejects 18% of its requests', '服务受限：unit-1 已过载，拒绝了 18% 的请求'],
  ['Customers are served, but the data center chengdu-1 is drained, and gets no new clients', '客户服务正常，但数据中心 chengdu-1 已摘流，不再接收新的客户端'],
])('translates the headline: %s', (text, expected) => expect(translateText(text)).toBe(expected));

test('reports a drained data center and overdue backups with their commands', () => {
  const problem = { state: 'degraded', interrupts: false, starting: false } as const;
  const problems = [
    { ...problem, subject: 'drain' as const, id: 'chengdu-1', title: 'drained', next: { command: 'undrain' } },
    { ...problem, subject: 'backups' as const, id: 'unit-1', title: 'no backup', next: { command: 'back up' } },
  ];
  const notices = collectNotices({ ...testStatus(...healthyUnits()), summary: { state: 'degraded', headline: '', problems } }, []);

  expect(notices.map(({ subject, next }) => [en.notice(subject), next?.command])).toEqual([
    ['drained', 'undrain'],
    ['no backup', 'back up'],
  ]);
});

test('a failed backup of a service is a notice about that service, in its environment', () => {
  const title = 'the backups of the service orders are failing or overdue';
  const problem = { subject: 'backups', id: 'services/orders', state: 'degraded', interrupts: false, starting: false, title, detail: 'no space', next: {} } as const;
  const backup_faults = [{ data: 'service' as const, id: 'orders', name: 'orders', scope: 'emei/web/production' }];
  const status = { ...testStatus(...healthyUnits()), backup_faults, summary: { state: 'degraded' as const, headline: '', problems: [problem] } };

  expect(collectNotices(status, [])).toMatchObject([{ tone: 'critical', scope: 'emei/web/production', subject: { plural: 'services', id: 'orders' } }]);
  expect(translateText(title)).toBe('服务 orders 的备份失败或已逾期');
});

test('a lost region shows an outage, the bound of the loss and the recovery', () => {
  const next = { runbook: 'RegionLoss', command: 'dujiang platform recover --region chengdu' };
  const health = { state: 'unavailable', fault: { part: 'host', remedy: 'operator', message: '', next } } as const;
  const rpo = { automatic: false, at_risk_bytes: null, at_risk_since: '2026-12-18T15:59:00Z' };
  const lost = testUnit('unit-1', 'chengdu-1', { health, rpo, unreachable: ['chengdu-1', 'chengdu-2'] });

  expect(collectNotices(testStatus(lost), [])[0]).toMatchObject({ tone: 'critical', next, lossSince: rpo.at_risk_since });
  expect(unitState(testUnit('unit-1', 'guiyang-1', { health, phase: { name: 'promoting', from: 'chengdu-1' } })).name).toBe('unavailable');
  expect(failoverRisk(testUnit('unit-3', 'guiyang-1', { rpo: { obstacle: 'no standby' } })).name).toBe('stops');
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
