//! Failover readiness checks.

use dujiang_api::unit::readiness::{
    Aspect, CertificateStatus, Check, PromotionStats, TestPromotion,
};
use dujiang_unit::agent::Process;
use dujiang_unit::readiness::{
    check_certificates, check_test_promotion, failover_readiness, may_test_promote,
};

use super::*;

/// A healthy unit with complete statistics.
fn fully_observed() -> Harness {
    let mut harness = Harness::serving();
    let host = HostStats {
        cpus: 2,
        load_percent: 50,
        disk_free_bytes: 9 << 30,
        disk_bytes: 10 << 30,
    };
    harness.context = SafetyContext {
        hosts: ["a", "b", "c"].map(|name| (dc(name), host)).into(),
        serving: Some(Serving {
            available: ["a", "b", "c"].map(dc).into(),
            total: 3,
        }),
        ..SafetyContext::default()
    };

    harness
}

/// The failed checks for a failover to b.
fn failed_checks(harness: &Harness) -> Vec<(Aspect, String)> {
    let unit = UnitId::new("unit-1").unwrap();
    let takeover = failover_readiness(&unit, &harness.view(), &LagTracker::default(), &dc("b"));
    assert_eq!(
        takeover.is_ready(),
        takeover.checks.iter().all(|check| check.passed)
    );

    takeover
        .checks
        .into_iter()
        .filter(|check| !check.passed)
        .map(|check| (check.aspect, check.detail))
        .collect()
}

#[test]
fn healthy_standby_is_ready() {
    assert_eq!(failed_checks(&fully_observed()), []);
    let unit = UnitId::new("unit-1").unwrap();
    let home = failover_readiness(
        &unit,
        &fully_observed().view(),
        &LagTracker::default(),
        &dc("a"),
    );
    assert!(home.home && home.checks.is_empty());
}

#[test]
fn reports_failed_and_unknown_checks() {
    /// Name, fault and expected failed checks.
    type Case = (
        &'static str,
        fn(&mut Harness),
        &'static [(Aspect, &'static str)],
    );

    let cases: &[Case] = &[
        (
            "the unit is elsewhere",
            |harness| harness.unit.status.phase = Phase::Electing,
            &[(Aspect::Unit, "electing")],
        ),
        (
            "an operation is in progress",
            |harness| harness.unit.status.operation = Some(OperationId::new("move-x").unwrap()),
            &[(Aspect::Unit, "move-x")],
        ),
        (
            "its agent is unreachable",
            |harness| harness.reports.get_mut(&dc("b")).unwrap().age_ms = 60_000,
            // The claim also becomes unprovable without this member.
            &[
                (Aspect::Replica, "not reporting"),
                (Aspect::NoDataLoss, "commits of epoch 1 may be missing"),
            ],
        ),
        (
            "it is detached",
            |harness| harness.receive("b", detached(1, None, at(2, 90))),
            &[(Aspect::Replica, "not streaming")],
        ),
        (
            "its home does not see it",
            |harness| harness.receive("a", primary(1, &set(&["b", "c"], 1), &["c"])),
            &[(Aspect::Replica, "a does not stream to it")],
        ),
        (
            "it has left the sync set",
            |harness| {
                harness.unit.status.claims = vec![claim(1, "a", &["c"])];
                harness.receive("a", primary(1, &set(&["c"], 1), &["b", "c"]));
            },
            &[(Aspect::SyncSet, "not in the sync set of a")],
        ),
        (
            "the set is only recorded",
            |harness| harness.receive("a", primary(1, &set(&["c"], 1), &["b", "c"])),
            &[(Aspect::SyncSet, "not confirmed")],
        ),
        (
            "another replica is unreachable, and the claims need it",
            |harness| harness.reports.get_mut(&dc("c")).unwrap().age_ms = 60_000,
            &[(Aspect::NoDataLoss, "1 more of c")],
        ),
        (
            "its gateway is unreachable",
            |harness| {
                harness
                    .context
                    .serving
                    .as_mut()
                    .unwrap()
                    .available
                    .remove(&dc("b"));
            },
            &[(Aspect::DataCenter, "b is not serving")],
        ),
        (
            "its disk is full",
            |harness| {
                harness
                    .context
                    .hosts
                    .get_mut(&dc("b"))
                    .unwrap()
                    .disk_free_bytes = 1 << 20;
            },
            &[(Aspect::Capacity, "1 MiB of disk free")],
        ),
        (
            "nothing is known of its host",
            |harness| {
                harness.context.hosts.remove(&dc("b"));
            },
            &[(Aspect::Capacity, "no host statistics")],
        ),
    ];

    for (case, change, expected) in cases {
        let mut harness = fully_observed();
        change(&mut harness);

        let actual = failed_checks(&harness);
        assert_eq!(actual.len(), expected.len(), "{case}: {actual:?}");

        for ((aspect, detail), (wanted, words)) in actual.iter().zip(*expected) {
            assert!(
                aspect == wanted && detail.contains(words),
                "{case}: {actual:?}"
            );
        }
    }
}

