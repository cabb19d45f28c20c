//! Failover readiness: whether a data center could take over a unit now, from reports and preflight checks.
//!
//! Unlike the safety rules, which reject only on known facts, a readiness check fails when its input is
//! unknown.

use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::readiness::{
    Aspect, CertificateStatus, Check, FailoverReadiness, TestPromotion,
};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;

use self::Outcome::{Failed, Passed};
use crate::agent::Process;
use crate::controller::{View, proven_candidate};
use crate::rpo::LagTracker;
use crate::safety;

/// Why a replica must not be copied for a test promotion.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TestPromotionError {
    #[error("the unit is {phase}")]
    NotServing { phase: Phase },
    #[error("{dc} is the unit's home")]
    Home { dc: DcId },
    #[error("the replica does not stream from {home}")]
    NotStreaming { home: DcId },
}

/// Checks whether the data center `to` could take over a unit now, from the latest reports alone: replication, sync
/// set, proof against data loss, gateway and capacity. Certificates and a test promotion need an agent, and are not
/// checked. The list of checks is empty if `to` is the unit's home.
pub fn failover_readiness(
    unit: &UnitId,
    view: &View,
    progress: &LagTracker,
    to: &DcId,
) -> FailoverReadiness {
    let home = view.unit.status.home == *to;
    let checks = if home {
        Vec::new()
    } else {
        vec![
            unit_check(view),
            check(Aspect::Replica, replication(view, progress, to)),
            sync_set(view, to),
            nothing_lost(view),
            data_center(view, to),
            capacity(view, to),
        ]
    };

    FailoverReadiness {
        unit: unit.clone(),
        dc: to.clone(),
        home,
        checks,
    }
}

/// Whether one failover readiness check has passed or failed, with the observation in words for the operator.
enum Outcome {
    Passed(String),
    Failed(String),
}

fn check(aspect: Aspect, outcome: Outcome) -> Check {
    let passed = matches!(outcome, Passed(_));
    let (Passed(detail) | Failed(detail)) = outcome;
    Check {
        aspect,
        passed,
        detail,
    }
}

fn unit_check(view: &View) -> Check {
    let status = &view.unit.status;
    let outcome = match (&status.phase, &status.operation) {
        (Phase::Serving, None) => Passed(format!(
            "serving in {} under epoch {}",
            status.home, status.epoch
        )),
        (Phase::Serving, Some(operation)) => Failed(format!("{operation} is in progress")),
        (phase, _) => Failed(format!("the unit is {phase}")),
    };

    check(Aspect::Unit, outcome)
}

fn replication(view: &View, progress: &LagTracker, to: &DcId) -> Outcome {
    let home = &view.unit.status.home;
    let Some(report) = view.fresh(to) else {
        return Failed(format!("the replica in {to} is not reporting"));
    };
    match &report.state {
        ReplicaState::Following {
            streaming: true, ..
        } => {}
        _ if report.note.is_empty() => return Failed("not streaming".to_owned()),
        _ => return Failed(format!("not streaming: {}", report.note)),
    }

    let Some(standbys) = view.home_standbys() else {
        return Failed(format!("no primary is reporting from {home}"));
    };
    let Some(standby) = standbys.get(to).filter(|standby| standby.streaming) else {
        return Failed(format!("{home} does not stream to it"));
    };

    let lag_bytes = standby.lag_bytes;
    if lag_bytes > view.timing.join_lag_bytes_max {
        return Failed(format!("replication lag is {lag_bytes} bytes"));
    }
    if let Some(reason) = crate::controller::unfit_target(view, to) {
        return Failed(reason);
    }

    let lag_ms = progress.lag(to).map_or(0, |behind| behind.lag_ms);
    Passed(format!(
        "streaming; replication lag is {lag_bytes} bytes, {lag_ms} ms"
    ))
}

fn sync_set(view: &View, to: &DcId) -> Check {
    let status = &view.unit.status;
    let confirmed = view
        .fresh(&status.home)
        .and_then(|report| match &report.state {
            ReplicaState::Primary { confirmed, .. } => confirmed.as_ref(),
            _ => None,
        });
    let outcome = match status.desired_set() {
        None => Failed("no sync set is in force".to_owned()),
        Some(_) if status.claims.len() > 1 => Failed("the sync set is being changed".to_owned()),
        Some(set) if set.required_acks == 0 => {
            Passed("the unit replicates asynchronously".to_owned())
        }
        Some(_) if !view.may_acknowledge(to) && *to != status.home => Passed(format!(
            "in the region of {}, so a standby in another region acknowledges commits",
            status.home
        )),
        Some(set) if !set.members.contains(to) => {
            Failed(format!("not in the sync set of {}", status.home))
        }
        Some(set) if confirmed != Some(set) => Failed(format!(
            "{} has not confirmed the recorded sync set",
            status.home
        )),
        Some(set) => Passed(format!(
            "in the sync set; {} waits for {} of {}",
            status.home,
            set.required_acks,
            set.members.len()
        )),
    };

    check(Aspect::SyncSet, outcome)
}

