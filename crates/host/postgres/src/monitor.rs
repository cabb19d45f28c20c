//! Tracks damage indicators and replay lag across the observations of one data directory.

use dujiang_api::postgres::health::{Replay, ReplayMode};
use dujiang_types::{Lsn, Position};
use dujiang_unit::agent::Process;
use dujiang_unit::damage::{Detector, ends_record};

/// The signs of damage and the WAL replay lag that the agent has observed for a replica's data directory. The value is
/// reset when the data is replaced.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) detector: Detector,
    /// The byte offset in the log file at which the current server's output begins. `None` once the server has been a
    /// primary, because applications can write misleading text to a primary's log.
    pub(crate) log_from: Option<u64>,
    pub(crate) mode: ReplayMode,
    pub(crate) replay: Option<Replay>,
    /// Whether replay waits for a query, because of a recovery conflict.
    pub(crate) is_replay_blocked: bool,
    /// Whether the replica is known to be outside its primary's region.
    pub(crate) is_remote: bool,
    /// A WAL position that was received but not yet replayed, and when it was first seen, in milliseconds of
    /// `CLOCK_BOOTTIME`. The time since then is the replay lag. `None` if no WAL is waiting.
    pub(crate) waiting: Option<(Lsn, u64)>,
}

impl Monitor {
    pub(crate) fn new(flushed: Position) -> Self {
        Self {
            detector: Detector::new(flushed),
            ..Self::default()
        }
    }

    pub(crate) fn measure_replay(&mut self, process: &Process, now_ms: u64) -> Option<Replay> {
        let waiting = self.waiting.take();
        let Process::Standby {
            position, replayed, ..
        } = process
        else {
            return None;
        };

        let end = position.unwrap_or_default();
        let replayed = replayed.unwrap_or_default();
        let newest = ends_record(end).then_some((end.flushed, now_ms));
        self.waiting = waiting
            .into_iter()
            .chain(newest)
            .find(|(at, _)| *at > replayed);

        Some(Replay {
            mode: self.mode,
            lag_bytes: end.flushed.0.saturating_sub(replayed.0),
            lag_ms: self
                .waiting
                .map_or(0, |(_, since_ms)| now_ms.saturating_sub(since_ms)),
        })
    }
}
