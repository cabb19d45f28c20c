//! Tests of the ledger checker, the loss decoder and rehearsals against a real PostgreSQL server.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fixture;
mod losses;
mod postgres;
mod rehearsal;
mod verify;
