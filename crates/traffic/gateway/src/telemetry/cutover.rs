//! Per-thread cutover statistics for evidence reports: first success after a move or failover, held and
//! failed requests.

use std::time::Duration;

use dujiang_api::protocol::report::CutoverStats;
use dujiang_types::Epoch;
use jiff::Timestamp;

use crate::telemetry::counter::{Counter, micros};

/// How far back, in microseconds, failed requests are attributed to a new epoch. It is longer than failure detection
/// takes.
const LOOKBACK_US: u64 = 10_000_000;
/// How long after a move or failover the gateway keeps including that cutover's statistics in its reports to the
/// control plane.
const RETENTION: Duration = Duration::from_secs(60);

/// One worker thread's statistics of a unit's latest move or failover, for evidence reports: when requests succeeded
/// again, and how many were held or failed. Times are Unix microseconds; 0 means never.
#[derive(Debug, Default)]
pub(crate) struct CutoverCounters {
    epoch: Counter,
    /// The time at which this thread first had a routing table in which the unit serves under the new epoch, in Unix
    /// microseconds; 0 until then.
    routed_us: Counter,
    first_success_us: Counter,
    held: Counter,
    hold_longest_us: Counter,
    failed: Counter,
    last_failure_us: Counter,
}

impl CutoverCounters {
    /// Updates a unit's cutover statistics from a new routing table. A higher `epoch` starts the statistics of a new
    /// cutover. The first table in which the unit `serves` under that epoch sets the time at which routing resumed.
    pub(crate) fn record_route(&self, epoch: Epoch, serves: bool, now_us: impl FnOnce() -> u64) {
        if epoch.0 > self.epoch.get() {
            self.begin(epoch, now_us());
        } else if !serves || self.routed_us.get() > 0 {
            return;
        }
        if serves {
            self.routed_us.set(wall_us());
        }
    }

    fn begin(&self, epoch: Epoch, now_us: u64) {
        let recent = now_us.saturating_sub(self.last_failure_us.get()) <= LOOKBACK_US;
        if !recent {
            self.failed.set(0);
        }

        for count in [
            &self.routed_us,
            &self.first_success_us,
            &self.held,
            &self.hold_longest_us,
        ] {
            count.set(0);
        }

        self.epoch.set(epoch.0);
    }

    /// Adds a response to a unit's cutover statistics: a status of 500 or more as a failure, the first other status
    /// under the current epoch as the first success, and `held` as time spent waiting. Reads the clock only for a new
    /// epoch, a failure or the first success.
    pub(crate) fn record_response(
        &self,
        epoch: Epoch,
        status: u16,
        held: Duration,
        now_us: impl Fn() -> u64,
    ) {
        if epoch.0 > self.epoch.get() {
            self.begin(epoch, now_us());
        }

        if status >= 500 {
            let now_us = now_us();
            if now_us.saturating_sub(self.last_failure_us.replace(now_us)) > LOOKBACK_US {
                self.failed.set(0);
            }
            self.failed.add(1);
        } else if self.first_success_us.get() == 0 && epoch.0 == self.epoch.get() {
            self.first_success_us.set(now_us());
        }

        if !held.is_zero() {
            self.held.add(1);
            self.hold_longest_us
                .set(self.hold_longest_us.get().max(micros(held)));
        }
    }
}

