//! Decides when a process without a readiness probe has finished starting.
//!
//! A program that imports libraries is busy, and can still fail. A worker that has started is idle, and is connected to
//! its queue or database. With a `min_ready` of 15 s, a process therefore counts as started:
//!
//! * after 3 s, once the process is idle and has a connection,
//! * after 15 s, once the process is idle,
//! * after 45 s in any case, because a worker with a backlog is never idle.

use std::time::Duration;

use procfs::net::TcpState;
use procfs::process::{FDTarget, Process};
use procfs::{Current as _, Uptime};
use tokio::time::Instant;

use super::activity::{has_busy_thread, program_of};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The number of consecutive samples without a busy thread after which a process is idle.
const IDLE_SAMPLES: u32 = 4;

#[derive(Debug)]
pub(super) struct Startup {
    pid: i32,
    min_ready: Duration,
    sampled_at: Instant,
    idle_samples: u32,
    is_complete: bool,
}

impl Startup {
    pub(super) fn new(pid: i32, min_ready: Duration) -> Self {
        Self {
            pid,
            min_ready,
            sampled_at: Instant::now(),
            idle_samples: 0,
            is_complete: min_ready.is_zero(),
        }
    }

    /// Whether the process has finished starting. Takes a sample if one is due.
    pub(super) fn is_complete(&mut self) -> bool {
        if !self.is_complete && self.sampled_at.elapsed() >= SAMPLE_INTERVAL {
            self.sampled_at = Instant::now();
            let program = program_of(self.pid);
            self.idle_samples = if has_busy_thread(&program) {
                0
            } else {
                self.idle_samples + 1
            };

            // The kernel knows the age of a process that an earlier supervisor has started.
            let age = age_of(self.pid).unwrap_or_default();
            let is_idle = self.idle_samples >= IDLE_SAMPLES;
            self.is_complete = has_started(age, self.min_ready, is_idle, || {
                program.iter().any(|pid| has_connection(*pid))
            });
        }

        self.is_complete
    }
}

fn has_started(
    age: Duration,
    min_ready: Duration,
    is_idle: bool,
    is_connected: impl FnOnce() -> bool,
) -> bool {
    age >= min_ready * 3 || is_idle && (age >= min_ready || age >= min_ready / 5 && is_connected())
}

fn age_of(pid: i32) -> Option<Duration> {
    let ticks = crate::proc::stat(pid).ok()?.start_ticks;
    let started = Duration::from_millis(ticks * 1_000 / procfs::ticks_per_second());
    Uptime::current()
        .ok()?
        .uptime_duration()
        .checked_sub(started)
}

/// Whether the process has an established TCP connection.
fn has_connection(pid: i32) -> bool {
    let Ok(process) = Process::new(pid) else {
        return false;
    };

    let descriptors = process.fd().into_iter().flatten().flatten();
    let inodes: Vec<u64> = descriptors
        .filter_map(|descriptor| match descriptor.target {
            FDTarget::Socket(inode) => Some(inode),
            _ => None,
        })
        .collect();
    if inodes.is_empty() {
        return false;
    }

    let mut sockets = [process.tcp(), process.tcp6()]
        .into_iter()
        .flatten()
        .flatten();
    sockets.any(|socket| socket.state == TcpState::Established && inodes.contains(&socket.inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_idle_process_with_a_connection_starts_early() {
        let min_ready = Duration::from_secs(15);
        for (is_idle, is_connected, expected) in [
            (true, true, 3),
            (true, false, 15),
            (false, true, 45),
            (false, false, 45),
        ] {
            let first = (0..100).find(|seconds| {
                has_started(Duration::from_secs(*seconds), min_ready, is_idle, || {
                    is_connected
                })
            });
            assert_eq!(first, Some(expected), "{is_idle} {is_connected}");
        }
    }
}
