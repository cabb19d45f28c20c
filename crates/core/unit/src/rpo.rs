//! Computes a unit's current RPO: whether it is fully replicated, and the replication lag of each standby.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::unit::Durability;
use dujiang_api::unit::rpo::{
    CurrentRpo, DurabilityView, PotentialDataLoss, ReplicaStats, ReplicationLag,
};
use dujiang_types::{DcId, Epoch, Lsn};
use jiff::Timestamp;

use crate::controller::{View, automatic_target, can_prove_no_loss, is_unusable};
use crate::durability::may_commit_alone;
pub use crate::durability::{FULLY_REPLICATED, durability};

/// Samples retained per primary. The last two minutes are kept in full; older samples are thinned out, so lag
/// can be estimated for a standby that has been down for days.
const SAMPLES_MAX: usize = 512;

/// The primary's WAL position and write count at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    at_ms: u64,
    /// When the first report with this position arrived. A later report may only repeat it, because the primary has not
    /// answered its agent since.
    first_at_ms: u64,
    flushed: Lsn,
    writes: Option<u64>,
}

/// Estimates replication lag from the reported WAL positions of a unit's replicas. Held in memory only.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LagTracker {
    /// The epoch of the sampled primary.
    epoch: Epoch,
    home: Option<DcId>,
    samples: VecDeque<Sample>,
    /// Each replica's WAL flush position on the timeline of the sampled epoch.
    flushed: BTreeMap<DcId, Lsn>,
    /// Write counts of the replicas that have replayed all their WAL.
    write_counts: BTreeMap<DcId, u64>,
}

impl LagTracker {
    /// Updates the lag estimate from the report of the replica in `dc`. A primary's report adds a sample of its WAL
    /// position, and a new epoch discards all earlier samples. A standby's report advances that standby's position.
    pub fn observe(
        &mut self,
        dc: &DcId,
        report: &ReplicaReport,
        stats: &ReplicaStats,
        now_ms: u64,
    ) {
        let Some(position) = report.position else {
            return;
        };
        if let ReplicaState::Primary {
            epoch, standbys, ..
        } = &report.state
        {
            if *epoch < self.epoch {
                return;
            }

            if *epoch > self.epoch {
                *self = Self {
                    epoch: *epoch,
                    ..Self::default()
                };
            }

            self.home = Some(dc.clone());
            for (standby, seen) in standbys {
                self.advance(standby, seen.flushed.min(position.flushed));
            }

            let last = self.samples.back();
            let repeated = last.filter(|last| last.flushed == position.flushed);
            self.push(Sample {
                at_ms: now_ms,
                first_at_ms: repeated.map_or(now_ms, |last| last.first_at_ms),
                flushed: position.flushed,
                writes: stats.transactions,
            });
        } else if u64::from(position.timeline) == self.epoch.0 + 1 {
            self.advance(dc, position.flushed);
            if let Some(writes) = stats.transactions
                && report.replayed == Some(position.flushed)
            {
                self.write_counts.insert(dc.clone(), writes);
            }
        }
    }

    fn advance(&mut self, dc: &DcId, flushed: Lsn) {
        let reached = self.flushed.entry(dc.clone()).or_default();
        if flushed > *reached {
            *reached = flushed;
            self.write_counts.remove(dc);
        }
    }

    fn push(&mut self, sample: Sample) {
        if self.samples.len() == SAMPLES_MAX {
            // Drop every second sample of the older half.
            let mut index = 0;
            self.samples.retain(|_| {
                index += 1;
                index > SAMPLES_MAX / 2 || index % 2 == 1
            });
        }
        self.samples.push_back(sample);
    }

    /// A standby's lag relative to the primary's last report. `None` if either position is unknown.
    pub fn lag(&self, dc: &DcId) -> Option<ReplicationLag> {
        let last = self.samples.back()?;
        let reached = *self.flushed.get(dc)?;
        if reached >= last.flushed {
            return Some(ReplicationLag {
                bytes: 0,
                lag_ms: 0,
                transactions: last.writes.map(|_| 0),
            });
        }

        let (at_ms, writes) = self.interpolate(reached);
        let writes = self.write_counts.get(dc).copied().or(writes);
        Some(ReplicationLag {
            bytes: last.flushed.0 - reached.0,
            lag_ms: last.at_ms.saturating_sub(at_ms),
            transactions: last
                .writes
                .zip(writes)
                .map(|(home, replica)| home.saturating_sub(replica)),
        })
    }

