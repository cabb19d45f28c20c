//! The database endpoint: a PostgreSQL proxy that follows each unit's primary and enforces its fence.
//!
//! Every client has its own server session. For a planned move, the sidecar closes that session between two
//! transactions, and recreates its state on the new primary. The commit module in PostgreSQL hides a
//! commit until it is replicated, and the `barrier` module keeps a replaced primary from answering.

mod barrier;
mod cancellation;
mod endpoint;
mod feed;
mod outbox;
mod protocol;
mod proxy;
mod relay;
mod responses;
mod server;
mod session_state;
mod snapshot;
mod standby;
mod tracker;
mod wire;

pub(crate) use endpoint::serve;
pub(crate) use outbox::relay_outbox;
pub use proxy::serve_database_proxy;
