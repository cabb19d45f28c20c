/** Summaries of the units' databases, and the layout of a recovery timeline. */
import type { BackupStatus, DatabaseView, UnitView } from '../api/generated';

/** The primary's backup status; `undefined` if it is unknown or there is no repository. */
export const backupStatus = (view: DatabaseView) => view.replicas[view.home]?.backups ?? undefined;

const latest = (times: (string | null | undefined)[]) =>
  times.reduce<string | undefined>((a, b) => (b && (!a || Date.parse(b) > Date.parse(a)) ? b : a), undefined);
const largest = (numbers: (number | null | undefined)[]) => numbers.reduce<number | undefined>((a, b) => (b == null ? a : Math.max(a ?? 0, b)), undefined);

/** One row of the fleet table. */
export function summarizeDatabase(view: DatabaseView, unit: UnitView | undefined) {
  const [reports, status] = [Object.values(view.replicas), backupStatus(view)];
  const backups = status?.series?.backups ?? [];
  return {
    versions: [...new Set(reports.flatMap(({ version }) => version ?? []))].sort(),
    bytes: largest(reports.map(({ bytes }) => bytes)),
    lagBytes: largest(Object.values(unit?.replicas ?? {}).map(({ lag_bytes }) => lag_bytes)),
    pendingRestart: [...new Set(reports.flatMap(({ pending_restart }) => pending_restart))],
    isKnown: !!status?.series,
    error: status?.error,
    backedUpAt: backups.at(-1)?.finished_at,
    verifiedAt: latest(backups.map(({ verified_at }) => verified_at)),
    restorableUntil: status?.windows.at(-1)?.until,
  };
}

/** Positions on an axis from the oldest backup to `now`, in percent. */
export function layOutTimeline({ series, windows }: BackupStatus, now: number) {
  const backups = series?.backups ?? [];
  const from = backups[0] ? Date.parse(backups[0].started_at) : now;
  const position = (time: string) => Math.min(100, (100 * (Date.parse(time) - from)) / Math.max(1, now - from));
  return {
    windows: windows.map((window) => ({ ...window, left: position(window.from), width: position(window.until) - position(window.from) })),
    backups: backups.map((backup) => ({ ...backup, left: position(backup.finished_at) })),
  };
}
