//! Checks the free space and the flush latency of the data directory's file system.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use dujiang_api::status::diagnosis::{Check, Finding};
use dujiang_unit::safety::required_disk_bytes;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use uuid::Uuid;

use crate::host::stats;

pub(super) const SPACE: Check = Check("disk-space");
pub(super) const LATENCY: Check = Check("disk-latency");

/// The 99th percentile of flush latency above which the check warns. This is the limit in etcd's documentation.
const LATENCY_WARNING: Duration = Duration::from_millis(10);
/// The median flush latency above which the check fails. On such a disk, a few queued flushes outlast an election
/// timeout or a lease.
const LATENCY_FAILURE: Duration = Duration::from_millis(250);
const FLUSHES_MAX: usize = 100;
const MEASUREMENT_MAX: Duration = Duration::from_secs(1);
/// The size of each test write: one page of PostgreSQL's WAL.
const WRITE_BYTES: usize = 8 << 10;
const LATENCY_REMEDY: &str = "put the data directory on a local SSD that nothing else saturates";

/// Returns `dir` if it exists, and otherwise its nearest ancestor that exists.
pub(super) fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(dir)
}

/// Checks that the file system of `dir` has as much free space as a move requires of its target host.
pub(super) fn check_space(dir: &Path) -> Finding {
    let Some(stats) = stats::read(dir) else {
        let cause = format!("cannot read the size of {}", dir.display());
        return SPACE.not_examined(cause, "check its mount and its permissions");
    };

    let required_bytes = required_disk_bytes(&stats);
    let detail = format!(
        "{} MiB are free, and {} MiB are required",
        stats.disk_free_bytes >> 20,
        required_bytes >> 20
    );
    if stats.disk_free_bytes < required_bytes {
        SPACE.failed(
            detail,
            "extend the file system; see the runbook DiskAlmostFull",
        )
    } else {
        SPACE.passed(detail)
    }
}

/// Checks the disk's flush latency, by appending to a temporary file in `dir` and flushing each write as a commit does.
/// Measures for about a second at most.
pub(super) fn check_latency(dir: &Path) -> Finding {
    if statfs(dir).is_ok_and(|stats| stats.filesystem_type() == TMPFS_MAGIC) {
        return LATENCY.warning(
            format!(
                "{} is in memory, so nothing survives a reboot",
                dir.display()
            ),
            LATENCY_REMEDY,
        );
    }

    match measure(dir) {
        Ok(flushes) => assess(flushes),
        Err(error) => LATENCY.not_examined(
            format!("cannot write to {}: {error}", dir.display()),
            "make it writable, or run this as the user of the agent",
        ),
    }
}

/// Times up to `FLUSHES_MAX` writes, each with its `fdatasync`, to a temporary file in `dir`. Returns at least one
/// duration.
fn measure(dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join(format!(".doctor-{}", Uuid::new_v4()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;

    let deadline = Instant::now() + MEASUREMENT_MAX;
    let mut flushes = Vec::new();
    loop {
        let started_at = Instant::now();
        file.write_all(&[1; WRITE_BYTES])?;
        file.sync_data()?;
        flushes.push(started_at.elapsed());

        if flushes.len() == FLUSHES_MAX || Instant::now() >= deadline {
            return Ok(flushes);
        }
    }
}

fn assess(mut flushes: Vec<Duration>) -> Finding {
    flushes.sort_unstable();
    let percentile = |percent: usize| flushes[(flushes.len() * percent).div_ceil(100) - 1];
    let median = percentile(50);
    let p99 = percentile(99);

    let detail = format!("fdatasync takes {median:.1?} (median) and {p99:.1?} (p99)");
    if median > LATENCY_FAILURE {
        LATENCY.failed(detail, LATENCY_REMEDY)
    } else if p99 > LATENCY_WARNING {
        LATENCY.warning(detail, LATENCY_REMEDY)
    } else {
        LATENCY.passed(detail)
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::status::diagnosis::Outcome;

    use super::*;

    #[test]
    fn assesses_the_median_and_the_tail() {
        let outcome = |fast: usize, slow: usize| {
            let flushes = [
                vec![Duration::from_secs(1); slow],
                vec![Duration::from_millis(1); fast],
            ];
            assess(flushes.concat()).outcome
        };

        assert_eq!(outcome(99, 1), Outcome::Passed);
        assert_eq!(outcome(98, 2), Outcome::Warning);
        assert_eq!(outcome(0, 1), Outcome::Failed);
    }

    #[test]
    fn an_unwritable_directory_is_not_examined() {
        assert_eq!(
            check_latency(Path::new("/proc")).outcome,
            Outcome::NotExamined
        );
    }
}
