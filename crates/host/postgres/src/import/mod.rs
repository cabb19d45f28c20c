//! Online imports from a PostgreSQL server outside the platform (ADR 0100).
//!
//! The source gets a schema `dujiang` with markers, and is then a publisher like any unit. It is untrusted: only the maintenance
//! role runs SQL that comes from it, and it never connects to the unit.

mod blockers;
mod connection;
mod forward;
mod pgoutput;
mod replaced;
mod reverse;
mod source;

pub use reverse::ReverseReplication;
