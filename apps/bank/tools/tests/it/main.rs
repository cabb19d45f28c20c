//! Tests of the ledger checker against a real PostgreSQL server.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fixture;
mod postgres;
mod verify;
