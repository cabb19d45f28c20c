import { expect, test } from 'vitest';
import type { BackupSet, BackupStatus, DatabaseReport } from '../src/api/generated';
import { layOutTimeline, summarizeDatabase } from '../src/model/backup';

const at = (seconds: number) => new Date(seconds * 1_000).toISOString();
const backup = (start: number, verified?: number) => ({ started_at: at(start), finished_at: at(start + 10), verified_at: verified && at(verified) }) as BackupSet;
const status = { series: { backups: [backup(0, 70), backup(50)] }, windows: [{ from: at(10), until: at(90) }] } as BackupStatus;
const report = (version: string, pending_restart: string[] = []): DatabaseReport => ({ revision: 1, version, pending_restart, copies: [] });

test('summarizes a database halfway through an upgrade', () => {
  const replicas = { a: { ...report('18.4', ['version']), backups: status }, b: report('18.6') };
  expect(summarizeDatabase({ application: 'shop', home: 'a', slots: [], replicas }, undefined)).toMatchObject({
    versions: ['18.4', '18.6'],
    pendingRestart: ['version'],
    backedUpAt: at(60),
    verifiedAt: at(70),
    restorableUntil: at(90),
  });
  expect(summarizeDatabase({ application: 'shop', home: 'c', slots: [], replicas }, undefined).isKnown).toBe(false);
});

test('lays out windows and backups up to the present', () => {
  expect(layOutTimeline(status, 100_000)).toMatchObject({ windows: [{ left: 10, width: 80 }], backups: [{ left: 10 }, { left: 60 }] });
});
