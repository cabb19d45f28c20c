//! The latest snapshot of a unit's database whose commits are all replicated, and the read lease on that database.

use std::sync::{Arc, Mutex};

use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_types::Epoch;
use dujiang_types::read_lease::ReadLease;

/// A snapshot in which no transaction is visible, because 3 is the first ordinary transaction ID. It is the starting
/// point before any proof.
const EMPTY_SNAPSHOT: &str = "3:3:";

tokio::task_local! {
    /// Set for background work, which answers no request, and so needs no read lease.
    pub(crate) static IN_BACKGROUND: ();
}

/// What this process knows about a unit's primary. It is stored with its epoch, because another primary may reuse
/// transaction IDs. Clones share the value.
#[derive(Debug, Clone)]
pub(crate) struct ProvenSnapshot {
    known: Arc<Mutex<Option<Known>>>,
    /// A read-only role cannot commit, so only the primary's long lease protects its reads.
    can_renew: bool,
}

#[derive(Debug)]
struct Known {
    epoch: Epoch,
    /// The latest snapshot whose commits are proven to be replicated, as the text of a `pg_snapshot`.
    snapshot: String,
    lease: ReadLease,
}

/// What the end of one transaction must prove.
#[derive(Debug)]
pub(crate) struct Check {
    pub(crate) proven: String,
    /// When the check was begun, if it also renews the read lease.
    pub(crate) renewal_ms: Option<u64>,
}

impl Check {
    /// The check of a transaction that knows nothing of earlier transactions, and answers no request.
    pub(crate) fn from_scratch() -> Self {
        Self {
            proven: EMPTY_SNAPSHOT.to_owned(),
            renewal_ms: None,
        }
    }
}

impl ProvenSnapshot {
    pub(crate) fn new(can_renew: bool) -> Self {
        Self {
            known: Arc::default(),
            can_renew,
        }
    }

    pub(crate) fn begin_check(&self, epoch: Epoch) -> Check {
        let needs_lease = self.can_renew && IN_BACKGROUND.try_with(|()| ()).is_err();
        let now_ms = boottime_ms();

        let (proven, is_due) = match &mut *lock(&self.known) {
            Some(known) if known.epoch == epoch => (
                known.snapshot.clone(),
                needs_lease && (known.lease.claim_renewal(now_ms) || !known.lease.covers(now_ms)),
            ),
            _ => (EMPTY_SNAPSHOT.to_owned(), needs_lease),
        };
        Check {
            proven,
            renewal_ms: is_due.then_some(now_ms),
        }
    }

    /// Records that `check` has succeeded, and has returned `snapshot`.
    pub(crate) fn finish_check(&self, epoch: Epoch, check: &Check, snapshot: String) {
        let mut known = lock(&self.known);
        let same_epoch = known.take().filter(|known| known.epoch == epoch);
        let mut lease = same_epoch.map_or_default(|known| known.lease);
        if let Some(sent_ms) = check.renewal_ms {
            lease.renew(sent_ms);
        }

        *known = Some(Known {
            epoch,
            snapshot,
            lease,
        });
    }
}
