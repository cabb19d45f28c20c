//! Logical replication between the primaries of two units, for major upgrades and splits (ADR 0063).
//!
//! The subscriber's agent does the work, through a maintenance session on each side. The publisher only publishes.

mod comparison;
mod privileges;
mod publisher;
mod stream;
mod subscriber;
