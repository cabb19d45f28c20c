//! The result of a drill, its pass criteria and its measurements.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::unit::rpo::ReplicationLag;
use dujiang_hooks::protocol::{Findings, Measurement, count};
use dujiang_hooks::summary::Summary;
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use serde::Serialize;

use crate::outage::UnitOutage;

/// The result of a drill. Fields that do not apply to its scenario are empty.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// The description of the drill's scenario, such as `loss of chengdu-1`.
    pub subject: String,
    /// The slowest timing profile that any unit had at the time of the fault. The drill's limits depend on this
    /// profile.
    pub timing: TimingProfile,
    /// The number of processes that the drill killed; 0 if it killed none, or could not count them on remote hosts.
    pub killed: usize,
    /// The target in milliseconds for each unit's outage or, in a drill of planned moves, for the median hold. `None`
    /// if the scenario has no target, as for a region loss.
    pub limit_ms: Option<f64>,
    /// The outage and the failed requests of each unit, in a drill of a data center loss or a primary crash. Empty for
    /// other scenarios.
    pub units: BTreeMap<UnitId, UnitOutage>,
    /// The hold times and failed requests of each move, in a drill of planned moves. Empty for other scenarios.
    pub moves: Vec<MoveOutcome>,
    /// In a drill of planned moves, the median over all moves of the longest time that a write waited, in milliseconds.
    /// `None` for other scenarios.
    pub median_hold_ms: Option<f64>,
    /// In a region loss drill, the estimated and actual data loss of each unit whose home was in the lost region.
    pub losses: BTreeMap<UnitId, UnitLoss>,
    /// In a region loss drill, the names of the operations, such as forced promotions, that ran under four-eyes
    /// approval to recover the units.
    pub approved_operations: Vec<String>,
    /// The number of writes that were acknowledged between the forced promotions and the lost region's return.
    pub writes_without_region: Option<u64>,
    /// The seconds from the injection of the fault until every unit served again; `None` if that was not observed, or
    /// in a drill of planned moves.
    pub serving_after_s: Option<f64>,
    /// The seconds from the healing of the fault until the platform was healthy, with every replica rejoined; `None` if
    /// that was not observed, or in a drill of planned moves.
    pub healthy_after_s: Option<f64>,
    /// The messages of the drill's timeouts and other failures that are not data violations. Any entry makes the drill
    /// fail.
    pub failures: Vec<String>,
    /// The statistics of the drill's workload as its clients saw it, such as the numbers of acknowledged and failed
    /// requests.
    pub load: Summary,
    /// The result of verifying the application's data after the fault: the findings of the application's checker, with
    /// the workload's notes and measurements.
    pub verification: Findings,
    /// The reason why the checker could not run. The drill then fails, and `verification` says nothing about the data.
    pub unverified: Option<String>,
    /// The path of the signed HTML report; `None` if no evidence was submitted.
    pub evidence: Option<PathBuf>,
}

/// What clients experienced during one planned move of a drill: how long writes were held, and how many requests
/// failed.
#[derive(Debug, Clone, Serialize)]
pub struct MoveOutcome {
    /// The data center that ran the unit's primary before the move.
    pub from: DcId,
    /// The data center that runs the unit's primary after the move.
    pub to: DcId,
    /// The times at which the move was requested and completed, in microseconds on the clock of the workload's journal.
    /// Requests that overlap this interval are attributed to the move.
    #[serde(skip)]
    pub(crate) interval_us: (u64, u64),
    /// The time from the move's request to its completion, in milliseconds, including any aborted attempts.
    pub duration_ms: f64,
    /// The highest latency of an acknowledged write to the unit that overlapped the move, in milliseconds. It shows how
    /// long the gateways held requests.
    pub longest_hold_ms: f64,
    /// The longest time between two acknowledged writes to the unit that overlapped the move, in milliseconds.
    pub longest_gap_ms: f64,
    /// The number of the workload's requests, to any unit, that overlapped the move and failed.
    pub failed_requests: u64,
    /// How many attempts at this move were aborted before one succeeded.
    pub aborted: u32,
}

/// The estimated and the actual data loss of one unit in a region loss drill.
#[derive(Debug, Clone, Default, Serialize)]
pub struct UnitLoss {
    /// The control plane's reason for not failing the unit over automatically, so that the drill needed a forced
    /// promotion.
    pub blocked_by: String,
    /// The upper bound that was shown to the approver of the forced promotion: only commits since this time may be lost.
    /// `None` if no bound was known.
    pub at_risk_since: Option<Timestamp>,
    /// The replication lag at the primary's last report. The loss can be larger. `None` if the lag was unknown.
    pub estimate: Option<ReplicationLag>,
    /// How long the primary may have kept committing after its last report, in milliseconds. The estimate does not
    /// include the commits of that time.
    pub unreported_ms: u64,
    /// The data center that runs the unit's primary at the end of the drill.
    pub home_after: Option<DcId>,
    /// The number of application records that the unit actually lost, according to the loss manifests that its former
    /// primary wrote when it returned.
    pub lost: u64,
    /// The number of lost records whose writes had already been acknowledged to a client.
    pub acknowledged: u64,
}

