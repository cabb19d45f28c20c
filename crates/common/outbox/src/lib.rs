//! The transactional outbox of the SDK and the sidecar.
//!
//! # The problem
//! An application often has to change its database and also notify another unit or service. If the application sends
//! the request before the commit, the commit may fail. If it sends the request afterwards, it may crash in between.
//! With an outbox, the application inserts the message into `outbox.messages` in the same transaction as the change,
//! and a *relay* delivers the message later. Delivery is at least once, so the receiver must deduplicate by the
//! message's ID.
//!
//! # The steps
//! 1. The application commits a transaction that inserts a message. A sequence gives the message a *position*.
//! 2. The commit is proven to be replicated, so that a receiver never acts on a change that a failover can lose. The
//!    SDK hands its messages to [`Queues::offer`] after that proof. The relay reads all other messages from the table,
//!    and then waits for a proof of its own.
//! 3. [`relay`] sends the messages through a [`Backend`]. Until then they wait in [`Queues`], one queue per
//!    destination.
//! 4. A *checkpoint* records the results in the database. Message rows are never updated. Instead, each destination has
//!    a *cursor*: every message up to the cursor's position was delivered or has a row in `outbox.deliveries`. A
//!    message gets such a row if it has failed, was delivered late, or has an outcome that must be kept.
//!
//! The tables of [`SCHEMA`] alone decide which messages are pending. Losing the queues in memory only repeats
//! deliveries.
//!
//! # Example
//! In unit-1, the cursor of the destination `shipping` is at 40. Three orders each insert a message, at positions 41 to
//! 43.
//!
//! ```text
//! 10:00:00.000  The commits are proven, and the relay sends 41, 42 and 43.
//! 10:00:00.030  41 and 43 are delivered. The receiver answers 42 with an error.
//! 10:00:00.200  A checkpoint stores 42 in outbox.deliveries with a retry time, and moves the cursor to 43.
//! retry time    A checkpoint loads 42 again. The relay delivers it, and the next checkpoint marks it as settled.
//! ```
//!
//! Had the relay crashed at 10:00:00.100, the cursor would have stayed at 40. The next relay would have sent all three
//! messages again, and the receiver would have recognized 41 and 43 by their IDs.

mod checkpoint;
mod message;
mod queues;
mod relay;

pub use checkpoint::{Backlog, Settings};
pub use message::{Attempt, Envelope};
pub use queues::{BATCH_MESSAGES_MAX, Queues};
pub use relay::{Backend, RelayError, relay};

/// SQL that creates the schema `outbox`.
pub const SCHEMA: &str = include_str!("schema.sql");

/// SQL that limits the path and the headers of a message. The SDK writes both itself, so only an application with
/// sidecars needs this limit.
pub const HEAD_LIMIT: &str = include_str!("head_limit.sql");

/// The schema-qualified names of the relations and functions that [`SCHEMA`] and [`HEAD_LIMIT`] create.
pub const OBJECTS: [&str; 19] = [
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
    "outbox.reject_large_head",
    "outbox.settle",
    "outbox.unrecorded",
];

/// The destination of the runs of scheduled jobs. No service has this name.
pub const JOBS: &str = "(jobs)";

/// A query for the last position that the sequence of `outbox.messages` has issued, as a `bigint`. The query reads only
/// one page, so it is cheap enough for polling.
pub const LAST_POSITION: &str =
    "SELECT last_value - (NOT is_called)::integer FROM outbox.messages_position_seq";
