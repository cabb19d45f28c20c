//! Reconfiguration of the sync set.

use super::*;

#[test]
fn removed_replica_leaves_sync_set() {
    let mut harness = Harness::serving();
    harness.unit.spec.replicas.remove(&dc("b"));
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["c"]));
    harness.assert_waits("serving");
    harness.advance(harness.timing.member_lost_ms + 1, &[]);
    assert_eq!(
        harness.assert_enters(&Phase::Serving).status.desired_set(),
        Some(&set(&["c"], 1))
    );
}

#[test]
fn records_both_sets_during_change() {
    let mut harness = Harness::serving();
    harness.unit.status.claims = vec![claim(1, "a", &["b"])];
    harness.receive("a", primary(1, &set(&["b"], 1), &["b", "c"]));

    // c joins: both sets are recorded first.
    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        change.status.claims,
        vec![claim(1, "a", &["b"]), claim(1, "a", &["b", "c"])]
    );

    harness.assert_waits("serving");
    // The old set is dropped only after the primary confirms the new one.
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b", "c"]));

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.status.claims, vec![claim(1, "a", &["b", "c"])]);

    // b is lost: after a while the set is tightened, again with both recorded meanwhile.
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["c"]));
    harness.assert_waits("serving");
    harness.advance(harness.timing.member_lost_ms + 1, &[]);

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        change.status.claims,
        vec![claim(1, "a", &["b", "c"]), claim(1, "a", &["c"])]
    );
}

#[test]
fn retains_last_sync_members() {
    let mut harness = Harness::serving();
    harness.receive("a", primary(1, &set(&["b", "c"], 1), &[]));
    for _ in 0..100 {
        harness.advance(1_000, &[]);
        harness.assert_waits("serving");
    }
}

#[test]
fn widens_unconfirmable_sync_set() {
    let mut harness = Harness::serving();
    harness.unit.status.claims = vec![claim(1, "a", &[]), claim(1, "a", &["b"])];
    harness.receive("a", primary(1, &set(&[], 1), &["c"]));

    let change = harness.assert_enters(&Phase::Serving);
    let expected = vec![
        claim(1, "a", &[]),
        claim(1, "a", &["b"]),
        claim(1, "a", &["b", "c"]),
    ];
    assert_eq!(change.status.claims, expected);
}

#[test]
fn former_home_gets_time_to_stream_after_a_move() {
    let mut harness = Harness::serving();
    harness.assert_waits("serving");
    harness.advance(2 * harness.timing.member_lost_ms, &[]);

    harness.unit.status.phase = Phase::Promoting { from: dc("a") };
    harness.unit.status.home = dc("b");
    harness.unit.status.epoch = Epoch(2);
    harness.unit.status.claims.push(claim(2, "b", &["a", "c"]));
    harness.receive("b", primary(2, &set(&["a", "c"], 1), &["c"]));

    harness.assert_enters(&Phase::Serving);
    harness.assert_waits("serving");
}
