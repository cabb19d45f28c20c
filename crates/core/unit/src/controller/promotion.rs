//! The promoting phase: from choosing a new home until it serves.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::operation::OperationState;
use dujiang_api::report::{DataState, ReplicaState};
use dujiang_api::unit::{Claim, Durability, Phase, SyncSet, UnitStatus};
use dujiang_types::DcId;
use dujiang_types::rule::Verdict;

use super::change::{Decision, change, is_relocation};
use super::{mismatch, unverified};
use crate::durability::may_acknowledge;
use crate::election::Detached;
use crate::safety::record_failover;
use crate::view::View;

/// Whether the promoted replica is known to hold every acknowledged commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Proof {
    /// Proven.
    Complete,
    /// Proven for the known epochs. Missing replicas may have had later ones under a replaced store.
    Partial,
    /// Operators waived the proof; earlier claims are dropped.
    Waived,
}

/// → promoting. Earlier claims remain until the new home confirms its own sync set.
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
        Durability::Synchronous => view
            .unit
            .spec
            .replicas
            .iter()
            .filter(|dc| may_acknowledge(&view.unit.spec, &before, to, dc))
            .filter(|dc| will_follow(view, dc) || (planned && **dc == from))
            .cloned()
            .collect(),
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
        // The former primary has stopped, so no longer lease is in use.
        timing: view.context.timing,
        forced: None,
        last_failover,
        unverified,
        ..before
    };
    mismatch::close_if_found(view, &mut status);

    change(view, status, reason)
        .update_operation(OperationState::Running)
        .with_verdicts(verdicts)
        .decide()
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

/// The number of standbys that must acknowledge a commit.
pub(super) fn required_acks(view: &View) -> u8 {
    match view.unit.spec.durability {
        Durability::Synchronous => 1,
        Durability::Asynchronous => 0,
    }
}

/// Initializing or promoting → serving, once the primary is open and its sync set is confirmed.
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

/// The claims that an election must prove: all except that of a promotion known not to have happened. The
/// last home's data shows this: it is detached under a later epoch, so it can no longer be promoted under
/// that one, and a home's data is never replaced by a copy.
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
