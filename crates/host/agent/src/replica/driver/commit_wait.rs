//! Detects a primary whose commits wait too long for a standby that is connected, but slow.
//!
//! A commit returns only after a standby has flushed all earlier WAL. A slow network or a slow disk of the standbys can
//! therefore stop all commits, although every process runs, the write probe succeeds, and reads are answered.
//!
//! For example, the primary has flushed its WAL up to 0/5000000 at 10:00:00. If no member of the sync set has reached
//! that position at 10:00:08, a commit of 10:00:00 is still waiting, and so is every later commit.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dujiang_api::protocol::report::StandbyReport;
use dujiang_api::unit::SyncSet;
use dujiang_types::{DcId, Lsn};
use dujiang_unit::agent::Process;
use tokio::time::Instant;

/// The wait from which commits count as stalled. It is just below the 10 s after which a gateway fails a request.
const STALL_MIN: Duration = Duration::from_secs(8);
/// A stall ends when the standbys acknowledge WAL that was written at least this long after the last long wait. If a
/// second stall follows at once, no client can commit between the two stalls.
const RECOVERY_MIN: Duration = Duration::from_secs(2);

/// The recent WAL positions of a primary, from which the wait of its commits follows.
#[derive(Debug, Default)]
pub(super) struct CommitWait {
    /// The primary's flush positions with the times of their observation, oldest first. Only the first sample can be
    /// `STALL_MIN` old.
    samples: VecDeque<(Instant, Lsn)>,
    /// When commits were last seen to have waited for `STALL_MIN`. `None` once that stall has ended.
    stalled_at: Option<Instant>,
}

impl CommitWait {
    /// Records a fresh observation of PostgreSQL. Returns whether commits are stalled: they have waited for a standby for
    /// `STALL_MIN`, and have not recovered since.
    pub(super) fn observe(&mut self, process: &Process, now: Instant) -> bool {
        match process {
            Process::Primary {
                applied: Some(set),
                position: Some(position),
                standbys,
                ..
            } if set.required_acks > 0 => {
                self.record(position.flushed, acknowledged(set, standbys), now)
            }
            // An overloaded primary misses some observations, and its commits keep waiting meanwhile.
            Process::Starting => self.stalled_at.is_some(),
            _ => {
                *self = Self::default();
                false
            }
        }
    }

    fn record(&mut self, flushed: Lsn, acknowledged: Lsn, now: Instant) -> bool {
        self.samples.push_back((now, flushed));

        let is_old = |at: Instant| now.duration_since(at) >= STALL_MIN;
        while self.samples.get(1).is_some_and(|(at, _)| is_old(*at)) {
            self.samples.pop_front();
        }

        let oldest = self.samples.front();
        if oldest.is_some_and(|(at, position)| is_old(*at) && *position > acknowledged) {
            self.stalled_at = Some(now);
        }

        self.stalled_at.take_if(|stalled_at| {
            self.samples.iter().any(|(at, position)| {
                *at >= *stalled_at + RECOVERY_MIN && *position <= acknowledged
            })
        });
        self.stalled_at.is_some()
    }
}

/// The position up to which enough members of the sync set have flushed the WAL; 0 if too few members are connected.
fn acknowledged(set: &SyncSet, standbys: &BTreeMap<DcId, StandbyReport>) -> Lsn {
    let members = set.members.iter().filter_map(|dc| standbys.get(dc));
    let mut positions: Vec<Lsn> = members.map(|standby| standby.flushed).collect();
    positions.sort_unstable();

    let index = positions.len().checked_sub(set.required_acks.into());
    let position = index.and_then(|index| positions.get(index));
    position.copied().unwrap_or(Lsn(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which commits count as stalled, after observations of (second, flushed, acknowledged).
    fn stalled_at(observations: &[(u64, u64, u64)]) -> Vec<u64> {
        let start = Instant::now();
        let mut wait = CommitWait::default();
        let mut seconds = Vec::new();
        for &(second, flushed, acknowledged) in observations {
            let now = start + Duration::from_secs(second);
            if wait.record(Lsn(flushed), Lsn(acknowledged), now) {
                seconds.push(second);
            }
        }

        seconds
    }

    #[test]
    fn commits_stall_although_a_slow_standby_advances() {
        let observations = [
            (0, 4_000, 100),
            (7, 4_010, 1_000),
            (8, 4_020, 2_000),
            (20, 4_030, 3_000),
            (21, 4_040, 4_020),
            (22, 4_050, 4_050),
        ];
        assert_eq!(stalled_at(&observations), [8, 20, 21]);
    }

    #[test]
    fn two_stalls_in_a_row_are_one_stall() {
        let observations = [
            (0, 4_000, 100),
            (8, 4_010, 3_000),
            (9, 4_010, 4_010),
            (10, 8_000, 4_100),
            (15, 8_010, 7_000),
            (16, 8_020, 8_000),
        ];
        assert_eq!(stalled_at(&observations), [8, 9, 10, 15]);
    }

    #[test]
    fn wait_counts_from_the_write_and_not_from_the_previous_acknowledgement() {
        let observations = [
            (0, 4_000, 100),
            (1, 8_000, 200),
            (7, 8_010, 4_000),
            (9, 8_020, 5_000),
        ];
        assert_eq!(stalled_at(&observations), [9]);
    }

    #[test]
    fn short_lag_and_missed_observations_are_no_stall() {
        let lagging: Vec<_> = (7..60).map(|second| (second, second, second - 7)).collect();
        assert!(stalled_at(&lagging).is_empty());
        assert!(stalled_at(&[(0, 200, 100), (60, 9_000, 8_900)]).is_empty());
    }

    #[test]
    fn only_the_required_members_acknowledge() {
        let dc = |name| DcId::new(name).unwrap();
        let standbys = [("a", 100), ("b", 200), ("outsider", 300)].map(|(name, flushed)| {
            let report = StandbyReport {
                streaming: true,
                flushed: Lsn(flushed),
                lag_bytes: 0,
            };
            (dc(name), report)
        });
        let standbys = BTreeMap::from(standbys);

        for (required_acks, expected) in [(1, 200), (2, 100), (3, 0)] {
            let set = SyncSet {
                members: ["a", "b", "absent"].map(dc).into(),
                required_acks,
            };
            assert_eq!(acknowledged(&set, &standbys), Lsn(expected));
        }
    }
}
