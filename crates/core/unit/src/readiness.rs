//! Failover readiness: whether a data center could take over a unit now, from reports and preflight checks.
//!
//! Unlike the safety rules, which reject only on known facts, a readiness check fails when its input is
//! unknown.

use dujiang_api::readiness::{Aspect, CertificateStatus, Check, FailoverReadiness, TestPromotion};
use dujiang_api::report::ReplicaState;
use dujiang_api::unit::{Phase, Unit};
use dujiang_api::{DcId, UnitId};
use jiff::Timestamp;

use crate::agent::Process;
use crate::controller::{View, proven_candidate};
use crate::rpo::LagTracker;
use crate::safety;

/// Evaluates the checks that need no action by an agent.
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
            replica(view, progress, to),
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

fn check(aspect: Aspect, result: Result<String, String>) -> Check {
    let holds = result.is_ok();
    Check {
        aspect,
        passed: holds,
        detail: result.unwrap_or_else(|reason| reason),
    }
}

fn unit_check(view: &View) -> Check {
    let status = &view.unit.status;
    let result = match (&status.phase, &status.operation) {
        (Phase::Serving, None) => Ok(format!(
            "serving in {} under epoch {}",
            status.home, status.epoch
        )),
        (Phase::Serving, Some(operation)) => Err(format!("{operation} is in progress")),
        (phase, _) => Err(format!("the unit is {phase}")),
    };

    check(Aspect::Unit, result)
}

fn replica(view: &View, progress: &LagTracker, to: &DcId) -> Check {
    let home = &view.unit.status.home;
    let result = || {
        let report = view
            .fresh(to)
            .ok_or_else(|| format!("the replica in {to} is not reporting"))?;
        match &report.state {
            ReplicaState::Following {
                streaming: true, ..
            } => {}
            _ if report.note.is_empty() => return Err("not streaming".to_owned()),
            _ => return Err(format!("not streaming: {}", report.note)),
        }

        let standbys = view
            .home_standbys()
            .ok_or_else(|| format!("no primary is reporting from {home}"))?;
        let standby = standbys.get(to).filter(|standby| standby.streaming);
        let lag_bytes = standby
            .ok_or_else(|| format!("{home} does not stream to it"))?
            .lag_bytes;
        if lag_bytes > view.timing.join_lag_bytes_max {
            return Err(format!("replication lag is {lag_bytes} bytes"));
        }
        if let Some(reason) = crate::controller::unfit_target(view, to) {
            return Err(reason);
        }

        let lag_ms = progress.lag(to).map_or(0, |behind| behind.lag_ms);
        Ok(format!(
            "streaming; replication lag is {lag_bytes} bytes, {lag_ms} ms"
        ))
    };

    check(Aspect::Replica, result())
}

fn sync_set(view: &View, to: &DcId) -> Check {
    let status = &view.unit.status;
    let confirmed = view
        .fresh(&status.home)
        .and_then(|report| match &report.state {
            ReplicaState::Primary { confirmed, .. } => confirmed.as_ref(),
            _ => None,
        });
    let result = match status.desired_set() {
        None => Err("no sync set is in force".to_owned()),
        Some(_) if status.claims.len() > 1 => Err("the sync set is being changed".to_owned()),
        Some(set) if set.required_acks == 0 => Ok("the unit replicates asynchronously".to_owned()),
        Some(_) if !view.may_acknowledge(to) && *to != status.home => Ok(format!(
            "in the region of {}, so a standby in another region acknowledges commits",
            status.home
        )),
        Some(set) if !set.members.contains(to) => {
            Err(format!("not in the sync set of {}", status.home))
        }
        Some(set) if confirmed != Some(set) => Err(format!(
            "{} has not confirmed the recorded sync set",
            status.home
        )),
        Some(set) => Ok(format!(
            "in the sync set; {} waits for {} of {}",
            status.home,
            set.required_acks,
            set.members.len()
        )),
    };

    check(Aspect::SyncSet, result)
}

fn nothing_lost(view: &View) -> Check {
    let home = &view.unit.status.home;
    let result = match proven_candidate(view) {
        Ok(to) => Ok(format!(
            "without {home}, {to} provably holds every acknowledged commit"
        )),
        Err(missing) => Err(format!("without {home}: {missing}")),
    };

    check(Aspect::NoDataLoss, result)
}

fn data_center(view: &View, to: &DcId) -> Check {
    let result = match (
        &view.context.serving,
        safety::serving_minimum(view.context, to),
    ) {
        (_, Some(rejection)) => Err(rejection.reason),
        (Some(serving), None) => Ok(format!(
            "agent and gateway are reporting; {} of {} data centers are serving",
            serving.available.len(),
            serving.total
        )),
        (None, None) => Err("the set of serving data centers is unknown".to_owned()),
    };
    check(Aspect::DataCenter, result)
}

fn capacity(view: &View, to: &DcId) -> Check {
    let result = match (view.context.hosts.get(to), safety::capacity(view, to)) {
        (_, Some(rejection)) => Err(rejection.reason),
        (Some(host), None) => Ok(format!(
            "{} MiB of disk free, load {} % on each of {} CPUs",
            host.disk_free_bytes >> 20,
            host.load_percent,
            host.cpus
        )),
        (None, None) => Err(format!("no host statistics from {to}")),
    };
    check(Aspect::Capacity, result)
}

/// Checks the certificates that the agent's peers presented.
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

    let result = match (invalid, first) {
        (Some(invalid), _) => Err(invalid),
        (None, None) => Err("no certificate was presented".to_owned()),
        (None, Some((at, of))) => {
            let remaining_min = at.duration_since(now).as_secs() / 60;
            Ok(format!(
                "{} valid; {of} expires first, in {remaining_min} min",
                certificates.len()
            ))
        }
    };

    check(Aspect::Certificates, result)
}

/// Certificates are renewed at half their lifetime. Renewal counts as failing once half of the remainder has
/// also passed.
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

/// Checks the outcome of a test promotion.
pub fn check_test_promotion(trial: &TestPromotion) -> Check {
    let result = match trial {
        TestPromotion::Promoted(promotion) => Ok(format!(
            "a copy of {} MiB was promoted to timeline {} and committed a write within {} ms",
            promotion.bytes >> 20,
            promotion.timeline,
            promotion.promoted_ms
        )),
        TestPromotion::Rejected { reason } => Err(format!("skipped: {reason}")),
        TestPromotion::Failed { reason } => Err(format!("the test promotion failed: {reason}")),
    };
    check(Aspect::TestPromotion, result)
}

/// Checks that the replica in `dc` may be copied for a test promotion. `process` is `None` if its state is
/// unknown.
pub fn may_test_promote(unit: &Unit, dc: &DcId, process: Option<&Process>) -> Result<(), String> {
    let status = &unit.status;
    if status.phase != Phase::Serving {
        return Err(format!("the unit is {}", status.phase));
    }
    if status.home == *dc {
        return Err(format!("{dc} is the unit's home"));
    }

    match process {
        Some(Process::Standby {
            upstream: Some(upstream),
            streaming: true,
            ..
        }) if *upstream == status.home => Ok(()),
        _ => Err(format!("the replica does not stream from {}", status.home)),
    }
}
