//! What an application links to live on the platform.
//!
//! * [`Server`] serves an [`Application`]: its routes, health, metrics, OpenAPI document, messages.
//! * [`UnitContext`] is the unit and epoch a request was routed under. Its transactions enter through the fence in
//!   the unit's database, so that work meant for an older epoch is refused by the database itself.
//! * [`Authenticated`] holds the claims of the request's verified bearer token.
//! * [`Write`] and [`UnitContext::once`] make a write take effect once however often it is sent.
//! * [`Together`] does many requests in one transaction, each with its own answer.
//! * [`Application::background`] works for a unit at its home, under the same fence as requests.
//! * [`Transaction::send`] writes a message to another unit; the relay sends it until its outcome is known.
//!
//! Every answer says what is certain: done, refused for good, nothing done (safe to send again), or not known.

mod application;
mod background;
mod bearer;
mod body;
mod context;
mod failure;
mod home;
mod idempotency;
mod listen;
mod logging;
mod message;
mod metrics;
mod migrate;
mod pool;
mod problem;
mod query;
mod relay;
mod secret;
mod server;
mod session;
#[cfg(feature = "testing")]
pub mod testing;
mod together;
mod trace;
mod transaction;
mod units;

pub use application::Application;
pub use bearer::{Claims, IssuerEntry};
pub use body::{BODY_BYTES_MAX, XmlWrite};
pub use context::{Authenticated, UnitContext};
pub use dujiang_types::{Code, Problem};
pub use failure::Failure;
pub use home::at_home;
pub use idempotency::{KEY_LEN_MAX, Keyed, Outcome, Outcomes, Recorded, Reply, RequestKey, Write, check_key};
pub use logging::log_to_stderr;
pub use message::{HEADER_SIGNATURE, Message, MessageOutcome, Outbox};
pub use migrate::Migration;
pub use pool::SESSIONS_MAX;
pub use problem::Rejection;
pub use query::Parameters;
pub use secret::Secret;
pub use server::{Options, Server, StartError};
pub use session::Call;
pub use together::{Batch, Decided, Door, Together, claim};
pub use trace::{NotSampled, Trace};
pub use transaction::{Transaction, Work};
pub use units::{Unit, UnitEntry, Units, UnitsError, UnitsFile};
