//! The data of a model application, whose writes join two slots, and its split and reconciliation hooks.

use std::collections::BTreeSet;

use dujiang_types::{Slot, SlotRange};
use jiff::Timestamp;

/// One side of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The write's idempotency key.
    pub write: u32,
    /// The slot that it belongs to.
    pub slot: Slot,
    /// The slot of the other side.
    pub peer: Slot,
    /// When the write was committed.
    pub at: Timestamp,
}

impl Row {
    pub(super) fn other_side(self) -> Self {
        Self {
            slot: self.peer,
            peer: self.slot,
            ..self
        }
    }
}

/// What the application keeps in one database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Content {
    /// Its table.
    pub rows: Vec<Row>,
    /// The last identifier that it has issued.
    pub(super) sequence: u64,
    /// The idempotency keys of writes that a restore has discarded.
    pub(super) discarded: BTreeSet<u32>,
}

pub(super) fn contains(slots: &[SlotRange], slot: Slot) -> bool {
    slots.iter().any(|range| range.contains(slot))
}

impl Content {
    pub(super) fn has(&self, write: u32, slot: Slot) -> bool {
        self.rows
            .iter()
            .any(|row| row.write == write && row.slot == slot)
    }

    /// Deletes the rows of all other slots.
    pub(super) fn narrow(&mut self, slots: &[SlotRange]) {
        self.rows.retain(|row| contains(slots, row.slot));
    }

    /// The rows of `slots` that it lacks, although `other` has their other side.
    pub(super) fn missing(&self, slots: &[SlotRange], other: &Self) -> Vec<Row> {
        other
            .rows
            .iter()
            .map(|row| row.other_side())
            .filter(|row| contains(slots, row.slot) && !self.has(row.write, row.slot))
            .collect()
    }

    /// Takes over the identifiers and keys that a replaced database has used since a time.
    pub(super) fn supersede(&mut self, replaced: &Self, since: Timestamp) {
        let later = replaced.rows.iter().filter(|row| row.at >= since);

        self.sequence = self.sequence.max(replaced.sequence);
        self.discarded.extend(later.map(|row| row.write));
        self.discarded.extend(&replaced.discarded);
    }
}
