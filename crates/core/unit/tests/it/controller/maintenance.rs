//! Activation of a copy, and restarts of standbys.

use dujiang_unit::agent::{self, AgentView, Data, LocalState, Process};
use dujiang_unit::controller::{activate, check_activation, check_standby_restart};
use dujiang_unit::lease::Promises;

use super::*;

fn activated(timeline: u32) -> Harness {
    let mut harness = Harness::serving();
    harness.unit.status = activate(
        &harness.unit,
        "copy",
        &dc("b"),
        timeline,
        Timestamp::UNIX_EPOCH,
    );

    harness
}

#[test]
fn activation_epoch_exceeds_the_unit_and_the_copy() {
    assert_eq!(
        [1, 2, 9].map(|timeline| activated(timeline).unit.status.epoch.0),
        [2, 2, 9]
    );

    let mut harness = activated(3);
    assert!(harness.unit.status.supersedes(Epoch(2)) && !harness.unit.status.supersedes(Epoch(3)));
    assert!(UnitSpec::check_deletion(&harness.unit).is_err());

    // Reports about the replaced database must not make the unit serve.
    harness.assert_waits("b is initializing");
}

#[test]
fn activated_unit_is_never_initialized_empty() {
    let local = LocalState {
        epoch_seen: Epoch(3),
        primary_epoch: None,
        data: Data::Absent,
        process: Process::Stopped { sealed: None },
        diverged: false,
        wal_removed: false,
        health: ReplicaHealth::default(),
        busy: None,
    };

    let unit = activated(3).unit;
    let promises = Promises::after_start(0);
    let view = AgentView {
        dc: &dc("b"),
        unit: Some(&unit),
        local: &local,
        lease: None,
        promises,
        now_ms: 0,
    };
    assert_eq!(agent::next(&view).action, None);
}

#[test]
fn activation_requires_that_the_old_database_cannot_commit() {
    for (missing, durability, is_allowed) in [
        (&["c"][..], Durability::Synchronous, true),
        (&["a"], Durability::Synchronous, true),
        (&["a"], Durability::Asynchronous, false),
        (&["a", "c"], Durability::Synchronous, false),
        (&["b"], Durability::Synchronous, false),
    ] {
        let mut harness = Harness::serving();
        harness.unit.spec.durability = durability;
        harness
            .reports
            .retain(|dc, _| !missing.contains(&dc.as_str()));
        assert_eq!(
            check_activation(&harness.view(), &dc("b")).is_ok(),
            is_allowed,
            "{missing:?} {durability:?}"
        );
    }
}

#[test]
fn standby_restarts_only_while_another_acknowledges() {
    let may_restart = |harness: &Harness| {
        ["a", "b", "c"].map(|name| check_standby_restart(&harness.view(), &dc(name)).is_ok())
    };
    let mut harness = Harness::serving();
    assert_eq!(may_restart(&harness), [false, true, true]);

    harness.unit.status.claims = vec![claim(1, "a", &["b"])];
    assert_eq!(
        may_restart(&harness),
        [false, false, true],
        "c has not joined"
    );

    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b"]));
    assert_eq!(may_restart(&harness), [false, false, true], "c is down");
}
