//! The transitions of two units between which slots are transferred: link, hold, fence, then commit or cancel.
//!
//! Logical replication does not survive a change of either primary, so every transition requires the epochs under which it
//! began. The caller commits the changes of both records in one transaction, conditional on their revisions.

use dujiang_api::ownership::{Handover, Ownership, ReplicationLink, compress, expand};
use dujiang_api::unit::{Phase, Unit, UnitStatus};
use dujiang_types::{SlotRange, UnitId};
use jiff::{SignedDuration, Timestamp};

use super::change::{Decision, change_within_phase};
use crate::view::View;

/// The unit's controller cancels a longer handover, so that a stalled or paused workflow cannot block writes.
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

/// Records that replication with `peer` starts under the unit's current epoch.
pub fn link(status: &mut UnitStatus, peer: &UnitId) {
    let is_upgrade = status.link().is_some_and(|link| link.is_upgrade);
    ownership(status).link = Some(ReplicationLink {
        peer: peer.clone(),
        epoch: Some(status.epoch),
        is_upgrade,
    });
}

/// Ends replication, and with it any handover.
pub fn unlink(status: &mut UnitStatus) {
    cancel(status);
    ownership(status).link = None;
}

/// Checks that nothing has interrupted the replication between two units.
///
/// # Errors
/// The interruption.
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

/// Makes gateways hold the source's requests.
pub fn hold(source: &mut UnitStatus, now: Timestamp) {
    ownership(source).handover.get_or_insert(Handover {
        since: now,
        is_fenced: false,
    });
}

/// Makes the source's agent close the fence. It has no effect after a cancellation.
pub fn fence(source: &mut UnitStatus) {
    let ownership = ownership(source);
    if let Some(handover) = &mut ownership.handover {
        ownership.generation += u64::from(!std::mem::replace(&mut handover.is_fenced, true));
    }
}

/// Reopens the source. The target may have stopped replicating, so its data is no longer trusted.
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
        ownership.link = ownership
            .link
            .take()
            .filter(|_| !is_split)
            .map(|link| ReplicationLink {
                is_upgrade: true,
                ..link
            });
    }

    Ok(())
}

/// The cancelled status, if the handover has outlived its timeout or its epoch.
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
