//! Recovers a unit whose record is stale, because the control store was restored from a backup or has lost writes.
//!
//! The claims, home and epoch of a stale record cannot be trusted. The agents are authoritative: each agent persists
//! the highest epoch on which it acted, and promotes only under that epoch. The unit's epoch, primary and loss history
//! are therefore learned from the agents' reports:
//!
//! 1. The record gets [`UNKNOWN_EPOCH`]. Agents ignore such a record, and no lease is granted for that epoch.
//! 2. Once *all* replicas report, an election starts two epochs above the highest reported epoch. One epoch above could
//!    collide with a lost promotion that reached no agent.
//! 3. The election proves a single claim: every acknowledged commit is on at least one of the replicas. The proof needs
//!    all replicas, or the primary of the highest epoch.
//!
//! For example, a backup of 02:00 says that unit-1 serves in chengdu-1 under epoch 3. At 09:00 the unit moved to
//! chengdu-2 under epoch 4, and at 11:00 the backup is restored. The agents report epoch 4, so an election begins under
//! epoch 6, and chengdu-2 wins.
//!
//! No commit that was acknowledged since the backup is lost, unless an operator forces a promotion before all replicas
//! report.

use dujiang_api::Kind as _;
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::OperationState;
use dujiang_api::protocol::report::{DataState, ReplicaReport, ReplicaState};
use dujiang_api::unit::{Claim, Phase, SyncSet, UnitSpec, UnitStatus};
use dujiang_types::{DcId, Epoch};
use jiff::Timestamp;

use super::change::{Decision, change, keep};
use super::unverified;
use crate::view::View;

/// The placeholder epoch of a unit whose real epoch has to be learned from the agents. No unit ever serves under this
/// epoch.
pub const UNKNOWN_EPOCH: Epoch = Epoch(0);
/// The number of epochs that a forced promotion skips after the control store was restored.
///
/// The missing replicas may have held elections under the replaced store. Without the gap, their history could share a
/// timeline with the new history, or supersede the new history when they return.
const FORCED_EPOCH_GAP: u64 = 100;

/// Returns the status for a unit whose record may be stale: the epoch is [`UNKNOWN_EPOCH`], the phase is `Electing`,
/// and the claims and any active operation are discarded. The last known home, the placement and the loss history are
/// among the fields that are kept.
pub fn mark_stale(
    spec: &UnitSpec,
    status: &UnitStatus,
    reason: String,
    wall: Timestamp,
) -> UnitStatus {
    let recorded_epoch = status
        .claims
        .iter()
        .map(|claim| claim.epoch)
        .max()
        .unwrap_or_default()
        .max(status.epoch);
    UnitStatus {
        epoch: UNKNOWN_EPOCH,
        home: status.home.clone(),
        phase: Phase::Electing,
        // A lease may have been granted under any profile since the record was written.
        timing: TimingProfile::MAX,
        failure_domain: status.failure_domain,
        claims: vec![any_replica_claim(spec, recorded_epoch, status.home.clone())],
        placement: status.placement.clone(),
        unproven_epoch: status.unproven_epoch,
        rebuild: None,
        operation: None,
        forced: None,
        last_failover: None,
        reason,
        since: wall,
        conditions: status.conditions.clone(),
        unverified: status.unverified.clone(),
        version: status.version.clone(),
        awaits_restore: status.awaits_restore,
        activation: status.activation.clone(),
        closed: status.closed.clone(),
        ownership: status.ownership.clone(),
        password_generation: status.password_generation,
    }
}

/// Builds the claim that every acknowledged commit is on at least one replica. To prove this claim, an election needs
/// all replicas, or the primary of `epoch`.
fn any_replica_claim(spec: &UnitSpec, epoch: Epoch, primary: DcId) -> Claim {
    Claim {
        epoch,
        primary,
        set: SyncSet {
            members: spec.replicas.clone(),
            required_acks: 1,
        },
    }
}

/// The highest epoch that a replica's agent or its data has seen.
fn highest_epoch(report: &ReplicaReport) -> Epoch {
    report
        .epoch_seen
        .max(promoted_epoch(report).unwrap_or_default())
}

/// The highest epoch under which a replica's data was promoted, if any.
fn promoted_epoch(report: &ReplicaReport) -> Option<Epoch> {
    match report.data {
        DataState::Present { primary_epoch } => primary_epoch,
        DataState::Absent => None,
    }
}

/// True if the agent reports that it cannot read its replica yet. Such a replica may have data, unlike a replica that
/// is reported as empty.
fn is_unreadable(report: &ReplicaReport) -> bool {
    report.data == DataState::Absent && report.state == ReplicaState::Starting
}

