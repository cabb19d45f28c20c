//! Suspension of synchronous replication.

use dujiang_unit::controller::{check_suspend_sync, proven_candidate, suspend_sync};

use super::*;

/// A unit that has lost both standbys.
fn without_standbys() -> Harness {
    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &[]));
    harness.advance(harness.timing.member_lost_ms + 100, &["b", "c"]);
    harness.assert_waits("serving");
    harness
}

#[test]
fn suspension_ends_when_standby_returns() {
    let mut harness = without_standbys();
    assert!(
        check_suspend_sync(&harness.view())
            .unwrap()
            .contains("no other replica streams from a")
    );

    harness.unit.status = suspend_sync(&harness.unit);
    let alone = Claim {
        set: set(&[], 0),
        ..claim(1, "a", &[])
    };
    let both = vec![claim(1, "a", &["b", "c"]), alone.clone()];
    assert_eq!(
        harness.unit.status.claims, both,
        "the new claim is added to the old one"
    );

    harness.assert_waits("serving");
    harness.receive("a", primary(1, &alone.set, &[]));

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.status.claims, vec![alone]);

    let (state, reason) = replication_condition(&change.status);
    assert!(
        state == ConditionStatus::False && reason.contains("no second copy"),
        "{reason}"
    );

    // Only the home can prove the claim now.
    assert!(proven_candidate(&harness.view()).is_err());

    harness.assert_waits("serving");
    harness.receive("a", primary(1, &set(&[], 0), &["b"]));

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        change.status.claims.last().unwrap().set,
        set(&["b"], 1),
        "commits are synchronous again"
    );
    assert_eq!(change.status.claims.len(), 2);

    harness.assert_waits("serving");
    harness.receive("a", primary(1, &set(&["b"], 1), &["b"]));
    assert_eq!(
        harness.assert_enters(&Phase::Serving).status.claims,
        vec![claim(1, "a", &["b"])]
    );
}

#[test]
fn rejects_unneeded_suspension() {
    let reason = |harness: &Harness| check_suspend_sync(&harness.view()).unwrap_err().to_string();
    assert!(reason(&Harness::serving()).starts_with("nothing-lost: b streams from a"));

    let mut harness = without_standbys();
    harness.unit.spec.durability = Durability::Asynchronous;
    assert!(reason(&harness).contains("asynchronously"));

    let mut harness = without_standbys();
    harness.unit.status = suspend_sync(&harness.unit);
    assert!(reason(&harness).contains("already suspended"));
    assert!(reason(&unprovable()).starts_with("target-ready: no primary is reporting"));

    let mut harness = without_standbys();
    harness.unit.status.phase = Phase::Electing;
    assert!(reason(&harness).contains("electing"));

    // A force-promoted primary serves once synchronous replication is suspended.
    let mut harness = with_forced_promotion();
    harness.assert_enters(&Phase::Electing);
    harness.receive("c", detached(2, None, at(2, 80)));
    harness.assert_enters(&Phase::Promoting { from: dc("a") });

    let waits = ReplicaReport {
        state: ReplicaState::Primary {
            epoch: Epoch(2),
            open: false,
            confirmed: None,
            standbys: BTreeMap::new(),
        },
        ..primary(2, &set(&[], 1), &[])
    };
    harness.receive("c", waits);
    harness.assert_waits("c is being promoted");
    check_suspend_sync(&harness.view()).unwrap();
    harness.unit.status = suspend_sync(&harness.unit);
    harness.receive("c", primary(2, &set(&[], 0), &[]));

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.operations[0].state, OperationState::Succeeded);
}
