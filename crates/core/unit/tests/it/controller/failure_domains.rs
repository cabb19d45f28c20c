//! Commits in both regions, and the weaker claims while one region is lost.

use dujiang_unit::controller::settle_failure_domain;

use super::*;

/// A unit that serves in `home` with the sync set `members`. a and b are in one region, and c is in the other.
fn regional(home: &str, members: &[&str]) -> Harness {
    let mut harness = Harness::new(unit(1, home, Phase::Serving, vec![claim(1, home, members)]));
    harness.unit.spec.failure_domain = Some(FailureDomain::Region);

    let standbys: Vec<&str> = ["a", "b", "c"]
        .into_iter()
        .filter(|dc| *dc != home)
        .collect();
    harness.receive(home, primary(1, &set(members, 1), &standbys));
    for standby in standbys {
        harness.receive(standby, following(home, 1, at(2, 90)));
    }
    harness
}

/// Asserts that the controller records `next` beside the old claim, and drops the old claim after the confirmation.
#[track_caller]
fn assert_becomes(harness: &mut Harness, next: &SyncSet, streaming: &[&str]) {
    let status = harness.assert_enters(&Phase::Serving).status;
    assert_eq!((status.claims.len(), status.desired_set()), (2, Some(next)));

    harness.receive(status.home.as_str(), primary(1, next, streaming));
    let status = harness.assert_enters(&Phase::Serving).status;
    assert_eq!((status.claims.len(), status.desired_set()), (1, Some(next)));
}

fn is_fully_protected(harness: &Harness) -> bool {
    let rpo = harness.rpo(&LagTracker::default());
    rpo.durability.fully_replicated == dujiang_api::ConditionStatus::True
}

#[test]
fn condition_also_waits_for_the_standby_in_the_own_region() {
    let mut harness = regional("a", &["b"]);
    harness.receive("a", primary(1, &set(&["b"], 1), &["b", "c"]));
    assert_becomes(&mut harness, &set(&["c"], 1), &["c"]);
    assert!(is_fully_protected(&harness));
    assert_eq!(
        replication_condition(&harness.unit.status).0,
        ConditionStatus::False
    );
    harness.assert_waits("serving");

    harness.receive("a", primary(1, &set(&["c"], 1), &["b", "c"]));
    let status = harness.assert_enters(&Phase::Serving).status;
    assert_eq!(replication_condition(&status).0, ConditionStatus::True);
    harness.assert_waits("serving");
}

#[test]
fn standby_in_the_own_region_acknowledges_until_the_other_region_returns() {
    let mut harness = regional("a", &["c"]);
    harness.advance(2_000, &["c"]);
    harness.assert_waits("serving");

    harness.receive("a", primary(1, &set(&["c"], 1), &["b"]));
    assert_becomes(&mut harness, &set(&["b"], 1), &["b"]);
    assert!(!is_fully_protected(&harness));

    harness.receive("a", primary(1, &set(&["b"], 1), &["b", "c"]));
    assert_becomes(&mut harness, &set(&["c"], 1), &["b", "c"]);
    assert!(is_fully_protected(&harness));
}

#[test]
fn only_replica_of_its_region_commits_alone_until_the_other_region_returns() {
    let mut harness = regional("c", &["a", "b"]);
    harness.receive("c", primary(1, &set(&["a", "b"], 1), &[]));
    harness.advance(2_000, &["a"]);
    harness.assert_waits("serving");

    harness.advance(2_000, &["a", "b"]);
    assert_becomes(&mut harness, &set(&[], 0), &[]);
    assert!(!is_fully_protected(&harness));

    harness.receive("c", primary(1, &set(&[], 0), &["a", "b"]));
    assert_becomes(&mut harness, &set(&["a", "b"], 1), &["a", "b"]);
}

#[test]
fn second_loss_never_leaves_a_single_copy() {
    let mut harness = regional("a", &["b"]);
    harness.receive("a", primary(1, &set(&["b"], 1), &[]));
    harness.advance(20_000, &["b", "c"]);
    harness.assert_waits("serving");
}

#[test]
fn default_is_the_region_once_the_platform_has_a_witness() {
    let (region, dc) = (Some(FailureDomain::Region), Some(FailureDomain::DataCenter));

    // The stored values of the spec and the status, the witness, and the result.
    for (spec, status, has_witness, expected) in [
        (None, dc, false, dc),
        (None, dc, true, region),
        (dc, dc, true, dc),
        (dc, None, true, region),
        (region, None, false, region),
    ] {
        let mut unit = Harness::serving().unit;
        (unit.spec.failure_domain, unit.status.failure_domain) = (spec, status);
        settle_failure_domain(&mut unit, has_witness);
        assert_eq!(Some(unit.failure_domain()), expected, "{spec:?} {status:?}");
        assert!(!settle_failure_domain(&mut unit, has_witness));
    }
}
