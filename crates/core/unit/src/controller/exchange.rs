//! The last step of the cutover of a major upgrade, or of its rollback: a unit and its shadow exchange their databases.
//!
//! Clients and operators know the unit by its name, so the name and the slots stay with the unit. The status, which
//! describes the database, is swapped. Each database is then promoted again in its own home, under an epoch that
//! neither database has seen. No election is needed: the home has every commit, the claims stay with the database, and
//! both fences are closed, so no earlier primary can acknowledge anything.
//!
//! For example, unit-1 runs PostgreSQL 17 in chengdu-1 under epoch 7, and its shadow runs PostgreSQL 18 in chengdu-2
//! under epoch 4. After [`commit`], unit-1 is promoted on version 18 in chengdu-2, and the shadow on version 17 in
//! chengdu-1, both under epoch 8. The two units stay linked, so that another exchange can roll the upgrade back.

use std::collections::BTreeMap;
use std::mem::swap;

use dujiang_api::unit::ownership::{Exchange, ReplicationLink};
use dujiang_api::unit::{Claim, Phase, Placement, Unit};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;

use super::handover::{self, HandoverError};

/// Checks that a unit and its shadow can exchange databases: their specs must have the same replicas, durability,
/// failure domain and backup repository.
///
/// # Errors
/// The first field that differs between the two specs.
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

/// Exchanges the databases of `unit` and its `shadow`, and puts both units into the phase `Promoting` under a new
/// epoch.
///
/// `unit` must be fenced, and the caller must have proven that the shadow holds every commit. `old` and `new` are the
/// PostgreSQL major versions of the unit and of the shadow before the exchange, and must differ.
///
/// # Errors
/// The errors of [`handover::commit`] and [`check`], or a pending forced promotion. After an error, neither unit has
/// changed.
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

    // The status describes the database, so the status moves with the database to the other unit.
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

/// The parts of a unit's status from before an exchange that are still needed after the statuses have been swapped.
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

/// Assigns the ports of a unit's replicas after an exchange. A replica on the same host as `before` keeps its former
/// port. A replica on another host gets `spec.port`, if the spec fixes a port.
fn keep_ports(unit: &mut Unit, before: &BTreeMap<DcId, Placement>) {
    for (dc, placement) in &mut unit.status.placement {
        placement.port = match before.get(dc) {
            Some(own) if own.host == placement.host => own.port,
            _ => unit.spec.port.unwrap_or(placement.port),
        };
    }
}
