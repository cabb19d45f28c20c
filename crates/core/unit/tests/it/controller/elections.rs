//! Failure detection, elections and failed promotions.

use super::*;

#[test]
fn healthy_unit_is_unchanged() {
    let mut harness = Harness::serving();
    for _ in 0..100 {
        harness.advance(500, &[]);
        harness.assert_waits("serving");
    }
}

#[test]
fn failover_waits_for_lease() {
    let mut harness = Harness::serving();
    harness.decide();
    harness.advance(harness.timing.lease_ms, &["a"]);
    harness.assert_waits("serving");
    harness.advance(1, &["a"]);

    let change = harness.assert_enters(&Phase::Electing);
    assert_eq!(change.status.epoch, Epoch(2));

    harness.assert_waits("the lease of a may not have expired yet");
    harness.advance(harness.timing.margin_ms, &["a"]);
    harness.assert_waits("may be missing");
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.assert_waits("1 more of c");
    harness.receive("c", detached(2, None, at(2, 80)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(change.status.home, dc("b"));
    assert_eq!(change.status.claims.last().unwrap().set, set(&["c"], 1));
}

#[test]
fn paused_controller_restarts_timers() {
    let mut harness = Harness::serving();
    harness.decide();
    harness.now_ms += 60_000;
    for seen in harness.reports.values_mut() {
        seen.age_ms = 60_000;
    }

    // The standbys' queued reports are processed before the home's.
    harness.receive("b", following("a", 1, at(2, 90)));
    harness.receive("c", following("a", 1, at(2, 80)));
    harness.assert_waits("serving");
}

#[test]
fn replaces_stopped_home_immediately() {
    let harness = Harness::promoting();
    assert_eq!(harness.unit.status.home, dc("b"));
}

#[test]
fn unknown_is_not_absent() {
    // No failover for an unresponsive primary, a newly started controller, an unprovable claim or an extended
    // lease.
    let mut harness = Harness::serving();
    harness.receive("a", report(ReplicaState::Starting, Some(1), None));
    harness.assert_waits("serving");

    let mut harness = Harness::serving();
    harness.reports.clear();
    harness.assert_waits("serving");

    let mut harness = Harness::serving();
    harness.advance(60_000, &["a", "b", "c"]);
    harness.assert_waits("cannot be proven");

    let mut harness = Harness::serving();
    harness.advance(60_000, &["a"]);
    for name in ["b", "c"] {
        harness
            .reports
            .get_mut(&dc(name))
            .unwrap()
            .report
            .promised_ms = 100;
    }
    harness.assert_waits("extend its lease");
}

#[test]
fn reelects_cleanly_stopped_home() {
    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, Some(at(2, 95))));
    harness.receive("b", following("a", 1, at(2, 95)));
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 95)));
    harness.receive("c", detached(2, None, at(2, 95)));
    harness.assert_waits("waiting for it to restart");
    harness.receive("a", detached(2, Some(1), at(2, 96)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
    assert_eq!(change.status.home, dc("a"));
}

#[test]
fn waits_for_home_during_restart() {
    let mut harness = Harness::serving();
    harness.advance(60_000, &["a"]);
    harness.assert_enters(&Phase::Electing);

    let mut restarting = detached(2, None, at(2, 95));
    restarting.health.restarting = true;
    harness.receive("b", restarting.clone());
    harness.receive("c", restarting);
    harness.assert_waits("waiting for its home a");
    harness.receive("c", detached(2, None, at(2, 95)));
    harness.assert_enters(&Phase::Promoting { from: dc("a") });
}

#[test]
fn failed_promotion_retains_claims() {
    let mut harness = Harness::promoting();
    harness.receive("b", stopped(2, None));

    let change = harness.assert_enters(&Phase::Electing);
    assert_eq!(change.status.epoch, Epoch(3));
    assert_eq!(
        change.status.claims,
        vec![claim(1, "a", &["b", "c"]), claim(2, "b", &["c"])]
    );

    // c alone proves epoch 2 but not epoch 1.
    harness.receive("c", detached(3, None, at(2, 80)));
    harness.assert_waits("commits of epoch 1 may be missing");

    // b returns and wins: it is still the home.
    harness.receive("b", detached(3, Some(2), at(3, 91)));

    let change = harness.assert_enters(&Phase::Promoting { from: dc("b") });
    assert_eq!(change.status.home, dc("b"));
}

#[test]
fn former_home_proves_older_claims() {
    let mut harness = Harness::promoting();
    // b is lost before it serves. Of the members of a's epoch only c is left, but a's own data proves it.
    harness.receive("a", stopped(1, None));
    harness.advance(
        harness.timing.lease_ms + harness.timing.margin_ms + 1,
        &["b"],
    );
    harness.assert_enters(&Phase::Electing);
}

#[test]
fn drops_claim_of_unexecuted_promotion() {
    let mut harness = Harness::promoting();
    // b is alive but was not promoted in time; then c is lost.
    harness.advance(harness.timing.promote_ms_max + 1, &["c"]);
    harness.assert_enters(&Phase::Electing);
    harness.receive("a", detached(3, Some(1), at(2, 95)));
    harness.receive("b", detached(3, None, at(2, 90)));

    // Epoch 2 would be unprovable without c, but b reports that it was never promoted.
    let change = harness.assert_enters(&Phase::Promoting { from: dc("b") });
    assert_eq!(change.status.home, dc("a"));
    assert_eq!(
        change.status.claims,
        vec![claim(1, "a", &["b", "c"]), claim(3, "a", &[])]
    );
}

#[test]
fn decisions_are_deterministic() {
    let mut harness = Harness::serving();
    harness.receive("a", stopped(1, None));
    let first = harness.decide();
    assert_eq!(first, harness.decide());
}
