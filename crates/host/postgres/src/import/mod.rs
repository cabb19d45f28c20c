//! Online imports from a PostgreSQL server outside the platform.
//!
//! A dump would stop the application for the whole copy. An online import instead copies the data while the source
//! serves, and stops writes only for the cutover.
//!
//! The source gets a schema `dujiang` with markers, and is then a publisher like any unit. The source is untrusted:
//! only the maintenance role runs SQL that comes from the source, and the source never connects to the unit.
//!
//! An import calls the methods of [`Import`] in this order:
//!
//! 1. `check` examines the source. `copy` loads a snapshot of the source with [`Dump`], and subscribes with
//!    [`LogicalReplication`].
//! 2. `compare` proves that all rows are equal. `prepare_cutover` and `take_over` seal the source and apply its last
//!    commits.
//! 3. While the unit serves, `reverse_replication` keeps the source up to date. A rollback calls `hand_back`.
//! 4. `release_source` cleans up the source. After a failure or a rollback, `discard` restores the unit's earlier data.
//!
//! For example, a source with 1,000,000 orders is copied into unit-1 from 09:00. The 500 orders that arrive meanwhile
//! follow through the subscription. At 10:00 `take_over` seals the source, and unit-1 starts to serve with 1,000,500
//! orders. Later orders are replayed on the source, so a rollback at 11:00 keeps them.

mod blockers;
mod connection;
mod forward;
mod pgoutput;
mod replaced;
mod reverse;
mod source;
mod untrusted_code;

pub use reverse::ReverseReplication;

use dujiang_api::unit::import::DatabaseImport;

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
