//! HTTP gateway: routes each request to the home of its unit and holds it during a cutover.
//!
//! ```text
//! client ─► accept ─► sanitize ─► routing table ─┬─► local instance
//!                                                ├─► the home's gateway (one mesh hop at most)
//!                                                └─► hold until the table changes
//! ```
//!
//! `request/mod.rs` shows the stages of a request in order.
//!
//! Each worker thread has its own listeners (`SO_REUSEPORT`), runtime, connection pools and counters. A separate thread
//! talks to the control plane, so traffic continues during a control plane outage.
//!
//! The gateway retries a request only if that is safe: nothing was sent, the upstream reports that the request was not
//! executed, the request is a read, or the request has an `Idempotency-Key` on a route that deduplicates. Otherwise the
//! response reports an unknown outcome. See [`limits`] for bounds.
//!
//! A DMZ gateway is the same program with a reduced table. It forwards every request to its host's gateway.

mod accept;
mod admin;
mod control;
mod dns;
mod downstream;
mod error;
mod gateway;
pub mod limits;
mod listen;
mod message;
mod options;
mod problem;
mod published;
mod request;
mod telemetry;
mod threads;
mod throttle;
mod upstream;
mod worker;

pub use error::Error;
pub use gateway::{Addresses, Gateway, run};
pub use options::{AccessLog, HostGateway, Limits, Options};
