//! The API server: listeners, sign-in, audit, the API of all resource kinds with its watches, and the engine of
//! operations.
//!
//! The crate is built on `dujiang-control-core`, and depends on no service. Services add their kinds, routes, workflows
//! and controllers to the result of [`extensions()`]. All durable state is in the store, so a server can be killed at
//! any point.

mod admission_steps;
mod application_health;
mod audit;
mod audit_history;
mod authn;
mod backup_health;
mod console;
mod console_listener;
mod error;
mod extensions;
mod filters;
mod flow_control;
mod garbage_collector;
mod handlers;
mod host_keys;
mod join_tokens;
mod keys;
mod middleware;
mod openapi;
pub mod operations;
pub mod precondition;
mod region_risks;
mod revocation;
mod security;
mod server;
mod settings;
mod state;
mod status;
mod store_resumption;
mod store_size;
mod tasks;
mod tenant_administrators;
mod upload_pace;
mod user_changes;

pub use error::Error;
pub use extensions::extensions;
pub use server::{Options, Server, serve};
pub use state::{App, ServerState, Trust};
