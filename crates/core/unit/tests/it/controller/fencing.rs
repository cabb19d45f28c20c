//! Elections that wait for the read leases instead of the primary's long lease.

use super::*;

/// A serving unit whose primary has read leases, and whose standbys `refused` have been refused a connection.
fn killed(refused: &[&str]) -> Harness {
    let mut harness = Harness::serving();
    let home = &mut harness.reports.get_mut(&dc("a")).unwrap().report;
    home.health.has_read_leases = true;

    for name in refused {
        let state = ReplicaState::Following {
            from: dc("a"),
            epoch: Epoch(1),
            streaming: false,
        };
        let mut standby = report(state, None, Some(at(2, 90)));
        standby.health.is_refused_by_upstream = true;
        harness.receive(name, standby);
    }
    harness
}

#[test]
fn promotion_waits_one_read_lease_after_the_last_standby_has_detached() {
    let mut harness = killed(&["b", "c"]);
    harness.assert_enters(&Phase::Electing);
    harness.receive("b", detached(2, None, at(2, 90)));
    harness.advance(500, &["a"]);

    harness.receive("c", detached(2, None, at(2, 80)));
    harness.advance(harness.timing.read_lease_wait_ms, &["a"]);
    harness.assert_waits("may not have expired");
    harness.advance(1, &["a"]);
    harness.assert_enters(&Phase::Promoting { from: dc("a") });
}

#[test]
fn refusal_ends_flap_protection_unless_the_last_failover_has_just_happened() {
    for (age_ms, elects) in [(100, false), (30_000, true)] {
        let mut harness = killed(&["b", "c"]);
        harness.gateway("a", 10, 0);
        let at_ms = i64::try_from(harness.now_ms).unwrap() - age_ms;
        harness.unit.status.last_failover = Some(dujiang_api::unit::LastFailover {
            at: Timestamp::from_millisecond(at_ms).unwrap(),
            from: dc("b"),
            consecutive: 1,
        });

        let has_begun = matches!(harness.decide(), Decision::Change(change) if change.status.phase == Phase::Electing);
        assert_eq!(has_begun, elects, "{age_ms}");
    }
}

#[test]
fn standby_that_still_streams_shows_that_the_home_runs() {
    let mut harness = killed(&["c"]);
    harness.unit.status.claims = vec![claim(1, "a", &["c"])];
    assert!(
        !matches!(harness.decide(), Decision::Change(change) if change.status.phase == Phase::Electing)
    );
}

#[test]
fn primary_that_can_answer_without_standbys_keeps_its_long_lease() {
    let without_read_leases = |harness: &mut Harness| {
        let home = &mut harness.reports.get_mut(&dc("a")).unwrap().report;
        home.health.has_read_leases = false;
    };
    let committing_alone = |harness: &mut Harness| {
        let alone = Claim {
            set: set(&[], 0),
            ..claim(1, "a", &[])
        };
        harness.unit.status.claims.insert(0, alone);
    };

    for change in [without_read_leases, committing_alone] {
        let mut harness = killed(&["b", "c"]);
        change(&mut harness);
        assert!(
            !matches!(harness.decide(), Decision::Change(change) if change.status.phase == Phase::Electing)
        );

        harness.unit.status.phase = Phase::Electing;
        harness.unit.status.epoch = Epoch(2);
        harness.receive("b", detached(2, None, at(2, 90)));
        harness.receive("c", detached(2, None, at(2, 80)));
        harness.advance(harness.timing.lease_ms, &["a"]);
        harness.assert_waits("may not have expired");
    }
}
