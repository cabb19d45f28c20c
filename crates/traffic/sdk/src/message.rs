//! Messages between units, their senders and their outcomes.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::failure::Failure;
use crate::session::BoundStatement;

/// Header with the signature of a delivery's sender, a line feed, and its body.
pub const HEADER_SIGNATURE: &str = "dujiang-signature";
/// The destination becomes a path segment.
const DESTINATION_LEN_MAX: usize = 64;

/// A message from one unit to another. It does not name its sender, because a split can change that between two attempts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Message {
    /// Globally unique ID, by which the receiver deduplicates.
    pub id: Uuid,
    /// Routing key of the receiver.
    pub to: String,
    /// Application-defined message type.
    pub kind: String,
    /// Application-defined content.
    pub payload: serde_json::Value,
}

/// Most bytes of one delivery.
pub(crate) const DELIVERY_BYTES_MAX: usize = 1 << 20;
/// A day less than the inbox keeps its records, to allow for clock skew.
const REDELIVERY_MAX_S: u64 = 29 * 86_400;

impl Message {
    /// Whether the inbox may have pruned this message's record, so that applying it could repeat its effect.
    pub(crate) fn is_expired(&self) -> bool {
        let sent = self
            .id
            .get_timestamp()
            .filter(|_| self.id.get_version_num() == 7);
        sent.is_some_and(|sent| {
            sent.to_unix().0 + REDELIVERY_MAX_S < jsonwebtoken::get_current_timestamp()
        })
    }
}

/// The final outcome of a message. It is redelivered until one is received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
pub enum MessageOutcome {
    /// Its effect is committed.
    Applied,
    /// The legacy system has applied it, because the destination is an alias that is not migrated.
    External,
    /// Permanently rejected, without effect.
    Rejected {
        /// The error code.
        code: String,
        /// The explanation.
        detail: String,
    },
}

/// The unit that has sent a delivery, and the epoch in which it has read the messages.
#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) unit: String,
    pub(crate) epoch: i64,
}

impl Sender {
    /// Parses the value of [`dujiang_types::headers::HEADER_SENDER`].
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let (unit, epoch) = header.split_once('/')?;
        Some(Self {
            unit: unit.to_owned(),
            epoch: epoch.parse().ok()?,
        })
    }
}

/// What [`HEADER_SIGNATURE`] covers.
pub(crate) fn signed_bytes(sender: &str, body: &[u8]) -> Vec<u8> {
    [sender.as_bytes(), body].join(&b'\n')
}

/// Names the database session of the relay that has received an outcome. A restore ends that session, and may discard the
/// receiver's side, so an outcome counts only while it lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelayToken {
    pub(crate) pid: i32,
}

impl RelayToken {
    /// A statement that fails with `unit.moved` if the session has ended. A transaction that acts on an outcome must run it.
    pub fn check(&self) -> BoundStatement<'_> {
        BoundStatement::new("SELECT dujiang_check_relay($1)", &[&self.pid])
    }
}

pub(crate) fn check_destination(to: &str) -> Result<(), Failure> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
    if to.is_empty() || to.len() > DESTINATION_LEN_MAX || !to.bytes().all(plain) {
        return Err(Failure::internal(
            "a message's destination must be a plain path segment",
        ));
    }
    Ok(())
}
