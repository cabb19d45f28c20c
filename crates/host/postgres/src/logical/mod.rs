//! Logical replication between the primaries of two units, for major upgrades and splits (ADR 0063).
//!
//! The subscriber's agent does the work, through a maintenance session on each side. The publisher only publishes.

mod catalog_queries;
pub(crate) mod comparison;
pub(crate) mod declared_roles;
pub(crate) mod divergence;
pub(crate) mod dump;
pub(crate) mod inventory;
pub(crate) mod preflight;
mod privileges;
pub(crate) mod publisher;
pub(crate) mod stream;
pub(crate) mod subscriber;
pub(crate) mod views;
