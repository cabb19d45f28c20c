//! The replication condition and the current RPO.

use dujiang_unit::rpo::potential_data_loss;

use super::*;

#[test]
fn replication_condition_is_conservative() {
    let mut harness = Harness::serving();
    let both = set(&["b", "c"], 1);
    harness.receive("a", primary(1, &both, &["b"]));
    harness.advance(harness.timing.member_lost_ms + 100, &["c"]);

    // Both sets are recorded and PostgreSQL still waits for the larger one.
    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(change.status.claims.len(), 2);

    let (state, reason) = replication_condition(&change.status);
    assert_eq!(state, ConditionStatus::False);
    assert!(reason.contains("not in the sync set: c"), "{reason}");

    harness.receive("a", primary(1, &set(&["b"], 1), &["b"]));
    assert_eq!(
        replication_condition(&harness.assert_enters(&Phase::Serving).status).0,
        ConditionStatus::False
    );

    // c is back: recorded, but not yet in force.
    harness.receive("a", primary(1, &set(&["b"], 1), &["b", "c"]));
    harness.receive("c", following("a", 1, at(2, 90)));

    let change = harness.assert_enters(&Phase::Serving);
    assert_eq!(
        (
            change.status.claims.len(),
            replication_condition(&change.status).0
        ),
        (2, ConditionStatus::False)
    );

    harness.receive("a", primary(1, &both, &["b", "c"]));
    assert_eq!(
        replication_condition(&harness.assert_enters(&Phase::Serving).status).0,
        ConditionStatus::True
    );
}

#[test]
fn rpo_reports_target_and_data_at_risk() {
    let mut harness = Harness::serving();
    let mut progress = LagTracker::default();
    let stats = ReplicaStats {
        transactions: Some(7),
        ..ReplicaStats::default()
    };
    progress.observe(
        &dc("a"),
        &harness.reports[&dc("a")].report,
        &stats,
        harness.now_ms,
    );

    let rpo = harness.rpo(&progress);
    assert_eq!((rpo.to, rpo.at_risk_bytes), (Some(dc("b")), Some(0)));

    // With one standby unreachable, nothing can be proven.
    harness.reports.get_mut(&dc("b")).unwrap().age_ms = 60_000;

    let rpo = harness.rpo(&progress);
    assert!(!rpo.automatic && rpo.reason.contains("commits of epoch 1 may be missing"));
    assert_eq!((rpo.at_risk, rpo.at_risk_bytes), (None, None));
}

#[test]
fn stated_loss_covers_what_the_primary_commits_after_its_last_report() {
    let mut harness = Harness::serving();
    let mut progress = LagTracker::default();
    let home = harness.reports[&dc("a")].report.clone();
    let reported_at = harness.view().wall;
    progress.observe(&dc("a"), &home, &ReplicaStats::default(), harness.now_ms);
    assert_eq!(harness.rpo(&progress).at_risk_since, None, "no risk");

    // The agent repeats a position while its query hangs, so the repetition proves nothing.
    harness.advance(3_000, &[]);
    progress.observe(&dc("a"), &home, &ReplicaStats::default(), harness.now_ms);

    // The region of a and b is cut off, and may commit for as long as it likes.
    harness.advance(60_000, &["a", "b"]);
    let rpo = harness.rpo(&progress);
    assert_eq!(rpo.lag[&dc("c")].bytes, 0);
    assert_eq!((rpo.at_risk, rpo.at_risk_bytes), (None, None));

    let margin = jiff::SignedDuration::from_millis(1_500);
    assert_eq!(rpo.at_risk_since, Some(reported_at - margin));
    let loss = potential_data_loss(&harness.view(), &progress, &dc("c"), String::new());
    assert_eq!(
        (loss.since, loss.unreported_ms),
        (rpo.at_risk_since, 60_000)
    );

    // The position of an unreachable standby bounds nothing.
    harness.advance(2_000, &["a", "b", "c"]);
    assert_eq!(harness.rpo(&progress).at_risk_since, None);
}

#[test]
fn failover_that_leaves_no_standby_is_not_promised_to_serve() {
    let obstacle = |harness: &Harness| {
        let rpo = harness.rpo(&LagTracker::default());
        assert!(rpo.automatic, "{rpo:?}");
        rpo.obstacle
    };
    assert_eq!(obstacle(&Harness::serving()), None);

    // The next home would be alone in its region.
    let mut harness = Harness::new(unit(1, "a", Phase::Serving, vec![claim(1, "a", &["c"])]));
    harness.receive("a", primary(1, &set(&["c"], 1), &["c"]));
    harness.receive("c", following("a", 1, at(2, 90)));
    assert!(obstacle(&harness).is_some_and(|why| why.contains("no standby")));
    harness.unit.spec.failure_domain = Some(FailureDomain::Region);
    assert_eq!(obstacle(&harness), None);
}

#[test]
fn blocked_failover_is_not_automatic() {
    // Seconds since the last failover, MiB of disk free in b; c is behind b.
    #[rustfmt::skip]
    let cases = [
        ("no rule is violated", None, 9_000, Ok("b")),
        ("flap protection ignores the loss of a data center", Some(60), 9_000, Ok("b")),
        ("the complete replica has a full disk", None, 1, Err("capacity: b has only 1 MiB of disk free")),
    ];

    for (case, ago_s, free_mib, expected) in cases {
        let mut harness = Harness::serving();
        let at = |ago_s: i64| Timestamp::from_second(1_000 - ago_s).unwrap();
        harness.unit.status.last_failover = ago_s.map(|ago_s| LastFailover {
            at: at(ago_s),
            from: dc("c"),
            consecutive: 1,
        });
        harness.gateway("a", 10, 0);
        harness.context = safety_context(
            &[("b", host(0, free_mib)), ("c", host(0, 9_000))],
            &[],
            &["a", "b", "c"],
        );

        let rpo = harness.rpo(&LagTracker::default());
        let to = expected.ok().map(dc);
        let reason = expected.err().unwrap_or_default();
        assert_eq!(
            (rpo.automatic, &rpo.to),
            (to.is_some(), &to),
            "{case}: {rpo:?}"
        );
        assert!(rpo.reason.starts_with(reason), "{case}: {}", rpo.reason);
        assert_eq!(
            rpo.reason.is_empty(),
            to.is_some(),
            "{case}: {}",
            rpo.reason
        );
    }

    // Another complete replica is chosen instead.
    let mut harness = Harness::serving();
    harness.receive("c", following("a", 1, at(2, 90)));
    harness.context = safety_context(&[("b", host(0, 1))], &[], &["a", "b", "c"]);
    assert_eq!(harness.rpo(&LagTracker::default()).to, Some(dc("c")));
}
