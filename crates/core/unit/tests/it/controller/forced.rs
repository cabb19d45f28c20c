//! Forced promotions.

use super::*;

#[test]
fn forces_unprovable_promotion() {
    let mut harness = with_forced_promotion();
    let change = harness.assert_enters(&Phase::Electing);

    // All events belong to the forcing operation.
    let actual = |change: &Change| {
        change
            .operations
            .iter()
            .map(|operation| (operation.id.to_string(), operation.state))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        actual(&change),
        [("force-1".to_owned(), OperationState::Running)]
    );

    harness.receive("c", detached(2, None, at(2, 80)));
    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(
        (change.status.home.clone(), change.status.forced.clone()),
        (dc("c"), None)
    );
    assert_eq!(
        change.status.claims,
        vec![claim(2, "c", &[])],
        "earlier claims are dropped"
    );
    assert_eq!(
        actual(&change),
        [("force-1".to_owned(), OperationState::Running)]
    );
}

#[test]
fn forced_promotion_yields_to_complete_replica() {
    let mut harness = with_forced_promotion();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b", "c"]));
    harness.memory.last_grant_ms = harness.now_ms;

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        (change.status.forced, change.operations[0].state),
        (None, OperationState::Failed)
    );

    harness.assert_waits("serving");
    // The other member is back in time: nothing is lost, and the claims stay.
    let mut harness = with_forced_promotion();
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 80)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(
        (change.status.home.as_str(), change.status.claims.len()),
        ("b", 2)
    );
}

#[test]
fn rejects_unneeded_force() {
    let reason = |harness: &Harness, to: &str| {
        harness
            .check_force_promote(to)
            .map_err(|rejection| rejection.to_string())
    };
    let mut harness = unprovable();
    assert!(
        reason(&harness, "c")
            .unwrap()
            .contains("may be missing: needs a, or 1 more of b")
    );
    assert!(
        reason(&harness, "b")
            .unwrap_err()
            .starts_with("target-ready: b is unreachable")
    );
    assert!(
        reason(&harness, "a")
            .unwrap_err()
            .starts_with("target-ready")
    );

    harness
        .reports
        .get_mut(&dc("c"))
        .unwrap()
        .report
        .promised_ms = 100;
    assert!(
        reason(&harness, "c")
            .unwrap_err()
            .starts_with("one-home: a is unreachable, but")
    );

    let calm = Harness::serving();
    assert!(
        reason(&calm, "c")
            .unwrap_err()
            .starts_with("one-home: a is reporting")
    );

    let mut provable = Harness::serving();
    provable.advance(10_000, &["a"]);
    assert_eq!(
        reason(&provable, "c").unwrap_err(),
        "nothing-lost: there is nothing to force: the unit fails over to b automatically"
    );
    assert!(
        reason(&with_forced_promotion(), "c")
            .unwrap_err()
            .starts_with("one-operation")
    );
}

#[test]
fn forces_after_winner_is_lost() {
    let mut harness = Harness::promoting();
    harness.advance(
        harness.timing.lease_ms + harness.timing.margin_ms + 1,
        &["a", "b"],
    );
    harness.assert_waits("is being promoted");
    harness.unit.status = force(
        &harness.unit,
        &dc("c"),
        OperationId::new("force-1").unwrap(),
    );
    harness.assert_enters(&Phase::Electing);
}
