//! The interface to an interbank clearing system.

use std::sync::Arc;

use dujiang_types::UnitId;
use futures_util::future::BoxFuture;

/// Exchanges ISO 20022 messages with a clearing system.
///
/// Each unit has its own queue of inbound messages. An implementation must:
///
/// - route a message by the slot of the creditor's account number;
/// - deliver a payment that is addressed to a legacy number to every unit. The unit that has the account credits or
///   rejects the payment, and the other units report `PDNG`;
/// - redeliver a payment until the payment has a final status.
pub trait ClearingSystem: Send + Sync + 'static {
    /// Sends a `pacs.008` or `pacs.002`. After an error the message may still have arrived. A payment is
    /// resent with the same `TxId` until its status is reported, and the receiver must deduplicate it.
    fn send<'a>(
        &'a self,
        unit: &'a UnitId,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), Unreachable>>;

    /// Returns the unit's next inbound status report (`pacs.002`) or payment message (`pacs.008`); `None` if no message
    /// is waiting. A message is delivered again until it is acknowledged.
    fn receive<'a>(
        &'a self,
        unit: &'a UnitId,
    ) -> BoxFuture<'a, Result<Option<InboundMessage>, Unreachable>>;

    /// Tells the clearing system that the inbound message with this delivery number was processed and its effects are
    /// stored, so that it is not delivered again.
    fn acknowledge<'a>(
        &'a self,
        unit: &'a UnitId,
        number: u64,
    ) -> BoxFuture<'a, Result<(), Unreachable>>;
}

/// A message received from the clearing system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InboundMessage {
    /// Delivery number, used to acknowledge the message.
    pub number: u64,
    /// The received ISO 20022 document as XML: a payment message (`pacs.008`) or a status report (`pacs.002`).
    pub message: Vec<u8>,
}

/// The clearing system is unreachable.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the clearing system cannot be reached: {0}")]
pub struct Unreachable(pub String);

/// The bank's connection to a clearing system. Cheap to clone.
#[derive(Clone)]
pub struct ClearingConfig {
    /// The code that identifies this bank in the clearing system.
    pub code: String,
    /// The adapter through which the bank sends messages to the clearing system and receives messages from it.
    pub system: Arc<dyn ClearingSystem>,
}
