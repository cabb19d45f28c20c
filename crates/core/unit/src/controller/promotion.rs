//! The phase `Promoting`: from the choice of a new home until that home serves.
//!
//! A new primary must not serve before a standby can acknowledge its commits. Until then, another election may be
//! needed, and must still be able to prove the commits of the previous epoch. The steps are:
//!
//! 1. [`promote`] records the new home, and adds a claim for the new epoch to the earlier claims.
//! 2. The home's agent promotes PostgreSQL, confirms the sync set and admits clients.
//! 3. [`start_serving`] drops the earlier claims, and enters the phase `Serving`.
//!
//! For example, chengdu-2 wins the election of epoch 8 after the loss of chengdu-1. The record then has two claims:
//! epoch 7 with the primary chengdu-1, and epoch 8 with the primary chengdu-2 and the sync set {guiyang-1}. Once
//! chengdu-2 reports that guiyang-1 has confirmed a commit, only the claim of epoch 8 remains.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::operation::OperationState;
use dujiang_api::protocol::report::{DataState, ReplicaState};
use dujiang_api::unit::{Claim, Durability, Phase, SyncSet, UnitStatus};
use dujiang_types::DcId;
use dujiang_types::rule::Verdict;

use super::change::{Decision, change};
use super::operation_name::is_relocation;
use super::{mismatch, unverified};
use crate::durability::may_acknowledge;
use crate::election::Detached;
use crate::safety::record_failover;
use crate::stand_in;
use crate::view::View;

/// Whether the promoted replica is known to hold every acknowledged commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// The replica is proven to hold every acknowledged commit.
    Complete,
    /// The proof covers only the known epochs. After a restore of the control store, replicas that are missing from the
    /// election may have served under later epochs.
    Partial,
    /// Operators have forced the promotion without proof, so acknowledged commits may be lost. The unit's earlier
    /// claims, which record where its commits are, are dropped.
    Waived,
}

/// Makes `to` the unit's home, and enters the phase `Promoting` with a claim for the new epoch. Unless operators waived
/// the proof, the earlier claims remain until the new home confirms its own sync set.
pub(super) fn promote(
    view: &View,
    to: &DcId,
    reason: String,
    proof: Proof,
    verdicts: Vec<Verdict>,
) -> Decision {
    let mut before = view.unit.status.clone();
    // An election has raised the epoch already; a move raises it here.
    let epoch = if before.phase == Phase::Electing {
        before.epoch
    } else {
        before.epoch.next()
    };
    if proof != Proof::Complete || unverified::abandoned_by(view, to).is_some() {
        before.unproven_epoch = Some(epoch);
    }

    let from = before.home.clone();
    let planned = matches!(before.phase, Phase::Sealing { .. });
    let members = match view.unit.spec.durability {
        Durability::Asynchronous => BTreeSet::new(),
        Durability::Synchronous => {
            let others = view.unit.spec.replicas.iter().filter(|dc| *dc != to);
            let (preferred, near): (BTreeSet<DcId>, _) = others
                .filter(|dc| will_follow(view, dc) || (planned && **dc == from))
                .cloned()
                .partition(|dc| may_acknowledge(&view.unit.spec, &before, to, dc));
            // A former home in the other region must be rewound first, which held requests should not wait for.
            let has_lost_region = preferred.is_empty()
                && before.phase == Phase::Electing
                && may_acknowledge(&view.unit.spec, &before, to, &from);
            if has_lost_region { near } else { preferred }
        }
    };

    let mut claims = match proof {
        Proof::Waived => Vec::new(),
        Proof::Complete | Proof::Partial => claims_to_prove(view, &view.detached()),
    };
    claims.push(Claim {
        epoch,
        primary: to.clone(),
        set: SyncSet {
            members,
            required_acks: required_acks(view),
        },
    });

    let is_relocation = before.operation.as_ref().is_some_and(is_relocation);
    let failed_over = (before.phase == Phase::Electing || is_relocation) && *to != from;
    let last_failover = if failed_over {
        Some(record_failover(
            before.last_failover.as_ref(),
            &from,
            view.wall,
        ))
    } else {
        before.last_failover.clone()
    };

    let phase = Phase::Promoting { from };
    let unproven = match proof {
        Proof::Complete => Vec::new(),
        Proof::Partial => unverified::skipped_epochs(view, to),
        Proof::Waived => unverified::waived_claims(view, to),
    };
    let unverified = unverified::after_promotion(view, to, unproven);
    let mut status = UnitStatus {
        epoch,
        home: to.clone(),
        phase,
        claims,
        // The former primary is fenced, so no lease of a longer duration matters, and any profile is safe.
        timing: view.context.timing,
        forced: None,
        last_failover,
        unverified,
        ..before
    };
    mismatch::close_if_found(view, &mut status);
    stand_in::take_over(&mut status);

    change(view, status, reason)
        .update_operation(OperationState::Running)
        .with_verdicts(verdicts)
        .keeping_home(keeps_home(&view.unit.status, to))
        .decide()
}

