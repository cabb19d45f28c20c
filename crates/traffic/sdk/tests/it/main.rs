//! SDK integration tests against PostgreSQL, with an application that rejects after writing, ignores errors
//! and panics.

#![allow(
    clippy::unwrap_used,
    reason = "a test ends where something is not as it must be"
)]

mod mtls;
mod multiplex;
mod outbox;
mod server;
mod shop;
mod traces;
mod transactions;
