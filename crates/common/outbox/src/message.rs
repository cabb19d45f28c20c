//! A message in the relay, and the result of an attempt to deliver it.

use serde::Deserialize;
use uuid::Uuid;

/// A row of `outbox.messages`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Envelope {
    /// The key by which the receiver deduplicates.
    pub id: Uuid,
    /// The name of its queue and cursor.
    pub destination: String,
    /// A request's path, or the routing key of a message of the SDK.
    pub path: String,
    /// The type of a message of the SDK.
    pub kind: Option<String>,
    /// The content, verbatim.
    pub body: String,
    /// A JSON object. It stays text, so that one that cannot be decoded affects no other message.
    pub headers: String,
    /// The number of failed attempts.
    pub attempts: i32,
}

impl Envelope {
    /// Roughly the bytes that it occupies.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.path.len() + self.body.len() + self.headers.len()
    }
}

/// The result of one attempt for one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    /// Nothing remains to be done.
    Delivered,
    /// It had no effect in a batch, and is sent again in a request of its own.
    Deferred,
    /// It stays pending.
    Failed {
        /// Stored as `last_error`.
        reason: String,
        /// Whether a repetition would fail in the same way, so that it waits for an operator.
        is_final: bool,
    },
}

impl Attempt {
    /// A failure that is retried after a backoff.
    pub fn retry(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            is_final: false,
        }
    }

    /// A failure that is not retried.
    pub fn give_up(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            is_final: true,
        }
    }
}