/// Promotes like [`promote`], but with the timing profile `patient`, which ends a series of elections on overloaded
/// hosts. The unit returns to the platform's profile at its next promotion.
pub(super) fn promote_patiently(
    view: &View,
    to: &DcId,
    reason: &str,
    proof: Proof,
    verdicts: Vec<Verdict>,
) -> Decision {
    let reason = format!(
        "{reason}; leases keep expiring, so the unit uses the timing profile patient until its next move"
    );
    let mut decision = promote(view, to, reason, proof, verdicts);
    if let Decision::Change(change) = &mut decision {
        change.status.timing = TimingProfile::Patient;
    }
    decision
}

/// Whether the promotion of `to` only restarts the primary in the data center that served last.
///
/// The recorded home alone does not show this. If chengdu-2 replaces chengdu-1, stops before it serves and then wins
/// the next election, that election completes a failover. The record then still has the claim of chengdu-1.
fn keeps_home(status: &UnitStatus, to: &DcId) -> bool {
    status.home == *to && status.claims.iter().all(|claim| claim.primary == *to)
}

/// True if the replica is reporting and can follow a new primary without a rewind or rebuild.
fn will_follow(view: &View, dc: &DcId) -> bool {
    let Some(report) = view.fresh(dc) else {
        return false;
    };

    let never_promoted = matches!(report.data, DataState::Present { primary_epoch } if primary_epoch < Some(view.unit.status.epoch))
        && *dc != view.unit.status.home;
    never_promoted
        && matches!(
            report.state,
            ReplicaState::Following { .. } | ReplicaState::Detached { .. }
        )
}

/// The number of standbys that must acknowledge a commit according to the unit's spec: 1 for synchronous durability,
/// and 0 for asynchronous durability.
pub(super) fn required_acks(view: &View) -> u8 {
    match view.unit.spec.durability {
        Durability::Synchronous => 1,
        Durability::Asynchronous => 0,
    }
}

/// Puts an initializing or promoting unit into the phase `Serving`, once the primary is open and its sync set is
/// confirmed. Drops all claims but the newest, and completes the active operation.
pub(super) fn start_serving(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let wanted = status.desired_set()?;
    let ReplicaState::Primary {
        epoch,
        open: true,
        confirmed: Some(confirmed),
        ..
    } = &view.fresh(&status.home)?.state
    else {
        return None;
    };

    if *epoch != status.epoch || confirmed != wanted {
        return None;
    }

    let claims = status.claims.last().cloned().into_iter().collect();
    let reason = format!("{} serves under epoch {epoch}", status.home);
    let status = UnitStatus {
        phase: Phase::Serving,
        claims,
        ..status.clone()
    };
    let mut change = change(view, status, reason).update_operation(OperationState::Succeeded);
    change.status.operation = None;

    Some(change.decide())
}

/// The claims that an election must prove: all recorded claims, except the claim of a promotion that is known not to
/// have happened.
///
/// A promotion did not happen if the last home is detached under the next epoch and its data was never promoted under
/// the claim's epoch. That home can no longer be promoted under the claim's epoch, and its data is reliable evidence,
/// because a home's data is never replaced by a copy.
pub(super) fn claims_to_prove(view: &View, detached: &BTreeMap<DcId, Detached>) -> Vec<Claim> {
    let status = &view.unit.status;
    let never_promoted = |claim: &Claim| {
        claim.primary == status.home
            && claim.epoch.next() == status.epoch
            && detached
                .get(&status.home)
                .is_some_and(|home| home.primary_epoch < Some(claim.epoch))
    };

    status
        .claims
        .iter()
        .filter(|claim| !never_promoted(claim))
        .cloned()
        .collect()
}
