//! The latest snapshot of a primary whose commits are all replicated, the check that advances it, and the read lease
//! on that primary.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{BufMut as _, BytesMut};
use dujiang_service::lock;
use dujiang_types::read_lease::{HOLDER_MARK, ReadLease};

use super::protocol::frontend;
use super::wire::frame;

/// A snapshot in which no transaction is visible, because 3 is the first ordinary transaction ID. It is the starting
/// point before any proof.
const EMPTY_SNAPSHOT: &[u8] = b"3:3:";
const TEXT_FORMAT: u16 = 0;

/// The latest snapshot whose commits are proven to be replicated, as the text of a `pg_snapshot`. Clones share the
/// value. An outdated value is harmless: the next check only examines more transactions.
#[derive(Debug, Clone)]
pub(super) struct ProvenSnapshot(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    snapshot: Mutex<Vec<u8>>,
    lease: Mutex<ReadLease>,
}

impl Default for ProvenSnapshot {
    fn default() -> Self {
        Self(Arc::new(Shared {
            snapshot: Mutex::new(EMPTY_SNAPSHOT.to_vec()),
            lease: Mutex::default(),
        }))
    }
}

impl ProvenSnapshot {
    pub(super) fn lease(&self) -> MutexGuard<'_, ReadLease> {
        lock(&self.0.lease)
    }

    /// Builds the protocol message for a replication check: a `FunctionCall` of `dujiang.replicated_snapshot`, whose
    /// OID is `function`, with the last proven snapshot. The call returns a new snapshot once all commits visible in it
    /// are replicated.
    pub(super) fn check(&self, function: u32) -> BytesMut {
        const ARGUMENTS: u16 = 1;

        let snapshot = lock(&self.0.snapshot);
        let mut body = Vec::new();
        body.put_u32(function);
        body.put_u16(ARGUMENTS);
        body.put_u16(TEXT_FORMAT);
        body.put_u16(ARGUMENTS);
        body.put_u32(u32::try_from(snapshot.len() + 1).unwrap_or(u32::MAX));
        body.put_u8(HOLDER_MARK as u8);
        body.put_slice(&snapshot);
        body.put_u16(TEXT_FORMAT);

        frame(Some(frontend::FUNCTION_CALL), &body)
    }

    /// Stores the snapshot returned by a check that ran between transactions. Returns whether the snapshot differs from
    /// the stored one, which means that some transaction has ended.
    pub(super) fn advance(&self, result: &[u8]) -> bool {
        let mut snapshot = lock(&self.0.snapshot);
        let is_new = *snapshot != result;
        result.clone_into(&mut snapshot);
        is_new
    }
}
