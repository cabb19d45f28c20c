//! Computes each unit's client-visible outage during a fault from the workload journal.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::Duration;

use dujiang_hooks::journal::{self, Ended, Line, Outcome, Sent};
use dujiang_hooks::summary::milliseconds;
use dujiang_hooks::write_gap::{WriteGap, WriteGaps};
use dujiang_types::{DcId, Failure, UnitId};
use serde::Serialize;

/// The impact of a drill's fault on the clients of one unit: how long no write was acknowledged, and how many requests
/// failed.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct UnitOutage {
    /// Whether the fault hit the unit's primary.
    pub affected: bool,
    /// The data center that ran the unit's primary before the fault.
    pub home_before: Option<DcId>,
    /// The data center that runs the unit's primary at the end of the drill; `None` if that is unknown.
    pub home_after: Option<DcId>,
    /// The longest time without an acknowledged write that overlaps the fault, in milliseconds.
    pub outage_ms: f64,
    /// The start of the longest write gap, in milliseconds relative to the injection of the fault.
    pub outage_start_ms: f64,
    /// The longest time without an acknowledged write after the fault was healed, in milliseconds.
    pub recovery_gap_ms: f64,
    /// The number of failed requests that were in flight at the gateway of the lost data center when it died.
    pub failed_in_flight: u64,
    /// Failed requests since the fault, other than those that were in flight in the lost data center.
    pub failed_otherwise: u64,
    /// The number of refused connections since the fault, after each of which the client tried the next gateway.
    pub skipped_gateways: u64,
    /// The number of writes that the unit acknowledged between the injection of the fault and its healing.
    pub acknowledged: u64,
}

/// Where a drill's fault happened, and when it was injected and healed. The times are microseconds on the clock of the
/// workload's journal.
#[derive(Debug, Default)]
pub(crate) struct Fault {
    /// The data centers that have lost power.
    pub(crate) dcs: Vec<DcId>,
    pub(crate) injected_us: u64,
    /// The time by which the data center's last process had exited, in microseconds on the clock of the workload's
    /// journal. Requests sent there until this time count as in flight.
    pub(crate) dead_us: u64,
    pub(crate) healed_us: u64,
}

#[derive(Default)]
struct Scan {
    units: BTreeMap<UnitId, UnitOutage>,
    /// The idempotency keys of the workload's write requests seen so far in the journal. Only an acknowledged write,
    /// not a read, ends an outage.
    writes: HashSet<String>,
    gaps: WriteGaps<UnitId>,
}

/// Measures each unit's outage and failed requests during `fault`, from the workload's journal at `path`. Counts only
/// the requests of one drill, whose idempotency keys start with `run`.
pub(crate) fn by_unit(
    path: &Path,
    run: &str,
    fault: &Fault,
) -> Result<BTreeMap<UnitId, UnitOutage>, Failure> {
    let mut scan = Scan::default();
    journal::scan(path, |line| match line {
        Line::Sent(sent) if sent.key.starts_with(run) => scan.sent(sent),
        Line::Ended(ended) if ended.key.starts_with(run) => scan.ended(ended, fault),
        Line::Header(_) | Line::Sent(_) | Line::Ended(_) => {}
    })?;

    let Scan {
        mut units, gaps, ..
    } = scan;
    for (unit, gap) in gaps.last() {
        units.entry(unit).or_default().record_gap(gap, fault);
    }

    Ok(units)
}

impl Scan {
    fn sent(&mut self, sent: Sent) {
        self.gaps.sent(sent.unit, sent.attempt, sent.at_us);
        if sent.write {
            self.writes.insert(sent.key);
        }
    }

    fn ended(&mut self, ended: Ended, fault: &Fault) {
        let outage = self.units.entry(ended.unit.clone()).or_default();
        if ended.at_us >= fault.injected_us {
            outage.attempt(&ended, fault);
        }

        if self.writes.contains(&ended.key) && matches!(ended.outcome, Outcome::Acknowledged(_)) {
            if (fault.injected_us..fault.healed_us).contains(&ended.at_us) {
                outage.acknowledged += 1;
            }
            outage.record_gap(self.gaps.acknowledged(ended.unit, ended.at_us), fault);
        }
    }
}

impl UnitOutage {
    /// Adds one request attempt that ended after the fault's injection to the unit's counts of failed requests and
    /// skipped gateways.
    fn attempt(&mut self, ended: &Ended, fault: &Fault) {
        self.skipped_gateways += u64::try_from(ended.skipped_gateways.len()).unwrap_or_default();
        if ended.outcome.is_failure() {
            let via_lost_dc = ended
                .gateway
                .as_ref()
                .is_some_and(|dc| fault.dcs.contains(dc));
            let in_flight = via_lost_dc && ended.sent_us <= fault.dead_us;
            *(if in_flight {
                &mut self.failed_in_flight
            } else {
                &mut self.failed_otherwise
            }) += 1;
        }
    }

