/** Tests alert ordering, runbook links and silence matching. */
import { expect, test } from 'vitest';
import { activeAlerts, asRuleGroup, findSilence, identifyingLabels, logsPath, runbookOf, subjectsOf } from '../src/model/alert';
import type { Alert, Rule, Silence } from '../src/model/prometheus';

const alert = (severity: string, activeAt: string, state: Alert['state'] = 'firing'): Alert => {
  return { labels: { severity }, annotations: {}, state, activeAt, value: '1' };
};
const rule = (name: string, ...alerts: Alert[]): Rule => ({ type: 'alerting', name, query: 'up', health: 'ok', alerts });

test('sorts by severity, then age', () => {
  const recording: Rule = { type: 'recording', name: 'x:y', query: 'up', health: 'ok' };
  const rules = [
    rule('disk', alert('warning', '2026-12-18T10:00:00Z')),
    rule('lease', alert('critical', '2026-12-18T12:00:00Z'), alert('critical', '2026-12-18T13:00:00Z', 'pending')),
    rule('unreachable', alert('critical', '2026-12-18T11:00:00Z')),
    recording,
  ];
  const groups = [{ name: 'all', rules }];
  expect(activeAlerts(groups, 'firing').map(({ rule, tone }) => [rule.name, tone])).toEqual([
    ['unreachable', 'critical'],
    ['lease', 'critical'],
    ['disk', 'warning'],
  ]);
  expect(activeAlerts(groups, 'pending').length).toBe(1);
});

test('links only runbooks and HTTP URLs', () => {
  const of = (runbook_url: string) => runbookOf({ runbook_url }, ['DiskAlmostFull']);
  expect(of('docs/runbooks/hosts.md#diskalmostfull')).toEqual({ name: 'DiskAlmostFull' });
  expect(of('https://wiki.bank.example/disk')).toEqual({ href: 'https://wiki.bank.example/disk' });
  for (const url of ['', 'javascript:alert(1)', 'docs/runbooks/../secret.md', 'docs/runbooks/hosts.md#unknown']) expect(of(url)).toBeNull();
  expect(runbookOf(undefined, [])).toBeNull();
});

test('matches silences despite external labels', () => {
  const disk = {
    ...alert('critical', '2026-12-18T10:00:00Z'),
    labels: { alertname: 'DiskAlmostFull', severity: 'critical', dc: 'chengdu-1' },
  };
  const silence: Silence = {
    id: 'a',
    status: { state: 'active' },
    matchers: [],
    endsAt: '2026-12-18T12:00:00Z',
    createdBy: 'li',
    comment: '',
  };
  const received = (dc: string) => [{ labels: { ...disk.labels, dc, collector: 'guiyang-1' }, status: { silencedBy: ['a'] } }];
  expect(findSilence(disk, [silence], received('chengdu-1'))).toBe(silence);
  expect(findSilence(disk, [silence], received('chengdu-2'))).toBeUndefined();
  expect(findSilence(disk, [], received('chengdu-1'))).toBeUndefined();
  expect(identifyingLabels(disk)).toEqual({ dc: 'chengdu-1' });
});

test('a tenant’s alerts come from Alertmanager', () => {
  const group = asRuleGroup([{ labels: { alertname: 'UnitNotServing', severity: 'critical' }, status: { silencedBy: [] } }]);
  expect(activeAlerts([group], 'firing').map(({ rule, tone }) => [rule.name, tone])).toEqual([['UnitNotServing', 'critical']]);
});

test('links to the logs from before the alert, and to the report with its cause', () => {
  const [activeAt, now] = ['2027-01-03T09:00:00Z', Date.parse('2027-01-03T09:05:00Z')];
  expect(logsPath({ labels: { unit: 'unit-1', dc: 'a' }, activeAt }, now)).toBe('/explore?last=20m&unit=unit-1');
  expect(logsPath({ labels: { application: 'shop' }, activeAt }, now)).toBe('/explore?last=20m&logs=process%3Dshop');
  expect(logsPath({ labels: { dc: 'a', target_dc: 'b' }, activeAt: '' }, now)).toBe('/explore?last=15m&dc=b&level=warn');
  expect(subjectsOf({ alertname: 'LockWaitLong', unit: 'unit-1' }).map(({ href }) => href)).toEqual(['/units/unit-1?health=blocking']);
});