/// Marks the unit's record as stale, in any phase, if an agent has acted on a higher epoch than the record has. If only
/// the controller's cached copy is out of date, the write fails its revision check and nothing changes.
pub(super) fn detect_stale_record(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let reports = view
        .unit
        .spec
        .replicas
        .iter()
        .filter_map(|dc| Some((dc, view.reports.get(dc)?)));
    let (dc, highest) = reports
        .map(|(dc, report)| (dc, highest_epoch(&report.report)))
        .max_by_key(|(_, epoch)| *epoch)?;

    (highest > status.epoch).then(|| {
        let reason = format!(
            "the record is stale: {dc} has seen epoch {highest}, but it records {}",
            status.epoch
        );
        let next = mark_stale(&view.unit.spec, status, reason.clone(), view.wall);
        let mut change = change(view, next, reason);
        if let Some(id) = status.operation.clone() {
            change = change.record_event(id, None, OperationState::Failed);
        }

        change.decide()
    })
}

/// Decides the next step of a unit whose epoch is unknown. Waits until all replicas report, unless a promotion is
/// forced, and then starts an election above every reported epoch. A new unit whose replicas have no data is
/// initialized instead.
pub(super) fn recover_epoch(view: &View) -> Decision {
    let spec = &view.unit.spec;
    let status = &view.unit.status;
    let is_reporting = |dc: &&DcId| view.fresh(dc).is_some_and(|report| !is_unreadable(report));
    let (reporting, missing): (Vec<&DcId>, Vec<&DcId>) =
        spec.replicas.iter().partition(is_reporting);
    if !missing.is_empty() && status.forced.is_none() {
        let names = missing
            .iter()
            .map(|dc| dc.as_str())
            .collect::<Vec<_>>()
            .join(", ");
        return keep(format!(
            "the record may be stale: {names} must report first"
        ));
    }

    let reports = || {
        reporting
            .iter()
            .filter_map(|dc| Some((*dc, view.fresh(dc)?)))
    };
    let recorded_epoch = status
        .claims
        .iter()
        .map(|claim| claim.epoch)
        .max()
        .unwrap_or_default();

    let untouched = |report: &ReplicaReport| {
        report.data == DataState::Absent && highest_epoch(report) <= Epoch(1)
    };
    if recorded_epoch <= Epoch(1)
        && missing.is_empty()
        && reports().all(|(_, report)| untouched(report))
    {
        let reason = "no replica has data; initializing the unit".to_owned();
        let initial = UnitStatus {
            placement: status.placement.clone(),
            closed: status.closed.clone(),
            ownership: status.ownership.clone(),
            awaits_restore: status.awaits_restore,
            ..spec.initial_status(view.wall)
        };
        return change(view, initial, reason).decide();
    }

    let highest = reports()
        .map(|(_, report)| highest_epoch(report))
        .max()
        .unwrap_or_default()
        .max(recorded_epoch);

    // While replicas are missing, a promotion from before the recorded epoch is older evidence of the home than the
    // record.
    let is_relevant = |promoted: Epoch| missing.is_empty() || promoted >= recorded_epoch;
    let leader = reports()
        .filter(|(_, report)| promoted_epoch(report).is_some_and(is_relevant))
        .max_by_key(|(_, report)| promoted_epoch(report));
    let home = leader.map_or_else(|| status.home.clone(), |(dc, _)| dc.clone());
    let epoch = if missing.is_empty() {
        highest.next().next()
    } else {
        // Each target gets its own range of epochs, in case another copy of the store has forced a missing replica too.
        let earlier = spec
            .replicas
            .iter()
            .filter(|dc| Some(*dc) < status.forced.as_ref());
        Epoch(highest.0 + FORCED_EPOCH_GAP * (1 + earlier.count() as u64))
    };
    let claims = vec![any_replica_claim(spec, highest, home.clone())];
    let reason =
        format!("{highest} is the highest epoch any replica has seen; {home} was the last primary");

    begin_election(
        view,
        UnitStatus {
            epoch,
            home,
            claims,
            ..unverified::relearn(view)
        },
        reason,
    )
}

/// Whether a forced promotion has skipped epochs under which other replicas may have served, and some replicas are
/// still missing from the election. The election then cannot prove that nothing is lost.
pub(super) fn skips_unknown_epochs(view: &View) -> bool {
    let status = &view.unit.status;
    let is_skipped = |claim: &Claim| claim.epoch.0 + FORCED_EPOCH_GAP <= status.epoch.0;

    status.forced.is_some()
        && status.claims.iter().all(is_skipped)
        && view.detached().len() < view.unit.spec.replicas.len()
}

fn begin_election(view: &View, status: UnitStatus, reason: String) -> Decision {
    let change = change(
        view,
        UnitStatus {
            phase: Phase::Electing,
            ..status
        },
        reason,
    );

    // A forced promotion continues under its own operation.
    if change.status.forced.is_some() {
        return change.update_operation(OperationState::Running).decide();
    }

    change.record_election(view).decide()
}