    fn record_gap(&mut self, gap: WriteGap, fault: &Fault) {
        // A gap before the fault is ignored.
        if gap.until_us <= fault.injected_us {
            return;
        }

        let gap_ms = milliseconds(gap.length());
        if gap.from_us >= fault.healed_us {
            self.recovery_gap_ms = self.recovery_gap_ms.max(gap_ms);
        } else if gap_ms > self.outage_ms {
            self.outage_ms = gap_ms;
            let to_ms = |us| milliseconds(Duration::from_micros(us));
            self.outage_start_ms = to_ms(gap.from_us) - to_ms(fault.injected_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_hooks::journal::JournalWriter;
    use dujiang_hooks::testing::{acknowledged, rejected};
    use jiff::Timestamp;

    use super::*;

    fn ended(dc: &str, times_ms: (u64, u64), outcome: Outcome) -> Ended {
        Ended {
            key: "r-1".into(),
            attempt: 1,
            gateway: Some(DcId::new(dc).unwrap()),
            skipped_gateways: vec![],
            unit: UnitId::new("unit-1").unwrap(),
            at: Timestamp::UNIX_EPOCH,
            sent_us: times_ms.0 * 1000,
            at_us: times_ms.1 * 1000,
            outcome,
        }
    }

    fn fault() -> Fault {
        Fault {
            dcs: DcId::new("dead").into_iter().collect(),
            injected_us: 1_000_000,
            dead_us: 1_050_000,
            healed_us: 9_000_000,
        }
    }

    #[test]
    fn outage_is_longest_gap_during_fault() {
        let reset = || Outcome::Unknown {
            reason: "reset".into(),
        };
        let fault = fault();
        let mut scan = Scan::default();
        scan.writes.insert("r-1".into());

        let mut record = |dc, times, outcome, write| {
            let key = String::from(if write { "r-1" } else { "r-2" });
            scan.ended(
                Ended {
                    key,
                    ..ended(dc, times, outcome)
                },
                &fault,
            );
        };
        record("alive", (0, 100), acknowledged(), true);
        record("alive", (0, 150), reset(), true);

        // A gap before the fault is ignored.
        record("alive", (890, 990), acknowledged(), true);
        record("dead", (990, 1_010), reset(), true);
        record("dead", (1_060, 1_070), reset(), true);
        record("alive", (1_020, 1_030), rejected(true), true);
        record("alive", (1_020, 1_030), rejected(false), true);

        // A read does not end a gap.
        record("alive", (2_000, 2_010), acknowledged(), false);
        record("alive", (1_100, 3_500), acknowledged(), true);
        record("alive", (8_000, 8_010), reset(), true);
        record("alive", (3_500, 8_900), acknowledged(), true);
        record("alive", (9_000, 9_100), acknowledged(), true);
        record("alive", (9_000, 9_400), acknowledged(), true);

        let outage = &scan.units[&UnitId::new("unit-1").unwrap()];
        assert!((outage.outage_ms - 5_400.0).abs() < 0.1, "{outage:?}");
        assert!((outage.outage_start_ms - 2_500.0).abs() < 0.1, "{outage:?}");
        assert!((outage.recovery_gap_ms - 300.0).abs() < 0.1, "{outage:?}");
        assert_eq!(
            (
                outage.failed_in_flight,
                outage.failed_otherwise,
                outage.acknowledged
            ),
            (1, 3, 2)
        );
    }

    #[test]
    fn open_outage_ends_with_load() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal.jsonl");
        let journal = JournalWriter::open(&path, "r", 1).unwrap();
        let sent = |unit: &str, attempt: u32, at_ms: u64| {
            let request = serde_json::Value::Null;
            let key = format!("r-{unit}");
            let unit = UnitId::new(unit).unwrap();
            let at = Timestamp::UNIX_EPOCH;
            let at_us = at_ms * 1000;
            journal
                .write(&Line::Sent(Sent {
                    key,
                    attempt,
                    request,
                    write: true,
                    unit,
                    at,
                    at_us,
                }))
                .unwrap();
        };

        let acknowledge = |unit: &str, at_ms: u64| {
            sent(unit, 1, at_ms);
            let outcome = acknowledged();
            let key = format!("r-{unit}");
            let unit = UnitId::new(unit).unwrap();
            let ended = Ended {
                key,
                unit,
                ..ended("alive", (at_ms, at_ms), outcome)
            };
            journal.write(&Line::Ended(ended)).unwrap();
        };

        acknowledge("unit-1", 900);
        for at_ms in [900, 3_000, 6_000] {
            acknowledge("unit-2", at_ms);
        }

        sent("unit-1", 2, 30_000);
        sent("unit-3", 1, 2_000);

        let units = by_unit(&path, "r", &fault()).unwrap();
        let outage_ms = |unit: &str| units[&UnitId::new(unit).unwrap()].outage_ms;
        assert!((outage_ms("unit-1") - 5_100.0).abs() < 0.1, "{units:?}");
        assert!((outage_ms("unit-2") - 3_000.0).abs() < 0.1, "{units:?}");
        assert!(
            (outage_ms("unit-3") - 4_000.0).abs() < 0.1,
            "no write was ever acknowledged: {units:?}"
        );
    }
}
