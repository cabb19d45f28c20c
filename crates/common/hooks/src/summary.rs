//! Computes operation counts, latency percentiles and write gaps of one run from its journal.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::time::Duration;

use dujiang_types::{DcId, Failure, UnitId};
use hdrhistogram::Histogram;
use serde::Serialize;

use crate::journal::{self, Ended, Line, Outcome, Sent};
use crate::write_gap::{WriteGap, WriteGaps};

/// The results of one run of a workload as its clients saw them: operation counts, latencies and outages, in total and
/// for each unit.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Summary {
    /// The name of the summarized run, which is the prefix of all its idempotency keys.
    pub run: String,
    /// The duration of the run in seconds, from the first request to the last response, excluding setup.
    pub seconds: f64,
    /// The number of operations that the workload skipped because too many were in flight.
    pub not_started: u64,
    /// The statistics of the requests to all units together.
    pub total: UnitSummary,
    /// Statistics by the unit that each request was routed to.
    pub units: BTreeMap<UnitId, UnitSummary>,
}

/// The operation counts, latencies and longest outage that a workload's clients saw for one unit, or for all units
/// together.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct UnitSummary {
    /// The number of operations that were sent. An operation counts once, however often it was retried.
    pub operations: u64,
    /// The number of operations that ended with a successful response.
    pub acknowledged: u64,
    /// The number of operations that were rejected, and are known to have had no effect.
    pub rejected: u64,
    /// The number of operations of which the client never learned whether they were executed.
    pub unknown: u64,
    /// The number of rejected operations for each error code.
    pub rejections: BTreeMap<String, u64>,
    /// The number of attempts with an unknown outcome or a transient rejection, even if a later retry succeeded.
    pub failed_requests: u64,
    /// The number of attempts with an unknown outcome or a transient rejection, by the data center of the gateway that
    /// was used.
    pub failed_requests_via: BTreeMap<DcId, u64>,
    /// How many times a gateway refused a connection, so that the client tried the next gateway.
    pub skipped_gateways: u64,
    /// Latency of acknowledged and rejected operations, including retries.
    pub latency: Latency,
    /// The longest interval in which no write was acknowledged, in milliseconds. This measures an outage as clients saw
    /// it.
    pub longest_gap_ms: f64,
    /// The start of the longest write gap, in seconds since the first request.
    pub longest_gap_at_s: f64,
}

/// Latency percentiles in milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize)]
pub struct Latency {
    /// The median latency, in milliseconds.
    pub p50_ms: f64,
    /// The latency that 99 % of the measurements did not exceed, in milliseconds.
    pub p99_ms: f64,
    /// The highest measured latency, in milliseconds.
    pub max_ms: f64,
}

/// A histogram that records request latencies with three significant digits, from which percentiles are computed.
#[derive(Debug, Clone)]
pub struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    fn default() -> Self {
        const DAY_US: u64 = 86_400_000_000;
        Self(Histogram::new_with_max(DAY_US, 3).expect("the bounds are valid"))
    }
}

impl LatencyHistogram {
    /// Adds one latency to the histogram. A latency of more than a day is recorded as one day.
    pub fn record(&mut self, latency: Duration) {
        self.0
            .saturating_record(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the median, the 99th percentile and the maximum of the recorded latencies; all zero if nothing was
    /// recorded.
    pub fn percentiles(&self) -> Latency {
        let [p50_ms, p99_ms, max_ms] = [0.5, 0.99, 1.0].map(|quantile| {
            milliseconds(Duration::from_micros(self.0.value_at_quantile(quantile)))
        });
        Latency {
            p50_ms,
            p99_ms,
            max_ms,
        }
    }
}

impl Summary {
    /// The column headings for the table of a run's statistics, in the order of the cells in [`Self::rows`].
    pub const HEADINGS: [&str; 9] = [
        "UNIT",
        "ACKNOWLEDGED",
        "REJECTED",
        "UNKNOWN",
        "FAILED REQUESTS",
        "P50 MS",
        "P99 MS",
        "MAX MS",
        "WRITE GAP MS",
    ];

    /// Formats the run's counts, latencies and longest write gap as table rows: one row per unit, and one for the
    /// total.
    pub fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        let units = self.units.iter().map(|(name, unit)| (name.as_str(), unit));
        units.chain([("total", &self.total)]).map(|(name, unit)| {
            let counts = [
                unit.acknowledged,
                unit.rejected,
                unit.unknown,
                unit.failed_requests,
            ]
            .map(|count| count.to_string());
            let times = [
                unit.latency.p50_ms,
                unit.latency.p99_ms,
                unit.latency.max_ms,
                unit.longest_gap_ms,
            ]
            .map(|ms| format!("{ms:.1}"));

            [name.to_owned()]
                .into_iter()
                .chain(counts)
                .chain(times)
                .collect()
        })
    }
}

/// Reads the journal at `path`, and computes the operation counts, latencies and longest outage of the load named
/// `run`. The requests that set up test data are excluded.
pub fn of_run(path: &Path, run: &str) -> Result<Summary, Failure> {
    let mut scan = Scan::new(run);
    journal::scan(path, |line| scan.take(line))?;
    Ok(scan.summary())
}

/// What the journal has shown so far about one operation, while the journal is being summarized. Later lines may add
/// further attempts.
struct PendingOperation {
    unit: UnitId,
    first_sent_us: u64,
    write: bool,
    /// An attempt had an unknown outcome, so a later transient rejection does not resolve the operation.
    uncertain: bool,
    last: Option<(u64, Outcome)>,
}

#[derive(Default)]
struct Accumulator {
    summary: UnitSummary,
    latency: LatencyHistogram,
}

#[derive(Default)]
struct Scan {
    run: String,
    operations: HashMap<String, PendingOperation>,
    units: BTreeMap<UnitId, Accumulator>,
    total: Accumulator,
    /// Tracks the intervals without an acknowledged write, for each unit. The key `None` stands for all units together.
    gaps: WriteGaps<Option<UnitId>>,
    first_us: Option<u64>,
    last_us: u64,
}

impl Scan {
    fn new(run: &str) -> Self {
        Self {
            run: run.to_owned(),
            ..Self::default()
        }
    }

