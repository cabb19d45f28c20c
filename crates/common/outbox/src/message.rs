//! A message in the relay, and the result of an attempt to deliver it.

use serde::Deserialize;
use uuid::Uuid;

/// One outbox message, a row of `outbox.messages`, as the relay holds it in memory for delivery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Envelope {
    /// The message's unique ID, by which the receiver recognizes a repeated delivery.
    pub id: Uuid,
    /// The message's destination, which selects its queue and its cursor.
    pub destination: String,
    /// The path of the HTTP request to send. For a message of the SDK, this field holds the routing key instead.
    pub path: String,
    /// The message's type, if the application sent the message through the SDK; `None` for a plain HTTP request.
    pub kind: Option<String>,
    /// The message's body, exactly as the application stored it.
    pub body: String,
    /// The request headers, as the text of a JSON object. They are parsed only at delivery, so that invalid headers
    /// fail only this message.
    pub headers: String,
    /// How many earlier attempts to deliver this message have failed.
    pub attempts: i32,
    /// The messages for which this row stands, if the row is a parcel. The table does not store them, so a parcel that
    /// the relay has loaded has none.
    #[serde(skip)]
    pub contents: Vec<Self>,
}

impl Envelope {
    /// The approximate number of bytes that the message occupies in memory.
    pub(crate) fn size(&self) -> usize {
        let contents: usize = self.contents.iter().map(Self::size).sum();
        size_of::<Self>() + self.path.len() + self.body.len() + self.headers.len() + contents
    }

    /// The number of messages that the envelope adds to a request.
    pub(crate) fn count(&self) -> usize {
        self.contents.len().max(1)
    }
}

/// The result of one attempt to deliver one outbox message, which tells the relay whether to send the message again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Attempt {
    /// The message was delivered, and needs no further attempt.
    Delivered,
    /// The message was part of a batch but had no effect. The relay sends the message again in a request of its own.
    Deferred,
    /// The attempt failed, and the message stays pending.
    Failed {
        /// The cause of the failure, which is stored in `outbox.deliveries.last_error`.
        reason: String,
        /// Whether a retry would fail in the same way. If so, the message is not retried until an operator asks for it.
        is_final: bool,
    },
}

impl Attempt {
    /// Creates the result for a failed delivery that the relay should retry after a backoff.
    pub fn retry(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            is_final: false,
        }
    }

    /// Creates the result for a delivery that would fail again in the same way. The message stays pending, but is not
    /// retried until an operator asks for it.
    pub fn give_up(reason: impl Into<String>) -> Self {
        Self::Failed {
            reason: reason.into(),
            is_final: true,
        }
    }
}