    /// The time and write count at which the primary was at `position`, interpolated linearly and rounded
    /// down.
    fn interpolate(&self, position: Lsn) -> (u64, Option<u64>) {
        let after = self
            .samples
            .partition_point(|sample| sample.flushed <= position);
        let Some(next) = self.samples.get(after) else {
            return (0, None);
        };

        let Some(before) = after
            .checked_sub(1)
            .and_then(|before| self.samples.get(before))
        else {
            // The position precedes all samples, so the oldest one gives a lower bound on the lag.
            return (next.at_ms, next.writes);
        };

        let part = position.0 - before.flushed.0;
        let whole = next.flushed.0 - before.flushed.0;
        let between = |from: u64, to: u64| from + proportion(to.saturating_sub(from), part, whole);
        let writes = before
            .writes
            .zip(next.writes)
            .map(|(from, to)| between(from, to));

        (between(before.at_ms, next.at_ms), writes)
    }

    /// When the primary first reported the last of its positions that the standby in `dc` has reached. Unlike the lag,
    /// this time is not interpolated, because commits need not be spread evenly between two reports.
    fn complete_until_ms(&self, dc: &DcId) -> Option<u64> {
        let reached = *self.flushed.get(dc)?;
        let after = self
            .samples
            .partition_point(|sample| sample.flushed <= reached);
        Some(self.samples.get(after.checked_sub(1)?)?.first_at_ms)
    }

    /// The lag of every standby with a known position.
    fn all_lags(&self) -> BTreeMap<DcId, ReplicationLag> {
        let others = self
            .flushed
            .keys()
            .filter(|dc| self.home.as_ref() != Some(*dc));
        others
            .filter_map(|dc| Some((dc.clone(), self.lag(dc)?)))
            .collect()
    }

    /// The time of the primary's last report, in milliseconds on the control server's monotonic clock; `None` if no
    /// primary has reported.
    pub fn last_report_ms(&self) -> Option<u64> {
        self.samples.back().map(|sample| sample.at_ms)
    }
}

/// `of * part / whole`, rounded down, without overflow.
fn proportion(of: u64, part: u64, whole: u64) -> u64 {
    let scaled = u128::from(of) * u128::from(part) / u128::from(whole.max(1));
    u64::try_from(scaled).unwrap_or(of)
}

/// The time before which the standby in `dc` has every commit of the primary; `None` if no such time is known.
///
/// The lag is no bound of a loss, because the primary commits between its reports, and for as long as it runs after its
/// last report. For example, a standby has the position that the primary reported at 09:00:00. Its lag is zero, and the
/// commits from 09:00:00 until the primary fails at 09:00:02 are lost.
fn complete_until(view: &View, progress: &LagTracker, dc: &DcId) -> Option<Timestamp> {
    let age_ms = view.now_ms.saturating_sub(progress.complete_until_ms(dc)?);
    // The agent read the position some time before its report arrived.
    let age = Duration::from_millis(age_ms.saturating_add(view.timing.fresh_ms));
    view.wall.checked_sub(age).ok()
}

/// Why a primary in `to` could not commit after the loss of the home: no other reachable replica may be its standby.
fn missing_standby(view: &View, to: &DcId) -> Option<String> {
    let spec = &view.unit.spec;
    let has_standby = view
        .others()
        .any(|dc| dc != to && view.is_elsewhere(dc) && view.fresh(dc).is_some());
    let needs_standby = spec.durability == Durability::Synchronous
        && !may_commit_alone(spec, &view.unit.status, to);

    (needs_standby && !has_standby)
        .then(|| format!("{to} would have no standby that may acknowledge its commits"))
}

