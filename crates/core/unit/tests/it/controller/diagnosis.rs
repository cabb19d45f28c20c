//! What the verdict tells an operator about lost hosts, closures, discrepancies and overload.

use dujiang_api::Condition;
use dujiang_api::status::verdict::{Health, Remedy};
use dujiang_api::unit::{Closure, RECONCILED};
use dujiang_unit::controller::verdict;

use super::*;

const RECOVER_WEST: &str =
    "follow the runbook RegionLoss, and run `dujiang platform recover --region west`";

impl Harness {
    fn silence(&mut self, replicas: &[&str]) {
        for name in replicas {
            self.reports.get_mut(&dc(name)).unwrap().age_ms = 60_000;
        }
    }

    fn advice(&self) -> (Health, String) {
        let verdict = verdict(&self.view());
        (verdict.state, verdict.fault.unwrap().advice())
    }
}

#[test]
fn a_lost_region_names_the_recovery() {
    let mut harness = Harness::serving();
    harness.silence(&["a", "b"]);
    assert_eq!(harness.advice(), (Health::Unknown, RECOVER_WEST.to_owned()));

    let responses = &mut harness.context.path.responses;
    responses.record(0, 2, harness.now_ms - 11_000);
    responses.record(0, 2, harness.now_ms);
    assert_eq!(harness.advice().0, Health::Unavailable);
}

#[test]
fn a_promotion_without_a_standby_does_not_advise_waiting() {
    let phase = Phase::Promoting { from: dc("a") };
    let mut harness = Harness::new(unit(2, "c", phase, vec![claim(2, "c", &[])]));
    harness.receive("c", primary(2, &set(&[], 1), &[]));

    assert_eq!(
        harness.advice(),
        (Health::Unavailable, RECOVER_WEST.to_owned())
    );
}

#[test]
fn losses_in_two_regions_name_the_command_for_the_unit() {
    let mut harness = Harness::serving();
    harness.silence(&["a", "c"]);
    let (_, advice) = harness.advice();
    assert!(advice.contains("unit force-promote unit-1"), "{advice}");
    assert!(advice.ends_with("--dc b --request`"), "{advice}");

    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &[]));
    harness.silence(&["b", "c"]);
    let (_, advice) = harness.advice();
    assert!(advice.contains("unit suspend-sync unit-1"), "{advice}");
}

#[test]
fn waiting_is_not_advised_for_standbys_that_cannot_start() {
    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &[]));
    assert!(harness.advice().1.starts_with("wait"));

    for name in ["b", "c"] {
        let standby = &mut harness.reports.get_mut(&dc(name)).unwrap().report;
        standby.error = Some("cannot start".to_owned());
    }
    assert_eq!(harness.advice().1, "follow the runbook DurabilityDegraded");
}

#[test]
fn a_closure_is_planned_only_while_its_operation_runs() {
    let mut harness = Harness::serving();
    harness.unit.status.closed = Some(Closure {
        reason: "import-1 is in progress".to_owned(),
        operation: Some("import-1".parse().unwrap()),
        since: Timestamp::UNIX_EPOCH,
    });

    for (is_active, remedy) in [(true, Remedy::Wait), (false, Remedy::Operator)] {
        harness.context.is_closed_by_active_operation = is_active;
        let verdict = verdict(&harness.view());
        assert_eq!(verdict.state, Health::Unavailable);
        assert_eq!(verdict.planned, is_active);
        assert_eq!(verdict.fault.unwrap().remedy, remedy);
    }
}

#[test]
fn a_unit_with_discrepancies_serves_only_if_writes_are_seen_to_commit() {
    let mut harness = Harness::serving();
    harness.unit.status.since = harness.view().wall;
    harness.unit.status.conditions.push(Condition {
        kind: RECONCILED.to_owned(),
        status: ConditionStatus::False,
        reason: String::new(),
        since: Timestamp::UNIX_EPOCH,
    });

    // Milliseconds ago, successful writes, failed writes.
    for (ago_ms, succeeded, failed, expected) in [
        (30_000, 5, 0, Health::Unknown), // before the promotion
        (0, 0, 5, Health::Unavailable),
        (0, 5, 5, Health::Unavailable),
        (0, 5, 0, Health::Degraded),
    ] {
        harness.now_ms += 20_000;
        let at_ms = harness.now_ms - ago_ms;
        harness.context.path.writes.record(succeeded, failed, at_ms);
        // Reads succeed throughout.
        harness.context.path.responses.record(9, 0, harness.now_ms);

        let (state, advice) = harness.advice();
        assert_eq!(state, expected, "{succeeded} and {failed}");
        assert!(advice.contains("RestoreUnresolved"), "{advice}");
    }
}

#[test]
fn overload_degrades_a_unit_and_never_moves_it() {
    let mut harness = Harness::serving();
    for _ in 0..120 {
        harness.advance(1_000, &[]);
        let now_ms = harness.now_ms;
        harness.context.path.shedding.record(1_000, 180, now_ms);
        harness.assert_waits("serving");
    }

    let overloaded = verdict(&harness.view());
    assert_eq!(overloaded.state, Health::Degraded);
    assert_eq!(overloaded.shed_percent, Some(18));
    assert!(overloaded.fault.unwrap().message.contains("18%"));

    harness.advance(10_000, &[]);
    assert_eq!(verdict(&harness.view()).state, Health::Healthy);
}