/// Says by how much a measurement exceeds its limit, or returns `None` if it does not.
fn describe_excess(measurement: &Measurement) -> Option<String> {
    let Measurement {
        name, value, unit, ..
    } = measurement;
    let limit = measurement.limit?;

    // Rounding up keeps a value that is just over its limit from looking equal to the limit.
    let value = value.ceil();
    (!measurement.is_within()).then(|| format!("{name} was {value} {unit} (limit {limit})"))
}

impl Report {
    /// Lists the reasons why the drill has failed: first the invariant violations, then the reason why the data was not
    /// verified, and then the other failures. Empty if there are none.
    pub fn problems(&self) -> impl Iterator<Item = &String> {
        let violations = self.verification.violations.iter();
        violations.chain(&self.unverified).chain(&self.failures)
    }

    /// Whether the drill passed: the data was verified without a violation, and the platform recovered without another
    /// failure. Measurements over their limits do not count here; see [`Self::is_within_limits`].
    pub fn passed(&self) -> bool {
        self.verification.violation_count == 0 && self.problems().next().is_none()
    }

    /// Whether the drill passed with every measurement within its limit.
    pub fn is_within_limits(&self) -> bool {
        self.passed() && self.measurements().iter().all(Measurement::is_within)
    }

    /// Summarizes the drill in one sentence: whether data was lost or duplicated, followed by the first failure or the
    /// measurements over their limits. If the data was not verified or has violations, says only that.
    pub fn conclusion(&self) -> String {
        if let Some(cause) = &self.unverified {
            return format!("the data was not verified: {cause}");
        }

        let data = match (
            self.verification.violation_count,
            self.verification.writes.lost,
        ) {
            (0, 0) => "nothing lost or duplicated".to_owned(),
            (0, lost) => {
                format!(
                    "{lost} acknowledged writes lost, all listed in loss manifests; nothing duplicated"
                )
            }
            (violations, _) => return format!("{violations} invariant violations"),
        };

        if let Some(failure) = self.failures.first() {
            return format!("{data}; {failure}");
        }

        let measurements = self.measurements();
        let exceeded: Vec<String> = measurements.iter().filter_map(describe_excess).collect();
        if exceeded.is_empty() {
            return format!("{data}; fully recovered with all measurements within limits");
        }

        format!("{data}; fully recovered, but {}", exceeded.join("; "))
    }

    /// One line for the last event of the drill's operation: the longest outage or the median hold of moves, followed
    /// by the drill's conclusion.
    pub(crate) fn summary(&self) -> String {
        let worst = self
            .units
            .iter()
            .max_by(|left, right| left.1.outage_ms.total_cmp(&right.1.outage_ms));
        let outage = worst.map(|(unit, outage)| {
            format!(
                "longest outage {:.1} s in {unit} (timing profile {}); ",
                outage.outage_ms / 1000.0,
                self.timing
            )
        });

        let hold = self
            .median_hold_ms
            .map(|ms| format!("median hold {ms:.1} ms; "));
        outage.or(hold).unwrap_or_default() + &self.conclusion()
    }

    /// Lists all measurements of the drill, such as write gaps, failed requests and data loss, each with its limit if
    /// it has one. The evidence report records this list.
    pub fn measurements(&self) -> Vec<Measurement> {
        let ms = |name, value, limit| Measurement {
            name,
            value,
            unit: "ms".to_owned(),
            limit,
        };
        let failed = |name: String, value| Measurement {
            limit: Some(0.0),
            ..count(name, value, "requests")
        };

        let mut all = Vec::new();
        for (unit, outage) in &self.units {
            all.push(ms(
                format!("{unit}: longest write gap"),
                outage.outage_ms,
                self.limit_ms,
            ));
            if !outage.affected {
                all.push(failed(
                    format!("{unit}: failed requests of an unaffected unit"),
                    outage.failed_otherwise,
                ));
            }
        }

        if let Some(median) = self.median_hold_ms {
            all.push(ms(
                "median of the longest holds".to_owned(),
                median,
                self.limit_ms,
            ));

            let requests = self
                .moves
                .iter()
                .map(|outcome| outcome.failed_requests)
                .sum();
            all.push(failed("failed requests during moves".to_owned(), requests));
        }

        for (
            number,
            MoveOutcome {
                from,
                to,
                longest_hold_ms,
                ..
            },
        ) in (1_u32..).zip(&self.moves)
        {
            all.push(ms(
                format!("longest hold of move {number}, {from} to {to}"),
                *longest_hold_ms,
                None,
            ));
        }

        for (unit, loss) in &self.losses {
            if let Some(lag) = loss.estimate {
                let name = format!("{unit}: last known replication lag");
                all.extend([
                    count(&name, lag.bytes, "bytes"),
                    count(&name, lag.lag_ms, "ms"),
                ]);
                all.extend(
                    lag.transactions
                        .map(|value| count(name, value, "transactions")),
                );
            }

            all.push(count(
                format!("{unit}: actual data loss"),
                loss.lost,
                "records",
            ));
            all.push(count(
                format!("{unit}: lost after acknowledgment"),
                loss.acknowledged,
                "records",
            ));
        }

        all.extend(
            self.writes_without_region
                .map(|value| count("acknowledged without the region", value, "writes")),
        );
        for (name, seconds) in [
            ("time until all units served", self.serving_after_s),
            ("time until all replicas rejoined", self.healthy_after_s),
        ] {
            all.extend(seconds.map(|seconds| ms(name.to_owned(), seconds * 1000.0, None)));
        }

        all.extend(self.verification.measurements.iter().cloned());
        all
    }
}
