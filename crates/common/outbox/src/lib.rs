//! The transactional outbox of the SDK and the sidecar (ADR 0102).
//!
//! [`SCHEMA`] decides which messages are pending. [`relay`] delivers them through a [`Backend`], and holds them in
//! [`Queues`] meanwhile. Losing those only repeats deliveries.

mod checkpoint;
mod message;
mod queues;
mod relay;

pub use checkpoint::{Backlog, Settings};
pub use message::{Attempt, Envelope};
pub use queues::Queues;
pub use relay::{Backend, RelayError, relay};

/// SQL that creates the schema `outbox`.
pub const SCHEMA: &str = include_str!("schema.sql");

/// The relations and functions that [`SCHEMA`] creates.
pub const OBJECTS: [&str; 18] = [
    "outbox.advance",
    "outbox.check_positions",
    "outbox.checkpoint",
    "outbox.cursors",
    "outbox.deliveries",
    "outbox.destinations",
    "outbox.history",
    "outbox.horizon",
    "outbox.is_pending",
    "outbox.jobs",
    "outbox.late_after",
    "outbox.load",
    "outbox.messages",
    "outbox.messages_position_seq",
    "outbox.pending",
    "outbox.prune",
    "outbox.settle",
    "outbox.unrecorded",
];

/// The destination of the runs of scheduled jobs. No service has this name.
pub const JOBS: &str = "(jobs)";

/// SQL for the last position that was issued, a `bigint`. It reads one page.
pub const LAST_POSITION: &str =
    "SELECT last_value - (NOT is_called)::integer FROM outbox.messages_position_seq";