/// The data at risk and the failover target if the home were lost now.
pub fn current_rpo(view: &View, progress: &LagTracker) -> CurrentRpo {
    let status = &view.unit.status;
    let existing = status
        .conditions
        .iter()
        .find(|condition| condition.kind == FULLY_REPLICATED);
    let (replicated, reason) = durability(&view.unit.spec, status);

    // The record says what is configured; only a current report shows that it is in force.
    let unobserved = match view.fresh(&status.home) {
        Some(report) => report.error.clone(),
        None => Some(format!("the agent in {} is not reporting", status.home)),
    };
    let durability = match unobserved {
        Some(reason) if replicated == ConditionStatus::True => DurabilityView {
            fully_replicated: ConditionStatus::Unknown,
            since: None,
            reason,
        },
        _ => DurabilityView {
            fully_replicated: replicated,
            since: existing
                .filter(|condition| condition.status == replicated)
                .map(|condition| condition.since),
            reason,
        },
    };

    let lag = progress.all_lags();
    let min_lag = lag.values().min_by_key(|lag| lag.bytes).copied();
    let synchronous = status
        .desired_set()
        .is_some_and(|set| set.required_acks > 0);
    let no_lag = ReplicationLag {
        transactions: min_lag.and_then(|lag| lag.transactions.map(|_| 0)),
        ..ReplicationLag::default()
    };

    let is_lossless = status.open_unverified().is_none() && synchronous && can_prove_no_loss(view);
    let at_risk = is_lossless.then_some(no_lag);
    let at_risk_since = if is_lossless {
        None
    } else {
        // Operators would promote the most advanced standby that they can reach.
        view.others()
            .filter(|dc| view.is_elsewhere(dc))
            .filter(|dc| view.fresh(dc).is_some_and(|report| !is_unusable(report)))
            .filter_map(|dc| complete_until(view, progress, dc))
            .max()
    };
    let (to, reason) = match automatic_target(view) {
        Ok(to) => (Some(to), String::new()),
        Err(rejection) => (None, rejection.to_string()),
    };

    CurrentRpo {
        durability,
        automatic: to.is_some(),
        obstacle: to.as_ref().and_then(|to| missing_standby(view, to)),
        to,
        reason,
        at_risk_bytes: at_risk.map(|lag| lag.bytes),
        at_risk,
        at_risk_since,
        lag,
    }
}

