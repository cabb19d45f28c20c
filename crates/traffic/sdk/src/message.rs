//! Messages between units and the transactional outbox.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::failure::Failure;
use crate::session::BoundStatement;
use crate::trace::Trace;
use crate::transaction::Transaction;

/// Header with the signature of a message's body.
pub const HEADER_SIGNATURE: &str = "dujiang-signature";
/// The destination becomes a path segment.
const DESTINATION_LEN_MAX: usize = 64;

const SEND_ALL: &str = "
    INSERT INTO dujiang_outbox (message, destination, kind, payload, traceparent)
    SELECT * FROM unnest($1::uuid[], $2::text[], $3::text[], $4::jsonb[], $5::text[])";
const SEND: &str = "
    INSERT INTO dujiang_outbox (message, destination, kind, payload, traceparent) VALUES ($1, $2, $3, $4, $5)";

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

/// Most messages in one delivery.
pub(crate) const BATCH_MESSAGES_MAX: usize = 500;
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

impl Transaction {
    /// Writes a message that is sent once this transaction is committed and durable.
    pub async fn send(
        &self,
        id: Uuid,
        to: &str,
        kind: &str,
        payload: &serde_json::Value,
    ) -> Result<(), Failure> {
        check_destination(to)?;
        let trace = Trace::current().map(|trace| trace.to_string());
        self.query(SEND, &[&id, &to, &kind, &payload, &trace])
            .await?;
        self.wake_relay_after_commit();
        Ok(())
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

/// Messages to be inserted with one statement.
#[derive(Debug, Default)]
pub struct Outbox {
    ids: Vec<Uuid>,
    to: Vec<String>,
    kinds: Vec<&'static str>,
    payloads: Vec<serde_json::Value>,
    traces: Vec<Option<String>>,
}

impl Outbox {
    /// Adds a message, with the trace of the request that caused it.
    pub fn add(
        &mut self,
        id: Uuid,
        to: String,
        kind: &'static str,
        payload: serde_json::Value,
        trace: Option<Trace>,
    ) -> Result<(), Failure> {
        check_destination(&to)?;
        self.ids.push(id);
        self.to.push(to);
        self.kinds.push(kind);
        self.payloads.push(payload);
        self.traces.push(trace.map(|trace| trace.to_string()));
        Ok(())
    }

    /// The insert statement, or `None` if there are no messages.
    pub fn send(&self) -> Option<BoundStatement<'_>> {
        let Self {
            ids,
            to,
            kinds,
            payloads,
            traces,
        } = self;
        (!ids.is_empty())
            .then(|| BoundStatement::new(SEND_ALL, &[ids, to, kinds, payloads, traces]))
    }

    /// Wakes the relay after the transaction commits.
    pub fn notify_relay(&self, tx: &Transaction) {
        if !self.ids.is_empty() {
            tx.wake_relay_after_commit();
        }
    }
}