#[test]
fn checks_certificate_expiry_and_renewal() {
    let at = |minute: i64| Timestamp::from_second(minute * 60).unwrap();
    let certificate = |of: &str, renew_at: i64, not_after: i64| CertificateStatus {
        process: of.to_owned(),
        not_after: Some(at(not_after)),
        renew_at: Some(at(renew_at)),
        error: None,
    };
    let unreachable = CertificateStatus {
        not_after: None,
        renew_at: None,
        error: Some("connection refused".to_owned()),
        ..certificate("database", 0, 0)
    };

    let evaluate = |certificate: &[CertificateStatus], minute| {
        let Check {
            passed: holds,
            detail,
            ..
        } = check_certificates(certificate, at(minute));
        (holds, detail)
    };
    let two = [
        certificate("agent", 60, 120),
        certificate("gateway", 50, 110),
    ];

    assert_eq!(
        evaluate(&two, 10),
        (
            true,
            "2 valid; gateway expires first, in 100 min".to_owned()
        )
    );
    assert!(evaluate(&two, 79).0, "renewal is still being retried");

    let (holds, reason) = evaluate(&two, 81);
    assert!(
        !holds && reason.contains("gateway: certificate renewal was due"),
        "{reason}"
    );

    let (holds, reason) = evaluate(&two, 130);
    assert!(!holds && reason.contains("expired"), "{reason}");

    let (holds, reason) = evaluate(&[two[0].clone(), unreachable], 10);
    assert!(
        !holds && reason == "database: connection refused",
        "{reason}"
    );
    assert!(!evaluate(&[], 10).0, "no certificates");
}

#[test]
fn only_successful_test_promotion_passes() {
    let done = PromotionStats {
        timeline: 3,
        bytes: 50 << 20,
        copied_ms: 1,
        started_ms: 2,
        promoted_ms: 300,
    };
    assert!(check_test_promotion(&TestPromotion::Promoted(done)).passed);

    let reason = "no disk".to_owned();
    assert!(
        !check_test_promotion(&TestPromotion::Rejected {
            reason: reason.clone()
        })
        .passed
    );
    assert!(
        check_test_promotion(&TestPromotion::Failed { reason })
            .detail
            .contains("no disk")
    );
}

#[test]
fn test_promotion_requires_streaming_standby() {
    let standby = |upstream: Option<&str>, streaming| Process::Standby {
        upstream: upstream.map(dc),
        receiving: true,
        streaming,
        position: Some(at(2, 90)),
        replayed: Some(Lsn(90)),
    };
    let harness = fully_observed();
    let may =
        |process: Option<Process>| may_test_promote(&harness.unit, &dc("b"), process.as_ref());
    assert_eq!(may(Some(standby(Some("a"), true))), Ok(()));

    for other in [
        None,
        Some(standby(Some("a"), false)),
        Some(standby(Some("c"), true)),
        Some(standby(None, true)),
    ] {
        assert!(may(other).is_err());
    }

    assert!(may(Some(Process::Stopped { sealed: None })).is_err());
    let healthy = standby(Some("a"), true);
    assert!(
        may_test_promote(&harness.unit, &dc("a"), Some(&healthy))
            .unwrap_err()
            .to_string()
            .contains("unit's home")
    );

    let moving = unit(2, "a", Phase::Holding { to: dc("b") }, vec![]);
    assert!(
        may_test_promote(&moving, &dc("b"), Some(&healthy))
            .unwrap_err()
            .to_string()
            .contains("holding")
    );
}
