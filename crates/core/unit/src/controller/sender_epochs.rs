//! Makes units refuse the messages of another unit's discarded history, which a frozen host could still deliver (ADR 0102).

use std::collections::BTreeMap;

use dujiang_api::unit::{Unit, UnitStatus};
use dujiang_types::{Epoch, UnitId};

/// For each of an application's units that has discarded commits, the epoch of its last restore or promotion without proof.
pub fn required(units: &[Unit]) -> BTreeMap<UnitId, Epoch> {
    let mut epochs = BTreeMap::new();
    for sender in units.iter().filter(|unit| !unit.spec.slots.is_empty()) {
        let Ok(id) = UnitId::new(sender.id()) else {
            continue;
        };

        // A major upgrade replaces the sender's status, so what any unit has recorded stays in force.
        let recorded = units.iter().filter_map(|unit| {
            unit.status
                .ownership
                .as_ref()?
                .sender_epochs
                .get(&id)
                .copied()
        });
        let restored = sender
            .status
            .activation
            .as_ref()
            .map(|activation| activation.epoch);
        if let Some(epoch) = recorded
            .chain(restored)
            .chain(sender.status.unproven_epoch)
            .max()
        {
            epochs.insert(id, epoch);
        }
    }

    epochs
}

/// Makes a unit's fence enforce the [`required`] epochs. Returns whether that changes its record.
pub fn enforce(status: &mut UnitStatus, epochs: &BTreeMap<UnitId, Epoch>) -> bool {
    let is_enforced = match &status.ownership {
        Some(ownership) => ownership.sender_epochs == *epochs,
        None => epochs.is_empty(),
    };

    if !is_enforced {
        let ownership = status.ownership.get_or_insert_default();
        ownership.sender_epochs.clone_from(epochs);
        ownership.generation += 1;
    }
    !is_enforced
}
