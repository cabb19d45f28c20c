//! Logical replication between the primaries of two units, for major upgrades and splits (ADR 0063).
//!
//! The subscriber's agent does the work, through a maintenance session on each side. The publisher only publishes.
//!
//! A transfer calls the methods of [`LogicalReplication`] in this order:
//!
//! 1. The publisher runs `check`, and then `publish`, which also forbids schema changes.
//! 2. The subscriber runs `copy_from`, polls `copy_progress`, and proves with `compare_with` that all rows are equal.
//! 3. For the cutover, the subscriber runs `catch_up_with`, the publisher runs `seal`, and the subscriber runs `take_over`.
//! 4. Both sides run `end`.
//!
//! An upgrade can be rolled back, so its old database subscribes to the new one: `prepare_reverse` before the cutover, and
//! `follow` after it.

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

use crate::replica::Replica;

/// One primary's end of a logical replication, as the publisher or as the subscriber.
///
/// All state is in the database and in the replica's directory, so a value can be created for each call.
#[derive(Debug, Clone, Copy)]
pub struct LogicalReplication<'a> {
    replica: &'a Replica,
}

impl<'a> LogicalReplication<'a> {
    /// Acts on `replica`, which must be a primary or a writable copy.
    pub fn new(replica: &'a Replica) -> Self {
        Self { replica }
    }
}
