//! Failure domains and the eviction of replicas from hosts.

use super::*;

/// A serving unit with a and b in one region and c in another.
fn placed(failure_domain: FailureDomain) -> Harness {
    let mut harness = Harness::serving();
    harness.unit.spec.failure_domain = Some(failure_domain);
    harness
}

fn evict(harness: &mut Harness, name: &str) {
    harness
        .unit
        .status
        .placement
        .get_mut(&dc(name))
        .unwrap()
        .evicting = true;
}

#[test]
fn standby_in_the_home_region_leaves_a_regional_sync_set() {
    let mut harness = placed(FailureDomain::Region);
    assert_eq!(
        harness.assert_enters(&Phase::Serving).status.desired_set(),
        Some(&set(&["c"], 1))
    );

    harness.receive("a", primary(1, &set(&["c"], 1), &["b", "c"]));
    assert_eq!(
        harness.assert_enters(&Phase::Serving).status.claims,
        [claim(1, "a", &["c"])]
    );
}

#[test]
fn evicted_replica_keeps_its_host_until_no_claim_names_it() {
    let mut harness = placed(FailureDomain::DataCenter);
    evict(&mut harness, "b");

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        change.status.claims,
        [claim(1, "a", &["b", "c"]), claim(1, "a", &["c"])]
    );

    harness.assert_waits("serving");
    harness.receive("a", primary(1, &set(&["c"], 1), &["b", "c"]));
    assert!(
        harness
            .assert_enters(&Phase::Serving)
            .status
            .host_in(&dc("b"))
            .is_some()
    );
    assert!(
        harness
            .assert_enters(&Phase::Serving)
            .status
            .host_in(&dc("b"))
            .is_none()
    );

    // The primary's last report still lists it as streaming.
    harness.assert_waits("serving");
}

#[test]
fn last_streaming_standby_is_not_evicted() {
    let mut harness = placed(FailureDomain::DataCenter);
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b"]));
    evict(&mut harness, "b");
    harness.assert_waits("serving");
}
