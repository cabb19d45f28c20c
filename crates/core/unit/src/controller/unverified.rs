//! Records the intervals in which a primary's commits are not proven to be replicated.
//!
//! An interval opens when the home reports an override of synchronous replication. It is removed when the sync set
//! confirms a later commit, and it is closed and retained if another replica is promoted first.

use dujiang_api::report::ReplicaState;
use dujiang_api::unit::{Phase, UnitStatus, UnverifiedInterval};
use dujiang_types::DcId;

use super::change::{Decision, change_within_phase};
use crate::view::View;

/// Closed intervals retained in a unit's record. Older ones remain in the signed evidence.
const RETAINED_MAX: usize = 16;

/// Opens or removes an interval according to the home's last report.
pub(super) fn track(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let report = &view.reports.get(&status.home)?.report;
    let mut intervals = status.unverified.clone();
    match (&report.unverified, &report.state) {
        (Some(new), _) => {
            let relevant = status.claims.iter().any(|claim| claim.epoch == new.epoch);
            if relevant && intervals.iter().all(|known| known.epoch != new.epoch) {
                intervals.push(new.clone());
            }
        }
        (
            None,
            ReplicaState::Primary {
                epoch,
                confirmed: Some(_),
                ..
            },
        ) if *epoch == status.epoch && report.revision >= view.unit.metadata.revision => {
            intervals.retain(|interval| interval.until.is_some());
        }
        _ => {}
    }

    (intervals != status.unverified).then(|| {
        let mut changed = status.clone();
        changed.unverified = intervals;
        change_within_phase(changed, status.reason.clone())
    })
}

/// The unit's status with the promotions without proof that its replicas remember and a stale record has forgotten.
pub(super) fn relearn(view: &View) -> UnitStatus {
    let mut status = view.unit.status.clone();
    let latest = view
        .reports
        .values()
        .filter_map(|seen| seen.report.loss_history.as_ref())
        .filter(|history| Some(history.epoch) > status.unproven_epoch)
        .max_by_key(|history| history.epoch);

    if let Some(history) = latest {
        // An interval that was open in the record has since been verified, or else ended.
        status.unverified.retain(|known| {
            known.until.is_some() && history.intervals.iter().all(|new| new.epoch != known.epoch)
        });
        status.unverified.extend_from_slice(&history.intervals);
        status.unproven_epoch = Some(history.epoch);
    }

    status
}

/// The interval whose commits may be missing if an election promotes `to`. It is already closed if an earlier
/// promotion of the same failover did not complete, in which case its epoch is still claimed.
pub(super) fn abandoned_by(view: &View, to: &DcId) -> Option<UnverifiedInterval> {
    let status = &view.unit.status;
    let interval = status
        .unverified
        .iter()
        .find(|interval| match interval.until {
            None => !holds_commits(view, to, interval),
            Some(_) => status
                .claims
                .iter()
                .any(|claim| claim.epoch == interval.epoch),
        })?;

    Some(UnverifiedInterval {
        until: interval.until.or(Some(view.wall)),
        ..interval.clone()
    })
}

/// The epochs whose proof operators have waived to promote `to`.
pub(super) fn waived_claims(view: &View, to: &DcId) -> Vec<UnverifiedInterval> {
    let claims = view.unit.status.claims.iter();
    claims
        .map(|claim| UnverifiedInterval {
            dc: claim.primary.clone(),
            epoch: claim.epoch,
            since: None,
            until: Some(view.wall),
            acknowledged_by: None,
            reason: format!("{to} was promoted without proof"),
        })
        .collect()
}

/// For each replica that is missing from the election of `to`, the first epoch under which it may have served unnoticed.
pub(super) fn skipped_epochs(view: &View, to: &DcId) -> Vec<UnverifiedInterval> {
    let claims = view.unit.status.claims.iter();
    let last_known = claims.map(|claim| claim.epoch).max().unwrap_or_default();
    let detached = view.detached();

    let replicas = view.unit.spec.replicas.iter();
    replicas
        .filter(|dc| !detached.contains_key(*dc))
        .map(|dc| UnverifiedInterval {
            dc: dc.clone(),
            epoch: last_known.next(),
            since: None,
            until: Some(view.wall),
            acknowledged_by: None,
            reason: format!(
                "{to} was promoted past unknown epochs, and {dc} may have served under this or a later one"
            ),
        })
        .collect()
}

/// The record's intervals after the promotion of `to`, which leaves the whole epochs `unproven`.
pub(super) fn after_promotion(
    view: &View,
    to: &DcId,
    unproven: Vec<UnverifiedInterval>,
) -> Vec<UnverifiedInterval> {
    let status = &view.unit.status;
    let mut intervals = status.unverified.clone();
    for open in intervals
        .iter_mut()
        .filter(|open| open.until.is_none() && !holds_commits(view, to, open))
    {
        open.until = Some(view.wall);
    }

    // The whole epoch supersedes any part of it.
    intervals.retain(|known| unproven.iter().all(|whole| whole.epoch != known.epoch));
    intervals.extend(unproven);
    intervals.dedup();

    intervals.split_off(intervals.len().saturating_sub(RETAINED_MAX))
}

/// True if `to` has the former primary's entire WAL: it is the target of a planned move, or that primary itself.
fn holds_commits(view: &View, to: &DcId, interval: &UnverifiedInterval) -> bool {
    view.unit.status.phase != Phase::Electing
        || (*to == interval.dc
            && view
                .detached()
                .get(to)
                .is_some_and(|replica| replica.primary_epoch >= Some(interval.epoch)))
}