/// Merges all threads' statistics of a unit's latest move or failover, for the report to the control plane. Returns
/// `None` if no epoch is known yet, or if that move or failover is older than `RETENTION`.
pub(crate) fn report<'a>(
    cutovers: impl Iterator<Item = &'a CutoverCounters>,
    now_us: u64,
) -> Option<CutoverStats> {
    let cutovers: Vec<&CutoverCounters> = cutovers.collect();
    let epoch = cutovers
        .iter()
        .map(|stats| stats.epoch.get())
        .max()
        .filter(|epoch| *epoch > 0)?;
    let current: Vec<&CutoverCounters> = cutovers
        .into_iter()
        .filter(|stats| stats.epoch.get() == epoch)
        .collect();

    let earliest = |field: fn(&CutoverCounters) -> &Counter| {
        let times = current.iter().map(|stats| field(stats).get());
        times.filter(|us| *us > 0).min()
    };
    let routed = earliest(|stats| &stats.routed_us);
    let retention_us = micros(RETENTION);
    if routed.is_some_and(|routed| now_us.saturating_sub(routed) > retention_us) {
        return None;
    }

    let sum = |field: fn(&CutoverCounters) -> &Counter| {
        current.iter().map(|stats| field(stats).get()).sum()
    };
    let at = |us: Option<u64>| {
        us.and_then(|us| Timestamp::from_microsecond(i64::try_from(us).ok()?).ok())
    };
    Some(CutoverStats {
        epoch: Epoch(epoch),
        routed_at: at(routed),
        first_success_at: at(earliest(|stats| &stats.first_success_us)),
        held: sum(|stats| &stats.held),
        longest_hold_us: current
            .iter()
            .map(|stats| stats.hold_longest_us.get())
            .max()
            .unwrap_or_default(),
        failed: sum(|stats| &stats.failed),
    })
}

/// The current time of the system clock, in microseconds since the Unix epoch.
pub(crate) fn wall_us() -> u64 {
    u64::try_from(Timestamp::now().as_microsecond()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000_000;

    #[test]
    fn new_epoch_inherits_recent_failures() {
        let stats = CutoverCounters::default();
        let held = Duration::from_millis(120);
        stats.record_response(Epoch(1), 200, Duration::ZERO, || START);
        stats.record_response(Epoch(1), 503, Duration::ZERO, || START);
        let long_after = START + LOOKBACK_US + 1;
        stats.record_response(Epoch(1), 504, held, || long_after);
        stats.record_response(Epoch(2), 201, held, || long_after + 2_000_000);
        stats.record_response(Epoch(2), 200, Duration::from_millis(80), || {
            long_after + 3_000_000
        });
        // A late response under the old epoch is not a success of the new home.
        stats.record_response(Epoch(1), 200, Duration::ZERO, || long_after + 1);
        let report = report([&stats].into_iter(), long_after).unwrap();
        assert_eq!((report.epoch, report.held, report.failed), (Epoch(2), 2, 1));
        assert_eq!(report.longest_hold_us, 120_000);
        let first = report.first_success_at.unwrap().as_microsecond();
        assert_eq!(u64::try_from(first).unwrap(), long_after + 2_000_000);

        stats.record_response(Epoch(3), 200, Duration::ZERO, || {
            long_after + 2 * LOOKBACK_US
        });
        assert_eq!(
            super::report([&stats].into_iter(), START).unwrap().failed,
            0,
            "old failures expire"
        );
    }

    #[test]
    fn merges_threads_and_expires() {
        let one = CutoverCounters::default();
        let two = CutoverCounters::default();
        let lagging = CutoverCounters::default();
        for (stats, us) in [(&one, START + 5), (&two, START)] {
            stats.record_response(Epoch(4), 200, Duration::from_millis(us - START + 1), || us);
        }
        lagging.record_response(Epoch(3), 500, Duration::from_secs(9), || START);
        let all = || [&one, &two, &lagging].into_iter();
        let merged = report(all(), START).unwrap();
        assert_eq!(
            (merged.held, merged.failed, merged.longest_hold_us),
            (2, 0, 6_000)
        );
        assert_eq!(
            merged.first_success_at.unwrap().as_microsecond(),
            i64::try_from(START).unwrap()
        );
        assert_eq!(merged.routed_at, None);

        one.record_route(Epoch(4), false, || START);
        assert_eq!(report(all(), START).unwrap().routed_at, None, "it is held");
        one.record_route(Epoch(4), true, || START);
        let routed = report(all(), wall_us()).unwrap().routed_at.unwrap();
        one.record_route(Epoch(4), true, || START);
        assert_eq!(
            report(all(), wall_us()).unwrap().routed_at,
            Some(routed),
            "the first time counts"
        );
        assert_eq!(report(all(), wall_us() + 2 * micros(RETENTION)), None);
        assert_eq!(
            report([&CutoverCounters::default()].into_iter(), START),
            None
        );
    }
}
