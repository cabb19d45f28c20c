//! Broadcasts reference data from the owning unit to all others through the outbox.

use std::collections::BTreeMap;

use dujiang_bank_domain::AccountNumber;
use dujiang_sdk::{Failure, Message, MessageOutcome, Transaction, UnitContext};
use dujiang_types::{Slot, UnitId};
use serde::Serialize;
use uuid::Uuid;

use super::errors::internal_error;

/// One slot of each unit of the bank except the current unit.
pub(crate) fn peer_slots(context: &UnitContext) -> BTreeMap<UnitId, Slot> {
    let mut slots = context.units().slots();
    slots.remove(context.unit().name());
    slots
}

/// The units that receive a broadcast. Each is addressed by a placeholder account number in its first slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PeerUnits(Vec<String>);

impl PeerUnits {
    /// All units of the bank except the current unit.
    pub(crate) fn of(context: &UnitContext) -> Self {
        Self::owning(peer_slots(context).into_values())
    }

    /// The units that own `slots`.
    pub(crate) fn owning(slots: impl IntoIterator<Item = Slot>) -> Self {
        let numbers = slots
            .into_iter()
            .filter_map(|slot| AccountNumber::new(slot, 0));
        Self(numbers.map(|number| number.to_string()).collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Queues the message in the outbox for each of the other units. The messages are sent after the transaction
    /// commits.
    pub(crate) async fn broadcast(
        &self,
        tx: &Transaction,
        kind: &str,
        message: &(impl Serialize + Sync),
    ) -> Result<(), Failure> {
        let payload = serde_json::to_value(message).map_err(|error| internal_error(&error))?;
        for to in &self.0 {
            tx.send(Uuid::now_v7(), to, kind, &payload).await?;
        }
        Ok(())
    }
}

/// Logs an error if another unit has rejected a broadcast of reference data. An operator must resolve such a rejection.
pub(crate) fn log_rejection(message: &Message, outcome: &MessageOutcome) {
    if let MessageOutcome::Rejected { code, detail } = outcome {
        tracing::error!(message = %message.id, to = message.to, kind = message.kind, %code, detail, "a unit rejected a reference data broadcast");
    }
}
