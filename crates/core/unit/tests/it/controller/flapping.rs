//! Flap protection and the choice of a failover target.

use super::*;

/// A unit that has failed over from a to b, after which b's agent became unreachable.
fn failed_over(soon: bool) -> Harness {
    let mut harness = Harness::promoting();
    let last = harness.unit.status.last_failover.clone().unwrap();
    assert_eq!((last.from, last.consecutive), (dc("a"), 1));

    let members = harness.unit.status.desired_set().unwrap().clone();
    harness.receive("b", primary(2, &members, &["c"]));
    harness.receive("c", following("b", 2, at(3, 90)));
    harness.assert_enters(&Phase::Serving);
    if !soon {
        harness.now_ms += u64::try_from(FLAPPING_WINDOW_S).unwrap() * 1_000;
        harness.decide();
    }

    harness.advance(
        harness.timing.lease_ms + harness.timing.margin_ms + 200,
        &["a", "b"],
    );
    harness
}

#[test]
fn delays_flapping_only_if_home_may_be_alive() {
    // The whole data center is unreachable, so the failover proceeds.
    let change = failed_over(true).assert_enters(&Phase::Electing);
    assert!(change.status.reason.contains("unreachable"));

    // Its gateway still reports, so it may only be stalled.
    let mut harness = failed_over(true);
    harness.gateway("b", 10, 0);
    harness.assert_waits("flapping: the unit failed over from a");

    // The failover proceeds if the agent reports the primary as stopped,
    let mut stops = failed_over(true);
    stops.gateway("b", 10, 0);
    stops.receive("b", stopped(2, None));
    stops.assert_enters(&Phase::Electing);

    // or an operator allows it,
    harness.unit.status.last_failover = None;
    harness.assert_enters(&Phase::Electing);

    // or the home has not returned in time,
    let mut stalled = failed_over(true);
    stalled.gateway("b", 10, 0);
    stalled.advance(stalled.timing.home_grace_ms, &["a", "b"]);
    stalled.assert_enters(&Phase::Electing);

    // or the window has passed.
    let mut late = failed_over(false);
    late.gateway("b", 10, 0);
    late.assert_enters(&Phase::Electing);
}

#[test]
fn strict_unit_applies_move_rules() {
    let electing = || {
        let mut harness = failed_over(true);
        harness.unit.spec.failover = FailoverPolicy::Strict;
        harness.assert_enters(&Phase::Electing);
        harness.receive("c", detached(3, None, at(3, 95)));
        harness
    };
    let mut harness = electing();
    harness.assert_waits("flapping: the unit failed over from a");

    // Re-electing the home is not a failover.
    let mut returns = electing();
    returns.receive("b", detached(3, Some(2), at(3, 95)));
    assert_eq!(
        returns
            .assert_enters(&Phase::Promoting { from: dc("b") })
            .status
            .home,
        dc("b")
    );

    // An operator allowed the failover, but c is too loaded for a planned move.
    harness.unit.status.last_failover = None;
    harness.context = safety_context(&[("c", host(9_000, 50_000))], &[], &["a", "c"]);
    harness.assert_waits("capacity: c has a load of 9000 %");
    harness.context = safety_context(&[("c", host(50, 50_000))], &[], &["c"]);

    let change = harness.assert_enters(&Phase::Promoting { from: dc("b") });
    let verdicts = &change.operations[0].event.rules;
    assert!(
        verdicts
            .iter()
            .any(|verdict| verdict.name == "flapping" && verdict.holds == Some(true)),
        "{verdicts:?}"
    );
}

#[test]
fn counts_only_failovers_that_change_home() {
    let mut harness = failed_over(true);
    harness.assert_enters(&Phase::Electing);
    harness.receive("c", detached(3, None, at(3, 95)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("b") });
    assert_eq!(change.status.last_failover.unwrap().consecutive, 2);

    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, Some(at(2, 95))));
    harness.assert_enters(&Phase::Electing);
    harness.receive("a", detached(2, Some(1), at(2, 95)));
    harness.decide();
    harness.advance(harness.timing.fresh_ms, &[]);

    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(
        (change.status.home, change.status.last_failover),
        (dc("a"), None)
    );
}

#[test]
fn avoids_target_with_full_disk() {
    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, None));
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.receive("c", detached(2, None, at(2, 90)));
    harness.context = safety_context(&[("b", host(0, 1)), ("c", host(0, 1))], &[], &["b", "c"]);
    harness.assert_waits("capacity: b has only 1 MiB of disk free");

    // An overloaded target is better than none.
    harness.context = safety_context(
        &[("b", host(0, 1)), ("c", host(9_000, 50))],
        &[],
        &["b", "c"],
    );
    assert_eq!(
        harness
            .assert_enters(&Phase::Promoting { from: dc("a") })
            .status
            .home,
        dc("c")
    );
}
