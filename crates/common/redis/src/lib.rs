//! Both ends of a durable cache on Redis or Valkey: the agent's [`Server`] driver, and the sidecar's [`Relay`] (ADR 0086).
//!
//! Each epoch has its own ACL user. The driver creates it when the server is promoted, and takes all its permissions away
//! to seal the epoch. From then on the server refuses every command, so the relay can send those again to the next primary.

mod command;
mod config;
mod connection;
mod credentials;
mod error;
mod memory;
mod observation;
mod relay;
mod resp;
mod server;
mod session;
mod session_state;
mod volatile;

pub use config::{IDENTITY_FILE, durable_config, executable};
pub use error::Error;
pub use memory::MemoryBudget;
pub use relay::Relay;
pub use server::{Directive, Server};
pub use volatile::VolatileCache;
