//! The API server: authentication, authorization, admission and audit for every resource kind, with watches,
//! leader election and primary leases.
//!
//! Services add their kinds, routes, workflows and controllers through [`Extensions`]. All durable state is in the
//! store, so a server can be killed at any point.

pub mod admission;
pub mod approval;
mod audit;
mod authn;
pub mod authz;
pub mod body;
pub mod caller;
pub mod cell;
pub mod clock;
pub mod codec;
mod console;
pub mod controller;
pub mod deletion;
pub mod error;
pub mod events;
mod extensions;
mod filters;
#[cfg(test)]
mod fixture;
mod flow_control;
mod handlers;
mod join_tokens;
pub mod leader;
pub mod metrics;
mod middleware;
pub mod observed;
mod openapi;
pub mod operations;
pub mod policies;
pub mod precondition;
pub mod proxy;
pub mod request;
mod revocation;
pub mod router;
mod routing;
pub mod scopes;
mod server;
pub mod state;
mod status;
mod store_size;
pub mod stream;
mod tasks;
pub mod transitions;
pub mod unit_state;
mod user_changes;
pub mod visibility;

pub use dujiang_cache as cache;
pub use error::Error;
pub use extensions::Extensions;
pub use handlers::issue_application_token;
pub use policies::check_policies;
pub use server::{Options, Server, UnfencedStore, serve};
pub use state::{App, Cluster, ServerState, Trust};

/// Key prefixes that a restore must drop, because used or revoked credentials would work again.
pub const CREDENTIAL_PREFIXES: [&str; 2] = [join_tokens::PREFIX, authn::sessions::PREFIX];
