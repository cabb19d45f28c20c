//! Unverified intervals, and the backoff of failing promotions.

use dujiang_api::unit::UnverifiedInterval;

use super::*;

/// A serving unit whose home has reported an override of the sync set.
fn overridden() -> Harness {
    let mut harness = Harness::serving();
    let reason = "synchronous_standby_names was overridden".to_owned();
    let unverified = Some(UnverifiedInterval {
        dc: dc("a"),
        epoch: Epoch(1),
        since: None,
        until: None,
        acknowledged_by: None,
        reason,
    });
    harness.receive(
        "a",
        ReplicaReport {
            unverified,
            ..primary(1, &set(&["b", "c"], 1), &["b", "c"])
        },
    );
    harness.assert_enters(&Phase::Serving);
    harness.assert_waits("serving");

    harness
}

#[test]
fn durability_unknown_until_reconfirmed() {
    let mut harness = overridden();
    let exposure = harness.rpo(&LagTracker::default());
    assert_eq!(
        (exposure.durability.fully_replicated, exposure.at_risk_bytes),
        (ConditionStatus::Unknown, None)
    );
    assert!(
        exposure
            .durability
            .reason
            .contains("synchronous_standby_names")
    );

    harness.receive("a", primary(1, &set(&["b", "c"], 1), &["b", "c"]));
    assert_eq!(harness.assert_enters(&Phase::Serving).status.unverified, []);
    assert_eq!(
        harness
            .rpo(&LagTracker::default())
            .durability
            .fully_replicated,
        ConditionStatus::True
    );

    harness.advance(harness.timing.fresh_ms + 1, &["a"]);
    assert_eq!(
        harness
            .rpo(&LagTracker::default())
            .durability
            .fully_replicated,
        ConditionStatus::Unknown,
        "no current report"
    );
}

#[test]
fn loss_unknown_unless_overridden_primary_wins() {
    for returns in [false, true] {
        let mut harness = overridden();
        harness.receive("a", stopped(1, None));
        harness.assert_enters(&Phase::Electing);
        harness.receive("b", detached(2, None, at(2, 90)));
        harness.receive("c", detached(2, None, at(2, 80)));
        if returns {
            harness.receive("a", detached(2, Some(1), at(2, 99)));
        }

        let change = harness.assert_enters(&Phase::Promoting { from: dc("a") });
        let rule = change.operations[0]
            .event
            .rules
            .iter()
            .find(|rule| rule.name == "nothing-lost")
            .unwrap();
        assert_eq!(
            (rule.holds, rule.unknown),
            (returns.then_some(true), !returns)
        );
        assert_eq!(change.status.unverified[0].until.is_none(), returns);
        assert_eq!(change.status.unproven_epoch.is_none(), returns);
    }
}

#[test]
fn failing_promotions_back_off() {
    let mut harness = Harness::promoting();
    for (epoch, delay_ms) in (2..).zip([0, 500, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000])
    {
        harness.decide();
        let error = Some("promote failed: ERROR: read-only transaction".to_owned());
        harness.receive(
            "b",
            ReplicaReport {
                error,
                ..stopped(epoch, None)
            },
        );
        harness.assert_enters(&Phase::Electing);
        harness.receive(
            "b",
            detached(
                epoch + 1,
                Some(epoch),
                at(u32::try_from(epoch).unwrap() + 1, 90),
            ),
        );
        harness.receive("c", detached(epoch + 1, None, at(2, 80)));

        if delay_ms > 0 {
            harness.advance(delay_ms - 1, &[]);
            harness.assert_waits("ERROR: read-only transaction");
            harness.advance(1, &[]);
        }

        harness.assert_enters(&Phase::Promoting { from: dc("b") });
    }

    // A stable primary resets the backoff.
    let members = harness.unit.status.desired_set().unwrap().clone();
    harness.receive("b", primary(11, &members, &["c"]));
    harness.assert_enters(&Phase::Serving);
    harness.advance(3_000, &[]);
    harness.receive("b", stopped(11, None));
    harness.assert_enters(&Phase::Electing);
    harness.receive("c", detached(12, None, at(12, 90)));
    harness.assert_enters(&Phase::Promoting { from: dc("b") });
}

#[test]
fn loss_stays_unknown_after_retry() {
    let mut harness = overridden();
    harness.receive("a", stopped(1, None));
    for (epoch, from) in [(2, "a"), (3, "b")] {
        harness.assert_enters(&Phase::Electing);
        harness.receive(
            "b",
            detached(
                epoch,
                (epoch == 3).then_some(2),
                at(u32::try_from(epoch).unwrap(), 90),
            ),
        );
        harness.receive("c", detached(epoch, None, at(2, 80)));

        let change = harness.assert_enters(&Phase::Promoting { from: dc(from) });
        assert!(
            change.operations[0]
                .event
                .rules
                .iter()
                .any(|rule| rule.unknown),
            "epoch {epoch}"
        );

        harness.receive("b", stopped(epoch, None));
    }
}
