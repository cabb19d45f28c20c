//! Ends the cutover of a major upgrade or its rollback: the two units exchange their databases, and keep their names.
//!
//! Each database is promoted again in its own home, under an epoch that neither has seen. That needs no election. The home
//! has every commit, its claims stay with it, and both fences are closed, so no earlier primary can acknowledge anything.

use std::collections::BTreeMap;
use std::mem::swap;

use dujiang_api::ownership::{Exchange, ReplicationLink};
use dujiang_api::unit::{Claim, Phase, Placement, Unit};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;

use super::handover::{self, HandoverError};

/// Checks that each unit's spec suits the other's database.
///
/// # Errors
/// The first field that has been changed in only one of them.
pub fn check(unit: &Unit, shadow: &Unit) -> Result<(), HandoverError> {
    let own = &unit.spec;
    let other = &shadow.spec;
    let fields = [
        ("replicas", own.replicas == other.replicas),
        ("durability", own.durability == other.durability),
        ("failure_domain", own.failure_domain == other.failure_domain),
        ("backup_repository", own.repository() == other.repository()),
    ];

    match fields.into_iter().find(|(_, is_equal)| !is_equal) {
        None => Ok(()),
        Some((field, _)) => Err(HandoverError::SpecDiffers {
            field,
            name: unit.name().to_owned(),
            peer: shadow.name().to_owned(),
        }),
    }
}

/// Gives the fenced `unit` the database of its `shadow`, which the caller has proven to hold every commit.
/// `major_versions` are those that the unit and the shadow run so far, and must differ.
///
/// # Errors
/// As [`handover::commit`] and [`check`], or if a forced promotion is pending. Neither unit has changed then.
pub fn commit(
    unit: &mut Unit,
    shadow: &mut Unit,
    [old, new]: [u64; 2],
    now: Timestamp,
) -> Result<(), HandoverError> {
    check(unit, shadow)?;
    let unit_before = Before::of(unit)?;
    let shadow_before = Before::of(shadow)?;
    let slots = unit.spec.slots.clone();
    handover::commit(unit, shadow, &slots, now)?;

    let fence_generation =
        |side: &Unit| side.fenced_slots().map_or(0, |(generation, _)| generation);
    let generation = fence_generation(unit).max(fence_generation(shadow)) + 1;
    let epoch = unit.status.epoch.max(shadow.status.epoch).next();
    let password_generation = unit
        .status
        .password_generation
        .max(shadow.status.password_generation);

    // The status describes the database, and so goes with it.
    unit.status.version = unit.version().map(str::to_owned);
    shadow.status.version = shadow.version().map(str::to_owned);
    swap(&mut unit.status, &mut shadow.status);
    unit.spec.slots = slots;
    shadow.spec.slots.clear();

    for (side, before, major_version, peer_major_version) in [
        (unit, unit_before, new, old),
        (shadow, shadow_before, old, new),
    ] {
        keep_ports(side, &before.placement);
        if side.status.version.is_none() {
            side.spec.version = None;
        }

        let status = &mut side.status;
        let claim = status.claims.last().cloned();
        status
            .claims
            .extend(claim.map(|claim| Claim { epoch, ..claim }));
        status.epoch = epoch;
        status.phase = Phase::Promoting { from: before.home };
        status.since = now;
        status.reason = format!("the unit switches to its database on PostgreSQL {major_version}");
        status.password_generation = password_generation;

        // The replication slot survives, because the same replica becomes the primary again.
        let ownership = status.ownership.get_or_insert_default();
        ownership.generation = generation;
        ownership.link = Some(ReplicationLink {
            peer: before.peer.clone(),
            epoch: Some(epoch),
            is_upgrade: true,
        });
        ownership.exchange = Some(Exchange {
            epoch,
            peer: before.peer,
            major_version,
            peer_major_version,
        });
    }

    Ok(())
}

/// What an exchange needs of a unit's former status.
struct Before {
    peer: UnitId,
    home: DcId,
    placement: BTreeMap<DcId, Placement>,
}

impl Before {
    fn of(unit: &Unit) -> Result<Self, HandoverError> {
        let status = &unit.status;
        match status.link() {
            Some(link) if status.forced.is_none() => Ok(Self {
                peer: link.peer.clone(),
                home: status.home.clone(),
                placement: status.placement.clone(),
            }),
            _ => Err(HandoverError::PrimaryChanged {
                name: unit.name().to_owned(),
            }),
        }
    }
}

/// A unit keeps its port on a host on which it stays, and a fixed port on any host.
fn keep_ports(unit: &mut Unit, before: &BTreeMap<DcId, Placement>) {
    for (dc, placement) in &mut unit.status.placement {
        placement.port = match before.get(dc) {
            Some(own) if own.host == placement.host => own.port,
            _ => unit.spec.port.unwrap_or(placement.port),
        };
    }
}
