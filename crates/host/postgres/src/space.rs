//! Measures the disk space that a database uses, and decides what its size limit requires.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use dujiang_service::files;

/// The minimum number of bytes by which a restricted database may still grow. Deleting rows, sorting and vacuuming need
/// some space.
const MARGIN_BYTES_MIN: u64 = 32 << 20;
/// The divisor that turns a database's size limit into its margin: how far a database that refuses new data may still
/// grow before its sessions are terminated. The margin is at least `MARGIN_BYTES_MIN`.
const MARGIN_DIVISOR: u64 = 10;
/// The fastest growth of a database that the size check assumes. The next check comes before the database could use up
/// its remaining space and margin at this rate.
const GROWTH_BYTES_PER_MS: u64 = 256 << 10;
const CHECK_INTERVAL_MS_MIN: u64 = 100;
const CHECK_INTERVAL_MS_MAX: u64 = 10_000;
/// The names of PostgreSQL's temporary files begin with this prefix and the ID of their process.
const TEMPORARY_PREFIX: &str = "pgsql_tmp";

/// The conditions that limit the growth of a primary's database: the application's size limit, and whether the host's
/// disk is full.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceLimits {
    /// The application's size limit for each database, in MiB.
    pub size_mib: Option<u32>,
    /// Whether the host has run out of disk space, and uses its reserved space.
    pub is_disk_full: bool,
}

impl SpaceLimits {
    /// The database's size limit in bytes. `None` if the application sets no limit.
    pub fn size_bytes(self) -> Option<u64> {
        self.size_mib.map(|size_mib| u64::from(size_mib) << 20)
    }

    /// The size up to which the database may grow, in bytes. It is 0 on a full disk, and without a size limit.
    pub(crate) fn allowed_bytes(self) -> u64 {
        if self.is_disk_full {
            return 0;
        }

        self.size_bytes().unwrap_or_default()
    }

    /// By how many bytes a database may still grow after it began to refuse new data, before its writing sessions are
    /// terminated. The margin is a tenth of the size limit and at least 32 MiB, or exactly 32 MiB on a full disk.
    pub(crate) fn margin_bytes(self) -> u64 {
        match self.size_bytes() {
            Some(limit) if !self.is_disk_full => (limit / MARGIN_DIVISOR).max(MARGIN_BYTES_MIN),
            _ => MARGIN_BYTES_MIN,
        }
    }
}

/// The result of one check of a primary's size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// The size limit and the state of the disk against which this check measured the database.
    pub limits: SpaceLimits,
    /// The bytes that count toward the size limit; `None` if no limit applies, in which case nothing is measured.
    pub used_bytes: Option<u64>,
    /// Whether the application may not log in, because it has grown the database despite the restriction.
    pub is_closed: bool,
    /// Whether the database has grown past the margin that it is allowed while it refuses new data. Its writing
    /// sessions are then terminated, and the next check forbids the application to log in unless the database has
    /// shrunk.
    pub is_over_margin: bool,
    /// Whether some tables still have the triggers with which the database refused new data, although that restriction
    /// has ended. The next check tries again to drop them.
    pub(crate) needs_cleanup: bool,
}

impl SpaceStatus {
    /// Whether the database is at its size limit.
    pub fn is_limit_reached(&self) -> bool {
        let sizes = self.used_bytes.zip(self.limits.size_bytes());
        sizes.is_some_and(|(used, limit)| used >= limit)
    }

    /// Why the database refuses new data, with the remedy; `None` if it accepts new data.
    pub fn restriction(&self) -> Option<String> {
        let is_limit_reached = self.is_limit_reached();
        match self.limits.size_mib {
            Some(size_mib) if is_limit_reached && self.is_closed => Some(format!(
                "the database kept growing past its size limit of {size_mib} MiB, and refuses the application's connections; raise the database's size_mib"
            )),
            Some(size_mib) if is_limit_reached => Some(format!(
                "the database has reached its size limit of {size_mib} MiB; free space with TRUNCATE, DROP, or DELETE and VACUUM, or raise the database's size_mib"
            )),
            _ if self.limits.is_disk_full => Some(
                "the disk of the database's host is full; free space with TRUNCATE or DROP, or follow the runbook DatabaseFull".to_owned(),
            ),
            _ => None,
        }
    }

    /// The time until the next check is due, which is shorter the less space is left. `None` if no check is needed until the
    /// limits change.
    pub fn check_interval(&self) -> Option<Duration> {
        let left_bytes = match self.limits.size_bytes() {
            _ if self.limits.is_disk_full || self.needs_cleanup || self.is_over_margin => 0,
            Some(limit) => {
                let used = self.used_bytes.unwrap_or(limit);
                limit.saturating_sub(used) + self.limits.margin_bytes()
            }
            None => return None,
        };

        let interval_ms = left_bytes / GROWTH_BYTES_PER_MS;
        Some(Duration::from_millis(
            interval_ms.clamp(CHECK_INTERVAL_MS_MIN, CHECK_INTERVAL_MS_MAX),
        ))
    }
}

