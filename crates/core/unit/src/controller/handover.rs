//! Transfers slots from one unit to another, at the end of a split or a major upgrade.
//!
//! The target receives the source's rows through logical replication. A slot must never accept writes in both units,
//! and the target must not miss a commit. The steps are:
//!
//! 1. [`link`] records the epoch under which each unit starts to replicate.
//! 2. [`hold`] makes gateways hold the source's requests.
//! 3. [`fence`] makes the source refuse writes, once its requests are drained.
//! 4. The workflow proves that the target has caught up, and [`commit`] gives the slots to the target. Otherwise
//!    [`cancel`] reopens the source.
//!
//! Logical replication does not survive a change of either primary, so a handover is valid only while both units have
//! the epochs under which they were linked. The caller commits the changes of both records in one transaction,
//! conditional on their revisions.
//!
//! For example, unit-1 owns the slots 0 to 8191, and is split. Requests are held at 10:00:00.0, the fence closes at
//! 10:00:00.3, and at 10:00:00.8 the slots 4096 to 8191 pass to unit-2. Had the workflow stalled, the controller would
//! have cancelled the handover after 10:00:06, and unit-1 would have kept all its slots.

use dujiang_api::unit::ownership::{Handover, Ownership, ReplicationLink, compress, expand};
use dujiang_api::unit::{Phase, Unit, UnitStatus};
use dujiang_types::{SlotRange, UnitId};
use jiff::{SignedDuration, Timestamp};

use super::change::{Decision, change_within_phase};
use crate::view::View;

/// The longest time that a handover of slots may take. The unit's controller then cancels the handover, so that a
/// stalled or paused workflow cannot block writes.
pub const HANDOVER_TIMEOUT: SignedDuration = SignedDuration::from_secs(6);
const CANCELLED: &str = "the handover of slots was cancelled";

/// Why slots cannot pass from one unit to another.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum HandoverError {
    #[error("the primary of {name} has changed, which ends logical replication")]
    PrimaryChanged { name: String },
    #[error("the replication of {name} with {peer} was interrupted")]
    Interrupted { name: String, peer: String },
    #[error("{name} is not fenced, or does not own the slots")]
    NotFenced { name: String },
    #[error("spec.{field} of {peer} differs from that of {name}; make them equal first")]
    SpecDiffers {
        field: &'static str,
        name: String,
        peer: String,
    },
}

fn ownership(status: &mut UnitStatus) -> &mut Ownership {
    status.ownership.get_or_insert_default()
}

/// Records in a unit's status that its logical replication with `peer` starts under the unit's current epoch. If the
/// epoch changes later, the replication counts as broken.
pub fn link(status: &mut UnitStatus, peer: &UnitId) {
    let is_upgrade = status.link().is_some_and(|link| link.is_upgrade);
    ownership(status).link = Some(ReplicationLink {
        peer: peer.clone(),
        epoch: Some(status.epoch),
        is_upgrade,
    });
}

/// Removes the unit's replication link with its peer, and cancels any handover in progress.
pub fn unlink(status: &mut UnitStatus) {
    cancel(status);
    ownership(status).link = None;
}

/// Checks that two units are still linked for logical replication, and that both are serving under the epochs in which
/// the replication began.
///
/// # Errors
/// A primary has changed, or the link was interrupted. The target's data can then no longer be trusted.
pub fn check_link(source: &Unit, target: &Unit) -> Result<(), HandoverError> {
    for (unit, peer) in [(source, target), (target, source)] {
        let name = unit.id();
        let status = &unit.status;
        match status
            .link()
            .filter(|link| link.peer.as_str() == peer.id())
            .and_then(|link| link.epoch)
        {
            Some(epoch) if epoch == status.epoch && status.phase == Phase::Serving => {}
            Some(_) => {
                return Err(HandoverError::PrimaryChanged {
                    name: name.to_owned(),
                });
            }
            None => {
                return Err(HandoverError::Interrupted {
                    name: name.to_owned(),
                    peer: peer.name().to_owned(),
                });
            }
        }
    }
    Ok(())
}

/// Starts a handover of slots in the source unit's status, which makes gateways queue the unit's requests. If a
/// handover has already started, its start time is kept.
pub fn hold(source: &mut UnitStatus, now: Timestamp) {
    ownership(source).handover.get_or_insert(Handover {
        since: now,
        is_fenced: false,
    });
}

/// Makes the source's agent close the fence, so that the source refuses writes. Does nothing if the handover has been
/// cancelled.
pub fn fence(source: &mut UnitStatus) {
    let ownership = ownership(source);
    if let Some(handover) = &mut ownership.handover {
        ownership.generation += u64::from(!std::mem::replace(&mut handover.is_fenced, true));
    }
}

/// Cancels a handover, so that the source serves requests again. The replication link is marked as interrupted, because
/// the target may have stopped replicating and its data can no longer be trusted.
pub fn cancel(source: &mut UnitStatus) {
    let ownership = ownership(source);
    if let Some(link) = &mut ownership.link {
        link.epoch = None;
    }

    if ownership.handover.take().is_some() {
        ownership.generation += 1;
        CANCELLED.clone_into(&mut source.reason);
    }
}

/// Gives `slots` to the target. The caller has proven that the target holds every commit of the fenced source.
///
/// If the source keeps no slot, the units stay linked for a rollback. Otherwise this is a split.
///
/// # Errors
/// If the proof has lapsed, because a primary has changed or the handover was cancelled.
pub fn commit(
    source: &mut Unit,
    target: &mut Unit,
    slots: &[SlotRange],
    now: Timestamp,
) -> Result<(), HandoverError> {
    check_link(source, target)?;
    let mut kept = expand(&source.spec.slots);
    let moved = expand(slots);
    if !source.status.is_fenced() || moved.iter().any(|slot| kept.binary_search(slot).is_err()) {
        return Err(HandoverError::NotFenced {
            name: source.name().to_owned(),
        });
    }

    kept.retain(|slot| moved.binary_search(slot).is_err());
    let is_split = !kept.is_empty();
    for (unit, slots) in [(source, kept), (target, moved)] {
        unit.spec.slots = compress(&slots);
        unit.metadata.generation += 1;
        "slots were handed over".clone_into(&mut unit.status.reason);

        let ownership = ownership(&mut unit.status);
        ownership.handover = None;
        ownership.changed_at = Some(now);
        if is_split {
            ownership.link = None;
        } else if let Some(link) = &mut ownership.link {
            link.is_upgrade = true;
        }
    }

    Ok(())
}

/// Returns the unit's status with its handover cancelled, if the handover has lasted longer than [`HANDOVER_TIMEOUT`]
/// or the unit's epoch has changed. Returns `None` if there is no handover to cancel.
pub fn expired(status: &UnitStatus, now: Timestamp) -> Option<UnitStatus> {
    let is_late = now.duration_since(status.handover()?.since).abs() > HANDOVER_TIMEOUT;
    (is_late || status.link().and_then(|link| link.epoch) != Some(status.epoch)).then(|| {
        let mut status = status.clone();
        cancel(&mut status);
        status
    })
}

pub(super) fn expire(view: &View) -> Option<Decision> {
    let status = expired(&view.unit.status, view.wall)?;
    Some(change_within_phase(status, CANCELLED.to_owned()))
}
