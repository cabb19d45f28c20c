//! Online imports from a PostgreSQL server outside the platform (ADR 0100).
//!
//! The source gets a schema `dujiang` with markers, and is then a publisher like any unit. It is untrusted: only the maintenance
//! role runs SQL that comes from it, and it never connects to the unit.
//!
//! An import calls the methods of [`Import`] in this order:
//!
//! 1. `check` examines the source. `copy` loads a snapshot of it with [`Dump`], and subscribes with [`LogicalReplication`].
//! 2. `compare` proves that all rows are equal. `prepare_cutover` and `take_over` seal the source and apply its last commits.
//! 3. While the unit serves, `reverse_replication` keeps the source up to date. A rollback calls `hand_back`.
//! 4. `release_source` cleans up the source. After a failure or a rollback, `discard` restores the unit's earlier data.

mod blockers;
mod connection;
mod forward;
mod pgoutput;
mod replaced;
mod reverse;
mod source;

pub use reverse::ReverseReplication;

use dujiang_api::database_import::DatabaseImport;

use crate::dump::Dump;
use crate::logical::LogicalReplication;
use crate::replica::Replica;

/// One online import into a unit's primary.
///
/// All progress is in the record and in the two databases, so a value can be created for each step.
#[derive(Debug, Clone, Copy)]
pub struct Import<'a> {
    replica: &'a Replica,
    record: &'a DatabaseImport,
}

impl<'a> Import<'a> {
    /// The import that `record`, from the unit's status, describes. `replica` must be the unit's primary.
    pub fn new(replica: &'a Replica, record: &'a DatabaseImport) -> Self {
        Self { replica, record }
    }

    fn logical(self) -> LogicalReplication<'a> {
        LogicalReplication::new(self.replica)
    }

    fn dump(self) -> Dump<'a> {
        Dump::new(self.replica)
    }
}
