//! Releases the shared memory of a killed PostgreSQL server.
//!
//! A killed server leaks its System V segment and its files in `/dev/shm` until the next start in the same
//! directory. If the directory is deleted instead, leaks accumulate until `kernel.shmmni` is exhausted and no
//! server can start.
//!
//! Before deletion, a server without listen addresses is therefore started. It reclaims the memory, unless
//! that is still in use, and exits without touching the data.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use dujiang_service::files;
use dujiang_service::retry::Retry;

use crate::programs::installation::Installation;

const LOCK_FILE: &str = "postmaster.pid";
/// The zero-based number of the line in `postmaster.pid` that holds the key and ID of the server's shared memory
/// segment.
const SEGMENT_LINE: usize = 6;
/// The kernel's table of System V shared memory segments. This module parses the table itself, because `procfs` rejects
/// the whole table if any segment has an owner with a UID above 65535.
const SEGMENTS: &str = "/proc/sysvipc/shm";
/// How long the server that releases leaked shared memory may take to exit. It exits within a second unless the disk
/// stalls.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const EXIT_POLL: Duration = Duration::from_millis(5);
/// Subdirectories of a replica in which a server may have run.
const DATA_DIRS: [&str; 4] = [
    "pgdata",
    "pgdata.new",
    "test-promotion/pgdata",
    "test-promotion/pgdata.new",
];

/// Identifies the System V shared memory segment of a PostgreSQL server. IDs are reused, so the key, derived from the
/// data directory's inode, is compared too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Segment {
    key: u32,
    id: u32,
}

impl Segment {
    /// The System V shared memory segment of the PostgreSQL server that runs in `pgdata`, or was killed there,
    /// according to `postmaster.pid`. `None` if that file is missing or names no segment.
    pub fn of(pgdata: &Path) -> Option<Self> {
        Self::from_lock_file(&fs::read_to_string(pgdata.join(LOCK_FILE)).ok()?)
    }

    fn from_lock_file(lock_file: &str) -> Option<Self> {
        let mut numbers = lock_file
            .lines()
            .nth(SEGMENT_LINE)?
            .split_ascii_whitespace();
        Some(Self {
            key: numbers.next()?.parse().ok()?,
            id: numbers.next()?.parse().ok()?,
        })
    }

    /// The number of processes that are attached to this shared memory segment. `None` if the segment does not exist.
    pub fn attachments(self) -> io::Result<Option<u32>> {
        Ok(self.users_in(&fs::read_to_string(SEGMENTS)?))
    }

    /// Finds this segment in the text of `/proc/sysvipc/shm`, and returns its number of attached processes. The columns
    /// are key, identifier, permissions, size, creator, last user, number of users, and others.
    fn users_in(self, segments: &str) -> Option<u32> {
        segments.lines().skip(1).find_map(|line| {
            let column: Vec<&str> = line.split_ascii_whitespace().collect();
            // The key is shown with a sign.
            let key = column.first()?.parse::<i32>().ok()?.cast_unsigned();
            let id: u32 = column.get(1)?.parse().ok()?;
            if (key, id) == (self.key, self.id) {
                column.get(6)?.parse().ok()
            } else {
                None
            }
        })
    }
}

/// Releases a killed server's memory before its data directory is deleted. Blocks on the disk. A failure
/// leaks a few kilobytes and is only logged.
pub fn release(installation: &Installation, pgdata: &Path) {
    let Some(segment) = Segment::of(pgdata) else {
        return;
    };

    let released = match segment.attachments() {
        Ok(None) => return,
        Ok(Some(0)) => {
            run_cleanup_server(installation, pgdata).and_then(|()| segment.attachments())
        }
        other => other,
    };
    let cause = match released {
        Ok(None) => return,
        Ok(Some(users)) => format!("{users} processes use it"),
        Err(error) => error.to_string(),
    };

    tracing::warn!(pgdata = %pgdata.display(), ?segment, cause, "cannot release the shared memory of a killed PostgreSQL server");
}

/// Calls [`release`] for every data directory in which a server may have run below `dir`, a replica's directory.
pub fn release_all(installation: &Installation, dir: &Path) {
    for subdir in DATA_DIRS {
        release(installation, &dir.join(subdir));
    }
}

fn run_cleanup_server(installation: &Installation, pgdata: &Path) -> io::Result<()> {
    // A reused PID in the stale lock file would prevent the start.
    files::remove_file(&pgdata.join(LOCK_FILE))?;

    let mut command = Command::new(installation.path("postgres"));
    command.arg("-D").arg(pgdata).current_dir("/");
    for setting in [
        "config_file=/dev/null",
        "listen_addresses=",
        "unix_socket_directories=",
        "shared_buffers=128kB",
    ] {
        command.args(["-c", setting]);
    }

    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    installation.set_user(&mut command);

    let mut server = command.spawn()?;
    let mut poll = Retry::every(EXIT_POLL).within(EXIT_TIMEOUT);
    while server.try_wait()?.is_none() {
        if !poll.pause_blocking() {
            server.kill()?;
            server.wait()?;
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                "the cleanup server did not exit",
            ));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCK: &str =
        "4711\n/data\n1700000000\n5401\n\n127.0.11.1\n 10249631   2719939\nready   \n";
    const LIST: &str = "       key      shmid perms                  size  cpid  lpid nattch   uid
  10249631    2719939   600                    56  4711  4712      6   105
  10249631    2719940   600                    56  4711  4712      0   105
        -1          7   600                    56  4711  4712      1   105
";

    #[test]
    fn matches_segment_by_key_and_id() {
        let segment = Segment::from_lock_file(LOCK).unwrap();
        assert_eq!(
            segment,
            Segment {
                key: 10_249_631,
                id: 2_719_939
            }
        );
        assert_eq!(segment.users_in(LIST), Some(6));
        assert_eq!(
            Segment {
                key: 10_249_632,
                ..segment
            }
            .users_in(LIST),
            None,
            "the ID was reused"
        );
        assert_eq!(
            Segment {
                id: 2_719_940,
                ..segment
            }
            .users_in(LIST),
            Some(0)
        );
        assert_eq!(
            Segment {
                key: u32::MAX,
                id: 7
            }
            .users_in(LIST),
            Some(1)
        );
        assert_eq!(
            Segment::from_lock_file("4711\n/data\n"),
            None,
            "no segment was created"
        );
    }
}
