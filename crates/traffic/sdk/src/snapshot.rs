//! The latest snapshot of a unit's database whose commits are all replicated (ADR 0115).

use std::sync::{Arc, Mutex};

use dujiang_service::lock;
use dujiang_types::Epoch;

/// No transaction is visible in it: 3 is the first ordinary transaction ID.
pub(crate) const EMPTY_SNAPSHOT: &str = "3:3:";

/// A `pg_snapshot` as text, with its epoch, because another primary may reuse transaction IDs. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProvenSnapshot(Arc<Mutex<Option<(Epoch, String)>>>);

impl ProvenSnapshot {
    pub(crate) fn get(&self, epoch: Epoch) -> String {
        match &*lock(&self.0) {
            Some((known, snapshot)) if *known == epoch => snapshot.clone(),
            _ => EMPTY_SNAPSHOT.to_owned(),
        }
    }

    pub(crate) fn set(&self, epoch: Epoch, snapshot: String) {
        *lock(&self.0) = Some((epoch, snapshot));
    }
}
