//! The API server: authentication, authorization, admission and audit for every resource kind, with watches
//! and operations. Leader election, leases, routing and the controller runtime are in `dujiang-cluster`.
//!
//! Services add their kinds, routes, workflows and controllers through [`Extensions`]. All durable state is in the
//! store, so a server can be killed at any point.

pub mod admission;
pub mod approval;
pub mod archive;
mod audit;
mod audit_history;
mod authn;
pub mod authz;
pub mod body;
pub mod caller;
mod console;
mod console_listener;
pub mod database_certificates;
pub mod deletion;
pub mod error;
mod extensions;
mod filters;
mod flow_control;
mod handlers;
mod host_keys;
mod join_tokens;
pub mod keys;
mod middleware;
mod openapi;
pub mod operations;
pub mod policies;
pub mod precondition;
pub mod proxy;
pub mod request;
mod revocation;
pub mod router;
pub mod scopes;
mod server;
mod settings;
pub mod shares;
pub mod state;
mod status;
mod store_resumption;
mod store_size;
pub mod stream;
mod tasks;
mod upload_pace;
mod user_changes;
pub mod visibility;

pub use audit::also_audit_in;
pub use audit_history::{carry_audit_log, resume_audit_log};
pub use error::Error;
pub use extensions::Extensions;
pub use handlers::{issue_application_token, restrict_query};
pub use server::{Options, Server, UnfencedStore, serve};
pub use state::{App, ServerState, Trust};

/// Key prefixes that a restore must drop, because used or revoked credentials would work again.
pub const CREDENTIAL_PREFIXES: [&str; 2] = [join_tokens::PREFIX, authn::sessions::PREFIX];