/// The sizes of the files in a data directory, in bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    /// Tables and indexes, whether committed or not, and everything else that is neither WAL nor a temporary file.
    pub(crate) data: u64,
    pub(crate) wal: u64,
    /// The temporary files of queries, by the ID of their process.
    pub(crate) temporary: BTreeMap<i32, u64>,
}

impl Usage {
    /// Measures a data directory by reading file sizes. Unlike a query, this sees every kind of file, and waits for no
    /// lock.
    pub(crate) fn measure(pgdata: &Path, counts_notifications: bool) -> io::Result<Self> {
        let mut usage = Self::default();
        let pg_wal = pgdata.join("pg_wal");
        // Each directory with the process that owns it. A parallel query keeps its temporary files in a directory.
        let mut pending = vec![(pgdata.to_owned(), None)];

        // PostgreSQL removes files and directories meanwhile.
        while let Some((dir, dir_owner)) = pending.pop() {
            if !counts_notifications && dir == pgdata.join("pg_notify") {
                continue;
            }

            let is_wal = dir.starts_with(&pg_wal);
            for entry in files::if_exists(fs::read_dir(&dir))?.into_iter().flatten() {
                let entry = entry?;
                let Some(metadata) = files::if_exists(entry.metadata())? else {
                    continue;
                };

                let owner = dir_owner.or_else(|| temporary_owner(entry.file_name().to_str()?));
                match owner {
                    _ if metadata.is_dir() => pending.push((entry.path(), owner)),
                    Some(pid) => *usage.temporary.entry(pid).or_default() += metadata.len(),
                    None if is_wal => usage.wal += metadata.len(),
                    None => usage.data += metadata.len(),
                }
            }
        }

        Ok(usage)
    }

    /// The bytes that count toward the size limit: the data, and the WAL beyond `wal_allowance`.
    ///
    /// WAL within the allowance does not count, so that the outage of a standby cannot stop the application.
    pub(crate) fn counted_bytes(&self, wal_allowance: u64) -> u64 {
        self.data + self.wal.saturating_sub(wal_allowance)
    }

    /// The IDs of the processes to terminate, so that the temporary files of the remaining processes fit into
    /// `available` bytes. The processes with the most temporary data are chosen.
    pub(crate) fn excess_temporary_owners(&self, available: u64) -> Vec<i32> {
        let mut owners: Vec<(i32, u64)> = self.temporary.clone().into_iter().collect();
        owners.sort_by_key(|(_, bytes)| *bytes);

        let mut total = 0;
        owners.retain(|(_, bytes)| {
            total += bytes;
            total > available
        });
        owners.into_iter().map(|(pid, _)| pid).collect()
    }
}

/// The process ID in the name of a temporary file, such as 4711 in `pgsql_tmp4711.0`.
fn temporary_owner(name: &str) -> Option<i32> {
    let (pid, _) = name.strip_prefix(TEMPORARY_PREFIX)?.split_once('.')?;
    pid.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_every_file() {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in [
            ("base/5/1259", 1),
            ("pg_notify/0000", 2),
            ("pg_wal/000000010000000000000001", 40),
            ("base/pgsql_tmp/pgsql_tmp7.0", 100),
            ("base/pgsql_tmp/pgsql_tmp7.1.fileset/o0of8.p0.0", 200),
            ("base/pgsql_tmp/pgsql_tmp8.0", 50),
            ("base/pgsql_tmp/pgsql_tmp9.0", 60),
        ] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, vec![0; bytes]).unwrap();
        }

        assert_eq!(Usage::measure(dir.path(), false).unwrap().data, 1);
        let usage = Usage::measure(dir.path(), true).unwrap();
        assert_eq!(usage.counted_bytes(40), 3);
        assert_eq!(usage.counted_bytes(30), 13);

        assert!(usage.excess_temporary_owners(410).is_empty());
        assert_eq!(usage.excess_temporary_owners(409), [7]);
        assert_eq!(usage.excess_temporary_owners(100), [9, 7]);
    }

    #[test]
    fn checks_more_often_the_less_space_is_left() {
        let interval_ms = |size_mib, used_mib: u64, is_disk_full| {
            let status = SpaceStatus {
                limits: SpaceLimits {
                    size_mib,
                    is_disk_full,
                },
                used_bytes: Some(used_mib << 20),
                ..SpaceStatus::default()
            };
            status.check_interval().map(|interval| interval.as_millis())
        };

        assert_eq!(interval_ms(None, 30, false), None);
        assert_eq!(interval_ms(Some(100_000), 30, false), Some(10_000));
        assert_eq!(interval_ms(Some(1000), 100, false), Some(4000));
        assert_eq!(interval_ms(Some(1000), 2000, false), Some(400));
        assert_eq!(interval_ms(None, 30, true), Some(100));
    }
}
