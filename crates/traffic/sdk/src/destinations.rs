//! Assigns a unit's messages to the queues of its outbox.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dujiang_outbox::Queues;
use dujiang_service::lock;
use dujiang_types::{Slot, UnitId, slot_of};

/// The prefix of the outbox destinations whose messages are sent one at a time. The reconciliation after a restore
/// relies on this prefix too.
const UNBATCHED: &str = "unbatched/";
/// The prefix that turns the destination of batched messages into the destination of their parcels.
const PARCELS: &str = "parcels/";
/// The number of queues for messages that are sent one at a time. Their receiving units are unknown, so a hash of the
/// routing key selects the queue.
const UNBATCHED_QUEUES: u16 = 3;

/// The state that a unit's transactions share with its outbox relay: the mapping from slots to destinations, and the
/// relay's queues.
#[derive(Debug, Default)]
pub(crate) struct Destinations {
    /// The application's units by their first slot, for guessing which unit will receive a message, so that messages to
    /// the same unit share a batch.
    units: Mutex<BTreeMap<Slot, UnitId>>,
    queues: Mutex<Option<Arc<Queues>>>,
}

impl Destinations {
    pub(crate) fn set_units(&self, first_slots: &BTreeMap<UnitId, Slot>) {
        let units = first_slots.iter().map(|(unit, slot)| (*slot, unit.clone()));
        *lock(&self.units) = units.collect();
    }

    /// The outbox destination for a batched message to `slot`: the name of the unit that presumably owns the slot. A
    /// wrong guess is harmless, because the destination only groups messages into batches, and the receiver checks each
    /// message.
    pub(crate) fn batched(&self, slot: Slot) -> String {
        let units = lock(&self.units);
        let owner = units.range(..=slot).next_back();
        owner.map_or_default(|(_, unit)| unit.to_string())
    }

    /// Whether this instance runs the relay, and too many messages wait for the unit that presumably owns `slot`.
    pub(crate) fn is_congested(&self, slot: Slot) -> bool {
        self.queues().is_some_and(|queues| {
            let destination = self.batched(slot);
            queues.is_congested(&destination) || queues.is_congested(&of_parcels(&destination))
        })
    }

    /// The queues of the unit's outbox relay, if this instance runs the relay.
    pub(crate) fn queues(&self) -> Option<Arc<Queues>> {
        lock(&self.queues).clone()
    }

    pub(crate) fn set_queues(&self, queues: Option<Arc<Queues>>) {
        *lock(&self.queues) = queues;
    }
}

pub(crate) fn unbatched(to: &str) -> String {
    format!(
        "{UNBATCHED}{}",
        slot_of(to.as_bytes()).get() % UNBATCHED_QUEUES
    )
}

pub(crate) fn is_batched(destination: &str) -> bool {
    !destination.starts_with(UNBATCHED)
}

pub(crate) fn of_parcels(destination: &str) -> String {
    format!("{PARCELS}{destination}")
}

pub(crate) fn has_parcels(destination: &str) -> bool {
    destination.starts_with(PARCELS)
}
