//! Unverified intervals, and the backoff of failing promotions.

use dujiang_types::unit::UnverifiedInterval;

use super::*;

/// A serving unit whose home has reported an override of the sync set.
fn overridden() -> Bench {
    let mut bench = Bench::serving();
    let reason = "synchronous_standby_names was overridden".to_owned();
    let unverified =
        Some(UnverifiedInterval { dc: dc("a"), epoch: Epoch(1), since: None, until: None, reason });
    bench.hears("a", ReplicaReport { unverified, ..primary(1, &set(&["b", "c"], 1), &["b", "c"]) });
    bench.changes(&Phase::Serving);
    bench.keeps("serving");
    bench
}

#[test]
fn durability_is_unknown_until_the_sync_set_is_confirmed_again() {
    let mut bench = overridden();
    let exposure = bench.exposed(&Progress::default());
    assert_eq!((exposure.durability.kept, exposure.at_risk_bytes), (Tri::Unknown, None));
    assert!(exposure.durability.reason.contains("synchronous_standby_names"));
    bench.hears("a", primary(1, &set(&["b", "c"], 1), &["b", "c"]));
    assert_eq!(bench.changes(&Phase::Serving).status.unverified, []);
    assert_eq!(bench.exposed(&Progress::default()).durability.kept, Tri::True);
    bench.passes(bench.timing.fresh_ms + 1, &["a"]);
    assert_eq!(bench.exposed(&Progress::default()).durability.kept, Tri::Unknown, "no current report");
}

#[test]
fn loss_is_unknown_unless_the_overridden_primary_wins_the_election() {
    for returns in [false, true] {
        let mut bench = overridden();
        bench.hears("a", stopped(1, None));
        bench.changes(&Phase::Electing);
        bench.hears("b", detached(2, None, at(2, 90)));
        bench.hears("c", detached(2, None, at(2, 80)));
        if returns {
            bench.hears("a", detached(2, Some(1), at(2, 99)));
        }
        let change = bench.changes(&Phase::Promoting { from: dc("a") });
        let rule = change.operations[0].step.rules.iter().find(|rule| rule.name == "nothing-lost").unwrap();
        assert_eq!((rule.holds, rule.unknown), (returns.then_some(true), !returns));
        assert_eq!(change.status.unverified[0].until.is_none(), returns);
        assert_eq!(change.status.unproven_epoch.is_none(), returns);
    }
}

#[test]
fn failing_promotions_back_off_and_name_the_error() {
    let mut bench = Bench::promoting();
    for (epoch, delay_ms) in (2..).zip([0, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000]) {
        bench.decides();
        let error = Some("promote failed: ERROR: read-only transaction".to_owned());
        bench.hears("b", ReplicaReport { error, ..stopped(epoch, None) });
        bench.changes(&Phase::Electing);
        bench.hears("b", detached(epoch + 1, Some(epoch), at(u32::try_from(epoch).unwrap() + 1, 90)));
        bench.hears("c", detached(epoch + 1, None, at(2, 80)));
        if delay_ms > 0 {
            bench.passes(delay_ms - 1, &[]);
            bench.keeps("ERROR: read-only transaction");
            bench.passes(1, &[]);
        }
        bench.changes(&Phase::Promoting { from: dc("b") });
    }
    // A stable primary resets the backoff.
    let members = bench.unit.status.wanted_set().unwrap().clone();
    bench.hears("b", primary(11, &members, &["c"]));
    bench.changes(&Phase::Serving);
    bench.passes(3_000, &[]);
    bench.hears("b", stopped(11, None));
    bench.changes(&Phase::Electing);
    bench.hears("c", detached(12, None, at(12, 90)));
    bench.changes(&Phase::Promoting { from: dc("b") });
}

#[test]
fn loss_stays_unknown_when_the_promotion_is_retried() {
    let mut bench = overridden();
    bench.hears("a", stopped(1, None));
    for (epoch, from) in [(2, "a"), (3, "b")] {
        bench.changes(&Phase::Electing);
        bench.hears("b", detached(epoch, (epoch == 3).then_some(2), at(u32::try_from(epoch).unwrap(), 90)));
        bench.hears("c", detached(epoch, None, at(2, 80)));
        let change = bench.changes(&Phase::Promoting { from: dc(from) });
        assert!(change.operations[0].step.rules.iter().any(|rule| rule.unknown), "epoch {epoch}");
        bench.hears("b", stopped(epoch, None));
    }
}
