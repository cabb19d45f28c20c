//! Reconciles a restored copy with the other databases of its application, and checks the result.
//!
//! A restore takes one database back in time, while its peers keep the effects of the discarded commits. For example,
//! unit-1 is restored to 10:00, but at 10:05 it had issued order number 501 and sent that order to unit-2. Without a
//! reconciliation, unit-1 would issue number 501 again, and would not know of the order.
//!
//! 1. Each peer exports *facts*, rows about what has happened since shortly before the restored time. The facts are
//!    streamed into a temporary table of the copy.
//! 2. The platform's SQL and then the application's hook apply the facts in one transaction.
//! 3. The application's check hook verifies that the databases agree.
//!
//! No superuser takes part, because even the platform's statements can reach the application's triggers and views.
//!
//! A primary that was promoted without proof may lack commits too, and is reconciled in the same way.
//! [`ReplicaReconciler`] opens the sessions for both cases, and [`Reconciler`] runs the statements in those sessions.

mod promotion;
mod reconciler;
mod sessions;

pub use reconciler::{Reconciler, precheck};

use crate::replica::Replica;

/// Makes one database agree with its peers, the application's other databases, after a restore or a promotion without
/// proof has made it lose commits whose effects the peers still have.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaReconciler<'a> {
    replica: &'a Replica,
}

impl<'a> ReplicaReconciler<'a> {
    /// Creates a reconciler for `replica`, which is a writable copy or a replica of a unit.
    pub fn new(replica: &'a Replica) -> Self {
        Self { replica }
    }
}
