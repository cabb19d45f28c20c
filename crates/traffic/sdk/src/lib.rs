//! Rust SDK for applications on the platform.
//!
//! * [`Server`] serves an [`Application`] with health checks, metrics and its OpenAPI document.
//! * [`UnitContext`] runs transactions in the request's unit. The database rejects a stale epoch.
//! * [`Authenticated`] holds the claims of the request's verified bearer token.
//! * [`Write`] and [`UnitContext::once`] make a write idempotent.
//! * [`Batcher`] executes concurrent requests in one transaction (group commit).
//! * [`Transaction::send`] sends a message to another unit through a transactional outbox.
//!
//! Every response has one of four outcomes: committed, rejected, not executed (safe to retry) or unknown.

mod aliases;
mod application;
mod background;
mod batch;
mod batch_queue;
mod bearer;
mod body;
mod context;
mod delivery;
mod destinations;
mod extract;
mod failure;
mod files;
mod housekeeping;
mod idempotency;
mod inbox;
mod incoming;
mod linger;
mod local_primaries;
mod logging;
mod message;
mod metrics;
mod migrate;
mod optimism;
mod outbox;
mod poll_interval;
mod pool;
mod problem;
mod relay;
mod server;
mod session;
mod snapshot;
mod startup;
#[cfg(feature = "testing")]
pub mod testing;
mod trace;
mod transaction;
mod units;

pub use application::{AliasQuery, Application};
pub use batch::{Batch, BatchPlan, Batcher, FencedConnection, conflict_key};
pub use bearer::Claims;
pub use body::BODY_BYTES_MAX;
pub use context::{Authenticated, InstanceContext, UnitContext};
pub use dujiang_service::routes;
pub use dujiang_service::shutdown_signal;
pub use dujiang_types::{Code, Problem};
pub use extract::{KEY_LEN_MAX, KeyedWrite, Parameters, Write, XmlWrite, check_key};
pub use failure::Failure;
pub use files::{FileError, Files, StoredFile};
pub use idempotency::{IdempotencyRecord, IdempotencyRecords, Reply, RequestKey, StoredResponse};
pub use incoming::{InboxCheck, InboxRecords, Incoming};
pub use local_primaries::local_primaries;
pub use logging::log_to_stderr;
pub use message::{HEADER_SIGNATURE, Message, MessageOutcome, RelayToken};
pub use migrate::Migration;
pub use outbox::Outbox;
pub use poll_interval::PollInterval;
pub use pool::SESSIONS_MAX;
pub use problem::Rejection;
pub use server::Server;
pub use session::BoundStatement;
pub use startup::{Options, StartError};
pub use trace::{NotSampled, Trace};
pub use transaction::{Transaction, TransactionBody};
pub use units::{Unit, Units, UnitsError};
