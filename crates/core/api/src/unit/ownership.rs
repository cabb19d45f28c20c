//! The state of a slot transfer between two units, by which a major upgrade or a split replaces a database.

use std::collections::BTreeMap;

use dujiang_types::{Epoch, Slot, SlotRange, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::unit::import::DatabaseImport;

/// The part of a unit's status that tracks transfers of its data in a major upgrade, a split or an online import: the
/// replication link, the cutover in progress and the last exchange of databases. A unit has no such status before its
/// first transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ownership {
    /// A counter that rises with every change of the slots that the fence admits, so that a delayed agent cannot revert
    /// a later change.
    pub generation: u64,
    /// When the unit last gained or lost slots. Earlier backups hold other slots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub changed_at: Option<Timestamp>,
    /// The logical replication between this unit and another unit, which transfers the data in a major upgrade or a
    /// split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<ReplicationLink>,
    /// The cutover in progress, during which gateways hold the unit's requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
    /// The last cutover of a major upgrade or its rollback, in which this unit and its shadow traded databases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exchange: Option<Exchange>,
    /// The online import of an external database into this unit, until the import is finalized.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<DatabaseImport>>,
    /// For each unit that has discarded commits, the first epoch whose messages this unit accepts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sender_epochs: BTreeMap<UnitId, Epoch>,
}

/// The cutover of a major upgrade or its rollback, in which a unit and its shadow have exchanged their databases.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Exchange {
    /// The first epoch after the exchange. A replica that has seen only earlier epochs may still hold the other
    /// database.
    pub epoch: Epoch,
    /// The unit with which this unit has exchanged its database.
    pub peer: UnitId,
    /// The PostgreSQL major version of the database that this unit has received. Hosts distinguish the two databases by
    /// this version.
    pub major_version: u64,
    /// The PostgreSQL major version of the database that this unit has given to its peer.
    pub peer_major_version: u64,
}

/// One unit's end of a logical replication between two units. The unit that has slots publishes, and the unit without
/// slots subscribes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicationLink {
    /// The unit at the other end of the logical replication.
    pub peer: UnitId,
    /// This unit's epoch when replication began. If this field is absent, or the unit's epoch has changed since, the
    /// data must be copied again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<Epoch>,
    /// Whether an upgrade has cut over between the two units, and awaits its finalization.
    pub is_upgrade: bool,
}

/// A running cutover that hands a unit's slots to the unit with which it replicates, in a major upgrade or a split.
/// Gateways hold the unit's requests meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Handover {
    /// When gateways were told to hold requests.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
    /// Whether the requests have drained, and the fence must admit nothing.
    pub is_fenced: bool,
}

/// Lists every slot in `ranges`, in ascending order and without duplicates.
pub fn expand(ranges: &[SlotRange]) -> Vec<Slot> {
    let slots = ranges
        .iter()
        .flat_map(|range| range.first.get()..=range.last.get());
    let mut slots: Vec<Slot> = slots.filter_map(Slot::new).collect();
    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Merges consecutive slots into the fewest ranges, for example 1, 2, 3 and 7 into the ranges 1 to 3 and 7 to 7.
/// `slots` must be in ascending order.
pub fn compress(slots: &[Slot]) -> Vec<SlotRange> {
    let runs = slots.chunk_by(|left, right| left.get() + 1 == right.get());
    runs.filter_map(|run| {
        Some(SlotRange {
            first: *run.first()?,
            last: *run.last()?,
        })
    })
    .collect()
}
