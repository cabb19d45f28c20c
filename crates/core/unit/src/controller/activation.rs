//! Activation: the step of a restore that replaces a unit's database by a restored copy.
//!
//! The replaced database must never acknowledge another commit, and no standby may keep its data. The unit is therefore
//! initialized again, from the copy, under a new epoch:
//!
//! 1. [`check_activation`] checks that the old database cannot keep serving on hosts that the controller cannot reach.
//! 2. [`activate`] returns a status in the phase `Initializing`, with the copy's data center as the home.
//! 3. The home promotes the copy, and all other replicas clone the new primary.
//!
//! For example, unit-1 serves in chengdu-1 under epoch 7, and a backup of 09:30 has been restored as a copy in
//! chengdu-2. After the activation, chengdu-2 runs that copy under epoch 8, and chengdu-1 and guiyang-1 clone it.

use dujiang_api::Kind as _;
use dujiang_api::unit::{Activation, Durability, Phase, Unit, UnitStatus};
use dujiang_types::validation::join;
use dujiang_types::{DcId, Epoch};
use jiff::Timestamp;

use super::restored::UNKNOWN_EPOCH;
use crate::view::View;

/// Why a restored copy must not replace the unit's data now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ActivationError {
    #[error("the unit's epoch is unknown until its replicas have reported")]
    UnknownEpoch,
    #[error("the agent in {dc} is not reporting")]
    NotReporting { dc: DcId },
    #[error(
        "the replicas in {unreachable} are unreachable and may still be serving; restore the connection or force a promotion first"
    )]
    MayBeServing { unreachable: String },
}

/// Checks that the copy in `dc` may replace the unit's database now.
///
/// The old database must not keep acknowledging commits where the controller cannot reach it. That could happen if the
/// primary is unreachable and, for synchronous replication, at least one standby is unreachable too.
///
/// # Errors
/// The reason why the activation must wait, and the remedy.
pub fn check_activation(view: &View, dc: &DcId) -> Result<(), ActivationError> {
    let spec = &view.unit.spec;
    let status = &view.unit.status;
    if status.epoch == UNKNOWN_EPOCH {
        return Err(ActivationError::UnknownEpoch);
    }
    if view.fresh(dc).is_none() {
        return Err(ActivationError::NotReporting { dc: dc.clone() });
    }

    let missing: Vec<_> = spec
        .replicas
        .iter()
        .filter(|dc| view.fresh(dc).is_none())
        .collect();
    let needs_standby = spec.durability == Durability::Synchronous
        && status
            .claims
            .iter()
            .all(|claim| claim.set.required_acks > 0);

    // Gateways forward nothing to an initializing unit.
    if status.phase != Phase::Initializing
        && missing.contains(&&status.home)
        && (missing.len() > 1 || !needs_standby)
    {
        return Err(ActivationError::MayBeServing {
            unreachable: join(missing),
        });
    }

    Ok(())
}

/// Returns the unit status that replaces the unit's database by the restored `copy` in `dc`. The unit is initialized
/// again under a new epoch: `dc` becomes the home and promotes the copy, and all other replicas clone it. `timeline` is
/// the copy's PostgreSQL timeline, which the new timeline must exceed.
pub fn activate(unit: &Unit, copy: &str, dc: &DcId, timeline: u32, now: Timestamp) -> UnitStatus {
    // The promotion creates timeline `epoch + 1`, which must be new to the copy.
    let epoch = unit.status.epoch.next().max(Epoch(timeline.into()));
    let mut status = unit.spec.initial_status(now);
    for claim in &mut status.claims {
        claim.epoch = epoch;
        claim.primary = dc.clone();
    }

    // An earlier exchange would make hosts reject a copy on the other major version.
    let mut ownership = unit.status.ownership.clone().unwrap_or_default();
    ownership.exchange = None;

    UnitStatus {
        epoch,
        home: dc.clone(),
        timing: unit.status.timing,
        failure_domain: unit.status.failure_domain,
        placement: unit.status.placement.clone(),
        version: unit.status.version.clone(),
        closed: unit.status.closed.clone(),
        ownership: Some(ownership),
        password_generation: unit.status.password_generation,
        activation: Some(Activation {
            epoch,
            copy: copy.to_owned(),
            dc: dc.clone(),
            at: now,
        }),
        reason: format!("the copy {copy} replaces the database"),
        ..status
    }
}
