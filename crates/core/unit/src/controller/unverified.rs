//! Records the intervals in which a primary's commits are not proven to be replicated.
//!
//! If synchronous replication is overridden in PostgreSQL, the primary can acknowledge commits that no standby has. An
//! interval opens when the home reports such an override. The interval is removed when the sync set confirms a later
//! commit. If another replica is promoted first, the interval is closed and retained, as a record of possible loss.
//!
//! For example, the override is reported in chengdu-1 at 10:00, and a failover promotes chengdu-2 at 10:05. The unit's
//! record then says that commits from 10:00 to 10:05 may be missing.

use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{Phase, UnitStatus, UnverifiedInterval};
use dujiang_types::DcId;

use super::change::{Decision, change_within_phase};
use crate::view::View;

/// The maximum number of unverified intervals in a unit's record. Older intervals remain in the signed evidence.
const RETAINED_MAX: usize = 16;

/// Returns the decision that updates the unit's list of periods whose commits are not proven to be replicated, or
/// `None` if the list stays the same. A period opens when the home reports that synchronous replication was overridden.
/// A period that is still open is removed once the sync set is confirmed again.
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

/// Returns the unit's status, updated with the loss history that the replicas report. The replicas remember promotions
/// without proof that a stale record may lack.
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

/// The unverified interval whose commits may be missing if an election promotes `to`, if there is such an interval.
///
/// The interval may already be closed, by an earlier promotion of the same failover that did not complete. Such an
/// interval still counts while its epoch has a claim.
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

/// Builds one unverified interval for each claim whose proof operators have waived to promote `to`. Each interval
/// covers the claim's whole epoch.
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

/// Builds one unverified interval for each replica that is missing from the forced election of `to`. The interval names
/// the first epoch under which that replica may have served without the record's knowledge.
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

/// The unverified intervals to record after the promotion of `to`. An open interval is closed unless `to` holds its
/// commits. The intervals in `unproven`, which each cover a whole epoch, are added.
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

    // An interval that covers a whole epoch replaces any shorter interval of that epoch.
    intervals.retain(|known| unproven.iter().all(|whole| whole.epoch != known.epoch));
    intervals.extend(unproven);
    intervals.dedup();

    intervals.split_off(intervals.len().saturating_sub(RETAINED_MAX))
}

/// True if the replica in `to` has the entire WAL of the interval's primary: the replica is the target of a planned
/// move, or is that primary itself.
fn holds_commits(view: &View, to: &DcId, interval: &UnverifiedInterval) -> bool {
    view.unit.status.phase != Phase::Electing
        || (*to == interval.dc
            && view
                .detached()
                .get(to)
                .is_some_and(|replica| replica.primary_epoch >= Some(interval.epoch)))
}
