//! Assigns a unit's messages to the queues of its outbox.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dujiang_outbox::Queues;
use dujiang_service::lock;
use dujiang_types::{Slot, UnitId, slot_of};

/// Starts the destination of messages that are sent one at a time. The reconciliation after a restore knows it too.
const UNBATCHED: &str = "unbatched/";
/// Their receivers are unknown, so a hash spreads them over this many queues.
const UNBATCHED_QUEUES: u16 = 3;

/// What a unit's transactions share with its relay.
#[derive(Debug, Default)]
pub(crate) struct Destinations {
    /// The application's units by their first slot.
    units: Mutex<BTreeMap<Slot, UnitId>>,
    queues: Mutex<Option<Arc<Queues>>>,
}

impl Destinations {
    pub(crate) fn set_units(&self, first_slots: &BTreeMap<UnitId, Slot>) {
        let units = first_slots.iter().map(|(unit, slot)| (*slot, unit.clone()));
        *lock(&self.units) = units.collect();
    }

    /// The unit that presumably owns a slot. It only groups messages into batches: the receiver checks each of them.
    pub(crate) fn batched(&self, slot: Slot) -> String {
        let units = lock(&self.units);
        let owner = units.range(..=slot).next_back();
        owner.map(|(_, unit)| unit.to_string()).unwrap_or_default()
    }

    /// Those of the unit's relay, if this instance runs it.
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
