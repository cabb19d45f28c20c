//! The argument and the result of the SQL function `outbox.checkpoint`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::message::Envelope;

/// The parameters of a relay.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Settings {
    /// Whether several messages to a destination can share a request.
    #[serde(skip)]
    pub is_batched: fn(&str) -> bool,
    /// Concurrent requests with a single message, for each destination.
    pub singles_max: usize,
    /// Messages for one destination that wait in memory; at least 2.
    pub waiting_max: usize,
    /// The backoff after the first failure. It doubles with each further one.
    pub retry_min_ms: u32,
    /// The longest backoff.
    pub retry_max_ms: u32,
    /// How long a settled message is kept.
    pub retention_s: u32,
    /// Whether it can deliver to [`crate::JOBS`].
    pub takes_jobs: bool,
    /// Whether each checkpoint counts the pending messages. The sender must then bound their number.
    pub measures_backlog: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct Request {
    pub(crate) settings: Settings,
    /// By destination.
    pub(crate) queues: BTreeMap<String, QueueReport>,
    /// Bytes to load for all destinations, and for each. The last message may exceed them.
    pub(crate) total_bytes: usize,
    pub(crate) queue_bytes: usize,
    pub(crate) prunes: bool,
    /// Whether the relay stops, so that every delivery must be recorded now.
    pub(crate) is_last: bool,
}

impl Request {
    /// The number of open and delivered messages that it reports.
    pub(crate) fn messages(&self) -> usize {
        self.queues
            .values()
            .map(|report| report.open.len() + report.delivered.len())
            .sum()
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct QueueReport {
    /// Waiting or in flight.
    pub(crate) open: Vec<Uuid>,
    pub(crate) delivered: Vec<Uuid>,
    pub(crate) failed: Vec<FailedAttempt>,
    pub(crate) is_full: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct FailedAttempt {
    pub(crate) id: Uuid,
    /// Including this one.
    pub(crate) attempts: i32,
    pub(crate) reason: String,
    pub(crate) is_final: bool,
}

#[derive(Debug, Default, Deserialize)]
pub(crate) struct Response {
    /// The last position that was issued.
    pub(crate) issued: i64,
    /// Whether no message up to that position remains to be loaded, except for later retries.
    pub(crate) is_complete: bool,
    /// Whether more remains to be pruned.
    pub(crate) has_expired: bool,
    pub(crate) retry_in_ms: Option<u64>,
    pub(crate) queues: Vec<QueueUpdate>,
    pub(crate) backlogs: Vec<Backlog>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct QueueUpdate {
    pub(crate) destination: String,
    /// The deliveries that the cursor could not pass yet.
    pub(crate) unrecorded: Vec<Uuid>,
    /// Visible, but not proven to be replicated.
    pub(crate) loaded: Vec<Envelope>,
    pub(crate) has_more: bool,
}

/// The pending messages of a destination.
#[derive(Debug, Deserialize)]
pub struct Backlog {
    /// Its name.
    pub destination: String,
    /// Their number.
    pub count: i64,
    /// The age of the oldest.
    pub age_s: i64,
}