fn nothing_lost(view: &View) -> Check {
    let home = &view.unit.status.home;
    let outcome = match proven_candidate(view) {
        Ok(to) => Passed(format!(
            "without {home}, {to} provably holds every acknowledged commit"
        )),
        Err(missing) => Failed(format!("without {home}: {missing}")),
    };

    check(Aspect::NoDataLoss, outcome)
}

fn data_center(view: &View, to: &DcId) -> Check {
    let outcome = match (
        &view.context.serving,
        safety::serving_minimum(view.context, to),
    ) {
        (_, Some(rejection)) => Failed(rejection.reason),
        (Some(serving), None) => Passed(format!(
            "agent and gateway are reporting; {} of {} data centers are serving",
            serving.available.len(),
            serving.total
        )),
        (None, None) => Failed("the set of serving data centers is unknown".to_owned()),
    };
    check(Aspect::DataCenter, outcome)
}

fn capacity(view: &View, to: &DcId) -> Check {
    let outcome = match (view.context.hosts.get(to), safety::capacity(view, to)) {
        (_, Some(rejection)) => Failed(rejection.reason),
        (Some(host), None) => Passed(format!(
            "{} MiB of disk free, load {} % on each of {} CPUs",
            host.disk_free_bytes >> 20,
            host.load_percent,
            host.cpus
        )),
        (None, None) => Failed(format!("no host statistics from {to}")),
    };
    check(Aspect::Capacity, outcome)
}

/// Builds the failover readiness check for the certificates that a host's processes presented to its agent. The check
/// fails if there is no certificate, or if any is invalid, expired or overdue for renewal.
pub fn check_certificates(certificates: &[CertificateStatus], now: Timestamp) -> Check {
    let invalid = certificates.iter().find_map(|identity| {
        Some(format!(
            "{}: {}",
            identity.process,
            certificate_error(identity, now)?
        ))
    });
    let first = certificates
        .iter()
        .filter_map(|identity| Some((identity.not_after?, &identity.process)))
        .min();

    let outcome = match (invalid, first) {
        (Some(invalid), _) => Failed(invalid),
        (None, None) => Failed("no certificate was presented".to_owned()),
        (None, Some((at, of))) => {
            let remaining_min = at.duration_since(now).as_secs() / 60;
            Passed(format!(
                "{} valid; {of} expires first, in {remaining_min} min",
                certificates.len()
            ))
        }
    };

    check(Aspect::Certificates, outcome)
}

/// Returns the problem with a process's certificate, if any: the certificate is missing, invalid or expired, or its
/// renewal is overdue. A certificate is renewed at half of its lifetime, and the renewal is overdue once half of the
/// remaining time has also passed.
fn certificate_error(identity: &CertificateStatus, now: Timestamp) -> Option<String> {
    if let Some(error) = &identity.error {
        return Some(error.clone());
    }

    let (Some(not_after), Some(renew_at)) = (identity.not_after, identity.renew_at) else {
        return Some("no certificate was presented".to_owned());
    };

    let remaining = not_after.duration_since(now);
    if remaining.is_negative() || remaining.is_zero() {
        return Some(format!("the certificate expired at {not_after:.0}"));
    }

    (remaining < not_after.duration_since(renew_at) / 2).then(|| {
        format!("certificate renewal was due at {renew_at:.0}; it expires at {not_after:.0}")
    })
}

/// Converts the outcome of a test promotion, which promotes a temporary copy of a standby, into a failover readiness
/// check. A skipped test counts as failed.
pub fn check_test_promotion(trial: &TestPromotion) -> Check {
    let outcome = match trial {
        TestPromotion::Promoted(promotion) => Passed(format!(
            "a copy of {} MiB was promoted to timeline {} and committed a write within {} ms",
            promotion.bytes >> 20,
            promotion.timeline,
            promotion.promoted_ms
        )),
        TestPromotion::Rejected { reason } => Failed(format!("skipped: {reason}")),
        TestPromotion::Failed { reason } => Failed(format!("the test promotion failed: {reason}")),
    };
    check(Aspect::TestPromotion, outcome)
}

/// Checks that the replica in `dc` may be copied for a test promotion. `process` is `None` if its state is
/// unknown.
pub fn may_test_promote(
    unit: &Unit,
    dc: &DcId,
    process: Option<&Process>,
) -> Result<(), TestPromotionError> {
    let status = &unit.status;
    if status.phase != Phase::Serving {
        return Err(TestPromotionError::NotServing {
            phase: status.phase.clone(),
        });
    }
    if status.home == *dc {
        return Err(TestPromotionError::Home { dc: dc.clone() });
    }

    match process {
        Some(Process::Standby {
            upstream: Some(upstream),
            streaming: true,
            ..
        }) if *upstream == status.home => Ok(()),
        _ => Err(TestPromotionError::NotStreaming {
            home: status.home.clone(),
        }),
    }
}