/// Bounds the data that a forced promotion of the replica in `to` may lose, for the approver. `reason` explains why loss
/// cannot be ruled out.
pub fn potential_data_loss(
    view: &View,
    progress: &LagTracker,
    to: &DcId,
    reason: String,
) -> PotentialDataLoss {
    // A primary that is only cut off keeps committing, because its standbys extend its lease.
    let unreported_ms = progress
        .last_report_ms()
        .map_or(view.timing.lease_ms, |at_ms| {
            view.now_ms.saturating_sub(at_ms)
        });

    PotentialDataLoss {
        to: to.clone(),
        since: complete_until(view, progress, to),
        lag: progress.lag(to),
        unreported_ms,
        reason,
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::postgres::health::ReplicaHealth;
    use dujiang_api::protocol::report::{DataState, StandbyReport};
    use dujiang_types::{Position, Revision};

    use super::*;

    fn dc(name: &str) -> DcId {
        DcId::new(name).unwrap()
    }

    fn report(state: ReplicaState, timeline: u32, flushed: u64) -> ReplicaReport {
        ReplicaReport {
            revision: Revision(1),
            epoch_seen: Epoch(0),
            data: DataState::Present {
                primary_epoch: None,
            },
            health: ReplicaHealth::default(),
            state,
            position: Some(Position {
                timeline,
                flushed: Lsn(flushed),
            }),
            replayed: Some(Lsn(flushed)),
            promised_ms: 0,
            note: String::new(),
            error: None,
            drift: Vec::new(),
            unverified: None,
            loss_history: None,
            declined_move: None,
            unlogged_tables: Vec::new(),
        }
    }

    fn home(epoch: u64, flushed: u64, standbys: &[(&str, u64)]) -> ReplicaReport {
        let standby = |(name, flushed): &(&str, u64)| {
            (
                dc(name),
                StandbyReport {
                    streaming: true,
                    flushed: Lsn(*flushed),
                    lag_bytes: 0,
                },
            )
        };

        let standbys = standbys.iter().map(standby).collect();
        let state = ReplicaState::Primary {
            epoch: Epoch(epoch),
            open: true,
            confirmed: None,
            standbys,
        };

        report(state, u32::try_from(epoch).unwrap() + 1, flushed)
    }

    fn with_writes(writes: u64) -> ReplicaStats {
        ReplicaStats {
            transactions: Some(writes),
            ..ReplicaStats::default()
        }
    }

    #[test]
    fn interpolates_lag() {
        let mut progress = LagTracker::default();
        progress.observe(
            &dc("a"),
            &home(1, 1_000, &[("b", 1_000), ("c", 900)]),
            &with_writes(10),
            1_000,
        );
        assert_eq!(
            progress.lag(&dc("b")),
            Some(ReplicationLag {
                transactions: Some(0),
                ..ReplicationLag::default()
            })
        );

        // c's position precedes all samples, so the oldest one is used.
        let first = ReplicationLag {
            bytes: 100,
            lag_ms: 0,
            transactions: Some(0),
        };
        assert_eq!(progress.lag(&dc("c")), Some(first));

        progress.observe(
            &dc("a"),
            &home(1, 2_000, &[("b", 1_500)]),
            &with_writes(20),
            2_000,
        );

        // Halfway between two samples.
        let half = ReplicationLag {
            bytes: 500,
            lag_ms: 500,
            transactions: Some(5),
        };
        assert_eq!(progress.lag(&dc("b")), Some(half));

        // c is disconnected: its last position remains while the primary advances.
        let away = ReplicationLag {
            bytes: 1_100,
            lag_ms: 1_000,
            transactions: Some(10),
        };
        assert_eq!(progress.lag(&dc("c")), Some(away));
        assert_eq!(progress.lag(&dc("d")), None);
        assert_eq!(progress.last_report_ms(), Some(2_000));
    }

    #[test]
    fn uses_detached_replica_position() {
        let mut progress = LagTracker::default();
        progress.observe(
            &dc("a"),
            &home(1, 1_000, &[("b", 500)]),
            &with_writes(10),
            1_000,
        );
        progress.observe(
            &dc("a"),
            &home(1, 2_000, &[("b", 500)]),
            &with_writes(20),
            2_000,
        );

        let detached = ReplicaState::Detached { epoch: Epoch(2) };
        progress.observe(
            &dc("b"),
            &report(detached.clone(), 2, 1_800),
            &with_writes(17),
            3_000,
        );

        let own = ReplicationLag {
            bytes: 200,
            lag_ms: 200,
            transactions: Some(3),
        };
        assert_eq!(progress.lag(&dc("b")), Some(own));

        // Positions on another timeline are ignored.
        progress.observe(
            &dc("c"),
            &report(detached, 1, 1_900),
            &with_writes(19),
            3_000,
        );
        assert_eq!(progress.lag(&dc("c")), None);

        // A new epoch resets the tracker, and late reports of the old one are ignored.
        progress.observe(&dc("b"), &home(2, 1_900, &[]), &with_writes(17), 4_000);
        progress.observe(&dc("a"), &home(1, 9_000, &[]), &with_writes(90), 5_000);
        assert_eq!(
            (progress.lag(&dc("b")), progress.last_report_ms()),
            (None, Some(4_000))
        );
    }

    #[test]
    fn bounds_samples_and_keeps_oldest() {
        let mut progress = LagTracker::default();
        progress.observe(&dc("a"), &home(1, 0, &[("b", 0)]), &with_writes(0), 0);
        for index in 1..100_000 {
            progress.observe(
                &dc("a"),
                &home(1, index * 10, &[]),
                &with_writes(index),
                index * 500,
            );
        }

        assert!(progress.samples.len() <= SAMPLES_MAX);
        let lag = progress.lag(&dc("b")).unwrap();
        assert_eq!((lag.lag_ms, lag.transactions), (99_999 * 500, Some(99_999)));
    }
}
