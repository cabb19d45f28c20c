//! Logical replication between the primaries of two units, for major upgrades and splits.
//!
//! Physical replication cannot cross major versions, so the data is copied row by row while the publisher keeps
//! serving. The subscriber's agent does the work, through a maintenance session on each side. The publisher only
//! publishes.
//!
//! A transfer calls the methods of [`LogicalReplication`] in this order:
//!
//! 1. The publisher runs `check`, and then `publish`, which also forbids schema changes.
//! 2. The subscriber runs `copy_from`, polls `copy_progress`, and proves with `compare_with` that all rows are equal.
//! 3. For the cutover, the subscriber runs `catch_up_with`, the publisher runs `seal`, and the subscriber runs
//!    `take_over`.
//! 4. Both sides run `end`.
//!
//! An upgrade can be rolled back, so its old database subscribes to the new database: `prepare_reverse` before the
//! cutover, and `follow` after it.
//!
//! For example, unit-1 is upgraded from PostgreSQL 15 to 17. Its shadow copies 1,000,000 orders from 09:00, and then
//! follows new commits. At 10:00 unit-1 is sealed, so no application commit can follow. The shadow's agent writes a
//! marker row on unit-1 and waits until that row arrives, which proves that all earlier commits have arrived too. It
//! then copies the sequence values and unsubscribes.

mod catalog_queries;
pub(crate) mod comparison;
pub(crate) mod declared_roles;
pub(crate) mod divergence;
pub(crate) mod dump;
pub(crate) mod inventory;
mod postponed;
pub(crate) mod preflight;
pub(crate) mod privileges;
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
    /// Creates this end of a logical replication for `replica`, which must be a primary or a writable copy.
    pub fn new(replica: &'a Replica) -> Self {
        Self { replica }
    }
}
