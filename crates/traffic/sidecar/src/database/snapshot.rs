//! The latest snapshot of a primary whose commits are all replicated, the check that advances it, and the read lease
//! on that primary.

use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_service::lock;
use dujiang_types::read_lease::{HOLDER_MARK, ReadLease};
use postgres_protocol::escape::escape_literal;

use super::server::ServerSession;
use super::wire::{Fatal, invalid};

/// A snapshot in which no transaction is visible, because 3 is the first ordinary transaction ID. It is the starting
/// point before any proof.
const EMPTY_SNAPSHOT: &str = "3:3:";

/// The latest snapshot whose commits are proven to be replicated, as the text of a `pg_snapshot`. Clones share the
/// value. An outdated value is harmless: the next check only examines more transactions.
#[derive(Debug, Clone)]
pub(super) struct ProvenSnapshot(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    snapshot: Mutex<String>,
    lease: Mutex<ReadLease>,
}

impl Default for ProvenSnapshot {
    fn default() -> Self {
        Self(Arc::new(Shared {
            snapshot: Mutex::new(EMPTY_SNAPSHOT.to_owned()),
            lease: Mutex::default(),
        }))
    }
}

impl ProvenSnapshot {
    pub(super) fn lease(&self) -> MutexGuard<'_, ReadLease> {
        lock(&self.0.lease)
    }

    /// Returns once every commit that is visible now is replicated. `session` must be between transactions.
    pub(super) async fn advance(&self, session: &mut ServerSession) -> Result<(), Fatal> {
        let proven = escape_literal(&format!("{HOLDER_MARK}{}", lock(&self.0.snapshot)));
        let sql =
            format!("SELECT dujiang.replicated_snapshot({proven}) FROM dujiang.track_commits()");
        let result = session.query(sql).await?.concat().pop();
        let result = result.ok_or_else(|| invalid("the check returned no snapshot"))?;

        *lock(&self.0.snapshot) = String::from_utf8_lossy(&result).into_owned();
        Ok(())
    }
}