    /// Whether the key belongs to a measured operation of this run, rather than to its setup. Measured keys have the
    /// form `RUN-NUMBER`.
    fn is_measured(&self, key: &str) -> bool {
        let rest = key
            .strip_prefix(&self.run)
            .and_then(|rest| rest.strip_prefix('-'));
        rest.is_some_and(|rest| rest.bytes().all(|byte| byte.is_ascii_digit()))
    }

    fn take(&mut self, line: Line) {
        match line {
            Line::Sent(sent) if self.is_measured(&sent.key) => self.sent(sent),
            Line::Ended(ended) if self.is_measured(&ended.key) => self.ended(ended),
            Line::Header(_) | Line::Sent(_) | Line::Ended(_) => {}
        }
    }

    fn sent(&mut self, sent: Sent) {
        self.first_us.get_or_insert(sent.at_us);
        let write = sent.write;
        if write {
            for scope in [None, Some(sent.unit.clone())] {
                self.gaps.sent(scope, sent.attempt, sent.at_us);
            }
        }

        self.operations
            .entry(sent.key)
            .or_insert_with(|| PendingOperation {
                unit: sent.unit,
                first_sent_us: sent.at_us,
                write,
                uncertain: false,
                last: None,
            });
    }

    fn ended(&mut self, ended: Ended) {
        self.last_us = self.last_us.max(ended.at_us);
        let Some(operation) = self.operations.get_mut(&ended.key) else {
            return;
        };

        let is_write = operation.write && matches!(ended.outcome, Outcome::Acknowledged(_));
        let unit = self.units.entry(ended.unit.clone()).or_default();
        for (scope, accumulator) in [(None, &mut self.total), (Some(ended.unit.clone()), unit)] {
            accumulator.attempt(&ended);
            if is_write {
                accumulator.record_gap(self.gaps.acknowledged(scope, ended.at_us));
            }
        }

        operation.uncertain |= matches!(ended.outcome, Outcome::Unknown { .. });
        operation.last = Some((ended.at_us, ended.outcome));
    }

    fn summary(mut self) -> Summary {
        for operation in self.operations.into_values() {
            for accumulator in [
                &mut self.total,
                self.units.entry(operation.unit.clone()).or_default(),
            ] {
                accumulator.operation(&operation);
            }
        }

        for (scope, gap) in self.gaps.last() {
            let accumulator = match scope {
                Some(unit) => self.units.entry(unit).or_default(),
                None => &mut self.total,
            };
            accumulator.record_gap(gap);
        }

        let started_at = self.first_us.unwrap_or_default();
        Summary {
            run: self.run,
            seconds: Duration::from_micros(self.last_us.saturating_sub(started_at)).as_secs_f64(),
            not_started: 0,
            total: self.total.finish(started_at),
            units: self
                .units
                .into_iter()
                .map(|(unit, accumulator)| (unit, accumulator.finish(started_at)))
                .collect(),
        }
    }
}

impl Accumulator {
    fn attempt(&mut self, ended: &Ended) {
        self.summary.skipped_gateways +=
            u64::try_from(ended.skipped_gateways.len()).unwrap_or_default();
        if ended.outcome.is_failure() {
            self.summary.failed_requests += 1;
            if let Some(dc) = &ended.gateway {
                *self
                    .summary
                    .failed_requests_via
                    .entry(dc.clone())
                    .or_default() += 1;
            }
        }
    }

