//! The argument and the result of the SQL function `outbox.checkpoint`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::message::Envelope;

/// The limits and retry delays of a relay, the task that delivers an outbox's messages.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Settings {
    /// Returns whether several messages to the given destination can share one request.
    #[serde(skip)]
    pub is_batched: fn(&str) -> bool,
    /// The maximum number of concurrent single-message requests to each destination.
    pub singles_max: usize,
    /// The maximum number of messages that wait in memory for one destination. Must be at least 2.
    pub waiting_max: usize,
    /// The delay before the first retry of a failed message, in milliseconds. The delay doubles with each further
    /// failure.
    pub retry_min_ms: u32,
    /// The longest delay between retries, in milliseconds.
    pub retry_max_ms: u32,
    /// How long a message stays in the table after its outcome is final, in seconds.
    pub retention_s: u32,
    /// Whether this relay can run scheduled jobs, which are messages to the destination [`crate::JOBS`].
    pub takes_jobs: bool,
    /// Whether each checkpoint counts the pending messages. The sender must then bound their number.
    pub measures_backlog: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Request {
    pub(crate) settings: Settings,
    /// For each destination, which messages the relay still holds, has delivered or has failed to deliver, for the
    /// checkpoint to record.
    pub(crate) queues: BTreeMap<String, QueueReport>,
    /// The budget in bytes for the messages that this checkpoint loads, over all destinations. `queue_bytes` is the
    /// budget for each destination. The last message loaded may exceed either budget.
    pub(crate) total_bytes: usize,
    pub(crate) queue_bytes: usize,
    pub(crate) prunes: bool,
    /// Whether this is the last checkpoint before the relay stops. Every delivery must then be recorded, even if the
    /// cursor cannot pass it yet.
    pub(crate) is_last: bool,
}

impl Request {
    /// The number of messages that this checkpoint request lists as queued, in flight or delivered. The relay uses it
    /// as the checkpoint's cost, and runs expensive checkpoints less often.
    pub(crate) fn messages(&self) -> usize {
        self.queues
            .values()
            .map(|report| report.open.len() + report.delivered.len())
            .sum()
    }

    pub(crate) fn has_failures(&self) -> bool {
        self.queues.values().any(|report| !report.failed.is_empty())
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct QueueReport {
    /// The IDs of the messages that are queued in memory or in flight. The checkpoint does not load these messages
    /// again.
    pub(crate) open: Vec<Uuid>,
    pub(crate) delivered: Vec<Uuid>,
    pub(crate) failed: Vec<FailedAttempt>,
    pub(crate) is_full: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct FailedAttempt {
    pub(crate) id: Uuid,
    /// The number of failed attempts to deliver the message, including this attempt.
    pub(crate) attempts: i32,
    pub(crate) reason: String,
    pub(crate) is_final: bool,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Response {
    /// The position, or sequence number, that `outbox.messages` had last issued at the checkpoint. The relay compares
    /// it with later values to notice new messages.
    pub(crate) issued: i64,
    /// Whether the relay has seen every message up to the position `issued`. Retries that are not yet due do not count.
    pub(crate) is_complete: bool,
    /// True if more messages past their retention may remain after this checkpoint deleted a page of them, so that the
    /// relay should prune again at once.
    pub(crate) has_expired: bool,
    pub(crate) retry_in_ms: Option<u64>,
    pub(crate) queues: Vec<QueueUpdate>,
    pub(crate) backlogs: Vec<Backlog>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct QueueUpdate {
    pub(crate) destination: String,
    /// The IDs of delivered messages that the checkpoint did not record, because the cursor could not pass them yet.
    /// The relay reports them again at the next checkpoint.
    pub(crate) unrecorded: Vec<Uuid>,
    /// The messages that the checkpoint read from the table. They may not be replicated yet, so the relay must prove
    /// replication before sending them.
    pub(crate) loaded: Vec<Envelope>,
    pub(crate) has_more: bool,
}

/// How many outbox messages for one destination still await delivery, and the age of the oldest.
#[derive(Debug, Deserialize)]
pub struct Backlog {
    /// The name of the destination to which the pending messages are addressed.
    pub destination: String,
    /// The number of pending messages for the destination.
    pub count: i64,
    /// The age of the destination's oldest pending message, in seconds.
    pub age_s: i64,
}
