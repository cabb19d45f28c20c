//! Reserves disk space for the host's databases and etcd, in a preallocated ballast file.
//!
//! On a full disk PostgreSQL cannot start, be promoted or even commit a `TRUNCATE`, and etcd exits. The agent then
//! shrinks the ballast, and the host's primaries refuse new data, so that the released space lasts. When enough space
//! is free again, the agent grows the ballast back and the primaries resume.
//!
//! The program that has filled the disk may also take the released space. The ballast is therefore released in two
//! halves, and the second half only when the free space has stopped falling.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use rustix::fs::{FallocateFlags, fallocate};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::stats;

const FILE: &str = "ballast";
/// The smallest size of the ballast file, chosen so that each half exceeds [`FULL_BYTES`].
const RESERVE_BYTES_MIN: u64 = 48 << 20;
const RESERVE_BYTES_MAX: u64 = 512 << 20;
/// The ballast's size is the file system's size divided by this value, within the minimum and the maximum. That is half
/// of the free space that a move requires of its target.
const RESERVE_DIVISOR: u64 = 100;
/// The free space below which the disk counts as full. No replica is promoted on such a host.
const FULL_BYTES: u64 = 16 << 20;
/// The free space that must remain after the ballast has grown back to its full size.
const RESTORE_FREE_BYTES: u64 = 2 * FULL_BYTES;
/// The largest drop in free space between two checks that still counts as steady. Logs and write probes use less than
/// this.
const STEADY_BYTES: u64 = 64 << 10;
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the free space is checked while less than [`NEARLY_FULL_BYTES`] are free.
const NEARLY_FULL_INTERVAL: Duration = Duration::from_millis(50);
const NEARLY_FULL_BYTES: u64 = 256 << 20;

/// The state of the host's disk reserve: a preallocated ballast file that the agent shrinks when the disk is full, so
/// that databases can keep running. All sizes are in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Reserve {
    /// The size in bytes that the ballast file has while none of its reserved space is released.
    size: u64,
    /// The bytes that the ballast file currently reserves on the disk.
    held: u64,
    /// The disk's free bytes at the previous check, which show whether the free space is still falling.
    last_free: u64,
    /// True from when the disk was full until the ballast has its full size again.
    is_full: bool,
}

impl Reserve {
    /// The state of the disk reserve after a check that has found `free` bytes. On a full disk, half of the ballast
    /// file is released first, and the rest once the free space stops falling. The ballast grows back when enough space
    /// is free.
    fn next(self, free: u64) -> Self {
        let mut next = Self {
            last_free: free,
            ..self
        };

        if free < FULL_BYTES {
            next.is_full = true;
            let is_steady = free + STEADY_BYTES >= self.last_free;
            if self.held > self.size / 2 {
                next.held = self.size / 2;
            } else if is_steady {
                next.held = 0;
            }
        } else if free >= self.size.saturating_sub(self.held) + RESTORE_FREE_BYTES {
            next.is_full = false;
            next.held = self.size;
        }

        next
    }
}

/// Maintains the ballast, a file in the host's data directory that reserves disk space and shrinks when the disk is
/// full. Publishes through `is_full` whether the disk is full, so that primaries refuse new data. Never returns.
pub(crate) async fn run(dir: PathBuf, is_full: watch::Sender<bool>) {
    let path = dir.join(FILE);
    let mut state: Option<Reserve> = None;

    loop {
        let Some(stats) = stats::read(&dir) else {
            sleep(CHECK_INTERVAL).await;
            continue;
        };

        let before = state.unwrap_or_else(|| Reserve {
            size: reserve_size(&dir, stats.disk_bytes),
            held: allocated_bytes(&path),
            last_free: stats.disk_free_bytes,
            is_full: false,
        });
        let reserve = before.next(stats.disk_free_bytes);
        state = Some(reserve);

        // The primaries learn of a full disk first, so that they do not use up the released space.
        if reserve.is_full != before.is_full {
            tracing::warn!(
                is_full = reserve.is_full,
                free_bytes = stats.disk_free_bytes,
                "the state of the disk has changed"
            );
            is_full.send_replace(reserve.is_full);
        }

        if reserve.held != before.held {
            let file = path.clone();
            if let Ok(Err(error)) = spawn_blocking(move || resize(&file, reserve.held)).await {
                tracing::error!(%error, bytes = reserve.held, "cannot resize the disk reserve");

                // The next check tries again to allocate the missing ballast.
                let held = allocated_bytes(&path).min(reserve.held);
                state = Some(Reserve { held, ..reserve });
            }
        }

        let is_nearly_full = stats.disk_free_bytes < NEARLY_FULL_BYTES;
        sleep(if is_nearly_full {
            NEARLY_FULL_INTERVAL
        } else {
            CHECK_INTERVAL
        })
        .await;
    }
}

fn reserve_size(dir: &Path, disk_bytes: u64) -> u64 {
    // On tmpfs the ballast occupies memory.
    if statfs(dir).is_ok_and(|stats| stats.filesystem_type() == TMPFS_MAGIC) {
        return RESERVE_BYTES_MIN;
    }

    (disk_bytes / RESERVE_DIVISOR).clamp(RESERVE_BYTES_MIN, RESERVE_BYTES_MAX)
}

/// Sets the ballast file to `bytes`. Blocks are allocated without being written, so a large ballast does not delay the
/// agent's start.
fn resize(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    file.set_len(bytes)?;
    if allocated_bytes(path) < bytes {
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    }

    Ok(())
}

/// The space that a file occupies. A copy of the ballast may be sparse, and then reserves nothing.
fn allocated_bytes(path: &Path) -> u64 {
    path.metadata()
        .map_or(0, |metadata| metadata.len().min(metadata.blocks() * 512))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plays checks as `(free, held afterwards, is full afterwards)`, in MiB, on a host without a ballast.
    fn play(checks: &[(u64, u64, bool)]) {
        let mut reserve = Reserve {
            size: 48 << 20,
            held: 0,
            last_free: 0,
            is_full: false,
        };

        for (index, &(free, held, is_full)) in checks.iter().enumerate() {
            reserve = reserve.next(free << 20);
            assert_eq!(
                (reserve.held >> 20, reserve.is_full),
                (held, is_full),
                "check {index}"
            );
        }
    }

    #[test]
    fn released_space_does_not_count_as_room() {
        play(&[
            (500, 48, false),
            (20, 48, false),
            (15, 24, true),
            (39, 24, true),
            (56, 48, false),
        ]);
    }

    #[test]
    fn second_half_waits_until_the_disk_stops_filling() {
        play(&[
            (500, 48, false),
            (10, 24, true),
            (12, 0, true),
            (36, 0, true),
            (80, 48, false),
        ]);
        play(&[
            (500, 48, false),
            (10, 24, true),
            (30, 24, true),
            (9, 24, true),
            (0, 24, true),
            (0, 0, true),
        ]);
    }

    #[test]
    fn disk_without_room_for_the_ballast_is_not_full() {
        play(&[(60, 0, false)]);
    }

    #[test]
    fn ballast_occupies_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);

        for bytes in [2 << 20, 1 << 20, 0, 2 << 20] {
            resize(&path, bytes).unwrap();
            let metadata = path.metadata().unwrap();
            assert_eq!(metadata.len(), bytes);
            assert!(metadata.blocks() * 512 >= bytes);
        }
    }
}