    fn record_gap(&mut self, gap: WriteGap) {
        let gap_ms = milliseconds(gap.length());
        if gap_ms > self.summary.longest_gap_ms {
            self.summary.longest_gap_ms = gap_ms;
            self.summary.longest_gap_at_s = Duration::from_micros(gap.from_us).as_secs_f64();
        }
    }

    fn operation(&mut self, operation: &PendingOperation) {
        self.summary.operations += 1;
        let ended_us = match &operation.last {
            Some((at_us, Outcome::Acknowledged(_))) => {
                self.summary.acknowledged += 1;
                Some(*at_us)
            }
            Some((at_us, Outcome::Rejected { code, transient }))
                if !(operation.uncertain && *transient) =>
            {
                self.summary.rejected += 1;
                *self.summary.rejections.entry(code.clone()).or_default() += 1;
                Some(*at_us)
            }
            _ => {
                self.summary.unknown += 1;
                None
            }
        };

        if let Some(at_us) = ended_us {
            self.latency.record(Duration::from_micros(
                at_us.saturating_sub(operation.first_sent_us),
            ));
        }
    }

    fn finish(self, start_us: u64) -> UnitSummary {
        let longest_gap_at_s = (self.summary.longest_gap_at_s
            - Duration::from_micros(start_us).as_secs_f64())
        .max(0.0);
        UnitSummary {
            latency: self.latency.percentiles(),
            longest_gap_at_s,
            ..self.summary
        }
    }
}

/// A duration in milliseconds, as reports show it.
pub fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{acknowledged, attempt, rejected, unknown};

    fn write(scan: &mut Scan, key: &str, number: u32, times: (u64, u64), outcome: Outcome) {
        for line in attempt(key, number, times, outcome) {
            scan.take(line);
        }
    }

    #[test]
    fn counts_operations_attempts_and_gaps() {
        let moved = || rejected(true);
        let mut scan = Scan::new("r");
        write(&mut scan, "r-c0-deposit", 1, (0, 500_000), acknowledged());
        write(&mut scan, "r-0", 1, (1_000_000, 1_010_000), acknowledged());
        write(&mut scan, "r-1", 1, (1_020_000, 1_030_000), unknown());
        write(&mut scan, "r-1", 2, (1_040_000, 3_010_000), acknowledged());
        write(&mut scan, "r-2", 1, (3_010_000, 3_020_000), rejected(false));
        write(&mut scan, "r-3", 1, (3_020_000, 3_030_000), unknown());
        write(&mut scan, "r-3", 2, (3_030_000, 3_040_000), moved());
        write(&mut scan, "r-4", 1, (3_020_000, 3_030_000), moved());

        let summary = scan.summary();
        let total = &summary.total;
        assert_eq!(
            (
                total.operations,
                total.acknowledged,
                total.rejected,
                total.unknown
            ),
            (5, 2, 2, 1)
        );
        assert_eq!(total.failed_requests, 4);
        assert!(
            (total.longest_gap_ms - 2000.0).abs() < 1.0,
            "{}",
            total.longest_gap_ms
        );
        assert!((total.longest_gap_at_s - 0.01).abs() < 0.001);
        assert!((total.latency.max_ms - 1990.0).abs() < 1.0);
        assert!((summary.seconds - 2.04).abs() < 0.001);
        assert_eq!(summary.units.len(), 1);
    }

    #[test]
    fn open_gap_ends_with_load() {
        let mut scan = Scan::new("r");
        write(&mut scan, "r-0", 1, (1_000_000, 1_010_000), acknowledged());
        for (key, attempt, sent_us) in [
            ("r-1", 1, 2_000_000),
            ("r-2", 1, 6_010_000),
            ("r-2", 2, 9_000_000),
        ] {
            write(
                &mut scan,
                key,
                attempt,
                (sent_us, sent_us),
                Outcome::Unknown {
                    reason: "reset".into(),
                },
            );
        }

        let summary = scan.summary();
        for unit in [
            &summary.total,
            &summary.units[&UnitId::new("unit-1").unwrap()],
        ] {
            assert!((unit.longest_gap_ms - 5000.0).abs() < 1.0, "{unit:?}");
            assert!((unit.longest_gap_at_s - 0.01).abs() < 0.001, "{unit:?}");
        }
    }
}
