/** Tests of each role's home page, and of the order of its notices. */
import { expect, test } from 'vitest';
import type { Application, Machine, Pool } from '../src/api/generated';
import type { Instance } from '../src/model/application';
import { homeOf } from '../src/model/navigation';
import { collectNotices, rankNotices } from '../src/model/notices';
import { applicationNotices, isAlreadyReported, poolNotices, provisionNotices } from '../src/model/workload-notices';
import { testStatus, testUnit } from './fixtures';

const application = (scope: string) => ({ metadata: { scope }, spec: {}, status: {} }) as Application;
const instance = (application: string, state: Instance['state'], idle = false) => ({ application, state, idle }) as Instance;

test.each([
  [['approver', 'operator@dc:chengdu-1'], 'platform'],
  [['approver', 'operator@emei'], 'approver'],
  [['auditor'], 'auditor'],
  [['application-team', 'auditor'], 'team'],
  [['application-team@emei/loans'], 'tenant'],
])('%j starts at the home page %s', (grants, home) => {
  expect(homeOf(grants)).toBe(home);
});

test('puts the loss of failover before unready applications, and dev/test last', () => {
  const applications = { test: application('emei/web/dev'), shop: application('emei/web/prod') };
  const instances = [instance('test', 'unready'), instance('test', 'absent'), instance('shop', 'ready'), instance('shop', 'unknown')];
  const reason = 'it failed over 1 min ago; run `dujiang unit allow-failover unit-1` to allow another failover';
  const status = testStatus(testUnit('unit-1', 'chengdu-1', { rpo: { automatic: false, reason } }));

  const notices = [...applicationNotices(applications, instances), ...collectNotices(status, [])];
  expect(rankNotices(notices, (scope) => scope === 'emei/web/dev').map(({ subject }) => subject)).toEqual([
    { name: 'flapping', unit: 'unit-1' },
    { name: 'unready', application: 'shop', ready: 1, total: 2 },
    { name: 'unready', application: 'test', ready: 0, total: 2 },
  ]);
});

test.each([
  ['unknown', undefined, 1],
  ['unknown', '2026-01-01T00:00:00Z', 0],
  ['failed', '2026-01-01T00:00:00Z', 1],
])('a machine that is %s and was deleted at %s has %i notices', (state, deleted_at, count) => {
  expect(provisionNotices([{ kind: 'Machine', metadata: { name: 'web', deleted_at }, status: { state } } as Machine])).toHaveLength(count);
});

test('reports the lost members of a pool, but not a drained one', () => {
  const members: Pool['status']['members'] = { a: 'online', b: 'drained', c: 'offline', d: 'fenced' };

  expect(poolNotices([{ metadata: { name: 'dev' }, status: { members } } as Pool])).toMatchObject([
    { tone: 'critical', subject: { pool: 'dev', member: 'c' } },
    { tone: 'warning', subject: { pool: 'dev', member: 'd' } },
  ]);
});

test('counts an orphan once, however many pools list it', () => {
  const pool = (name: string) => ({ metadata: { name }, status: { orphans: [{ name: 'volume/data' }] } }) as Pool;

  expect(poolNotices([pool('dev'), pool('dmz')])).toMatchObject([{ subject: { name: 'orphans', count: 1 } }]);
});

test('omits the alert only of a member that has a notice', () => {
  const members: Pool['status']['members'] = { a: 'online', b: 'offline' };
  const notices = poolNotices([{ metadata: { name: 'dev' }, status: { members } } as Pool]);

  expect(isAlreadyReported({ alertname: 'PoolMemberDown', name: 'dev', member: 'a' }, notices)).toBe(false);
  expect(isAlreadyReported({ alertname: 'PoolMemberDown', name: 'dev', member: 'b' }, notices)).toBe(true);
});

test('ignores the instances that a rollout is starting', () => {
  expect(applicationNotices({ shop: application('') }, [instance('shop', 'ready'), instance('shop', 'unready', true)])).toEqual([]);
});
