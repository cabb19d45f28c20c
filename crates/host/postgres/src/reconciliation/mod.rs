//! Reconciles a restored copy with the other databases of its application, and checks the result (ADR 0098).
//!
//! Each peer exports *facts*, which are streamed into a temporary table of the copy. The platform's SQL and then the
//! application's hook apply them in one transaction. No superuser takes part, because even the platform's statements can
//! reach the application's triggers and views.
//!
//! A primary that was promoted without proof may lack commits too, and is reconciled in the same way (ADR 0113).
//! [`ReplicaReconciler`] opens the sessions for both cases, and [`Reconciler`] runs the statements in them.

mod promotion;
mod reconciler;
mod sessions;

pub use reconciler::Reconciler;

use crate::replica::Replica;

/// Reconciles one replica's database with its peers, which are the application's other databases.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaReconciler<'a> {
    replica: &'a Replica,
}

impl<'a> ReplicaReconciler<'a> {
    /// Acts on `replica`: a writable copy, or a replica of a unit.
    pub fn new(replica: &'a Replica) -> Self {
        Self { replica }
    }
}
