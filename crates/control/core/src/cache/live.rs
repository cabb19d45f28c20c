//! The live cache: follows the store, and knows which of this server's writes a snapshot must contain.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dujiang_api::Registry;
use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_store::{Error, Listing, Result, Store, Txn};
use dujiang_types::Revision;
use dujiang_types::error::chain;
use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::conflicts::CommitLog;
use super::reader::Reader;
use super::snapshot::{BARRIER_KEY, ResourceCache};
use super::subscription::Subscription;
use super::transaction::Transaction;

const RELIST_DELAY: Duration = Duration::from_millis(200);
/// How long the store may be unreachable before the process exits, because redb must be reopened after a failed write.
/// The time is longer than an etcd election.
const STORE_OUTAGE_MAX: Duration = Duration::from_secs(10);
/// Longest wait for the watch to deliver a revision: the timeout of a store request.
const LAG_MAX: Duration = Duration::from_secs(5);
/// The maximum number of further watch batches that are merged into one snapshot, so that a steady stream of writes
/// cannot postpone the snapshot.
const BATCHES_MAX: usize = 64;

/// Called with the old and the new snapshot, before the new one becomes visible.
type Observer<'a> = &'a (dyn Fn(&ResourceCache, &ResourceCache) + Send + Sync);

/// A handle to a control server's in-memory copy of all resources, which a watch of the control store keeps current.
/// Readers get immutable snapshots.
#[derive(Clone)]
pub struct Cache(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub(super) kinds: Registry,
    /// Wakes the waiting tasks whenever the control store has answered a commit of this server.
    pub(super) commit_ended: Notify,
    store: Arc<dyn Store>,
    term: Box<dyn Fn() -> Option<Revision> + Send + Sync>,
    snapshots: watch::Sender<Arc<ResourceCache>>,
    /// The latest store revision that the cache has applied. Unlike `snapshots`, this also signals revisions that
    /// change no cached record.
    applied: watch::Sender<Revision>,
    writes: Mutex<Writes>,
    /// Lets only one task at a time write the barrier record, which settles all earlier writes with an unknown outcome.
    /// Concurrent readers thus share one such write.
    barrier: tokio::sync::Mutex<()>,
}

/// The cache's record of this server's own writes to the control store. It is used to detect conflicts between
/// transactions, and to tell whether the cache includes those writes.
#[derive(Default)]
pub(super) struct Writes {
    pub(super) log: CommitLog,
    /// The highest store revision at which a write by this server has been acknowledged. A current snapshot must
    /// include this revision.
    pub(super) revision: Revision,
    /// How many of this server's writes so far have ended with an unknown outcome, because the store did not answer or
    /// the write was cancelled.
    pub(super) unknown: u64,
    /// The number of commits that were refused because of a concurrent write.
    pub(super) conflicts: u64,
    /// The leader's term and the value of `unknown` when the barrier record was last written. If either has changed
    /// since, the cache may lack a write, and a new barrier is needed.
    settled: (Revision, u64),
}

impl Writes {
    /// Whether the leader must write the barrier record before it trusts its cache, because there may be writes that
    /// `log` lacks: an earlier leader's, or one with an unknown outcome. Always false on a follower, whose `term` is
    /// `None`.
    pub(super) fn needs_barrier(&self, term: Option<Revision>) -> bool {
        term.is_some_and(|term| self.settled != (term, self.unknown))
    }
}

impl fmt::Debug for Cache {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Cache").finish_non_exhaustive()
    }
}

impl Cache {
    /// Creates the cache from a listing of the whole store. `term` must return this server's term while the server
    /// leads. The term is 0 for the only server of a store.
    pub async fn load(
        store: Arc<dyn Store>,
        kinds: Registry,
        term: Box<dyn Fn() -> Option<Revision> + Send + Sync>,
    ) -> Result<Self> {
        let snapshot = ResourceCache::of(&kinds, &store.list("").await?);

        Ok(Self(Arc::new(Shared {
            kinds,
            store,
            term,
            applied: watch::Sender::new(snapshot.revision),
            snapshots: watch::Sender::new(Arc::new(snapshot)),
            commit_ended: Notify::new(),
            writes: Mutex::default(),
            barrier: tokio::sync::Mutex::default(),
        })))
    }

    /// The latest snapshot, which may lag behind the store. No transaction records its queries.
    pub fn unguarded_snapshot(&self) -> Arc<ResourceCache> {
        Arc::clone(&self.0.snapshots.borrow())
    }

    /// Returns a receiver that holds the cache's latest snapshot, and is notified whenever a cached record has changed.
    pub fn watch(&self) -> watch::Receiver<Arc<ResourceCache>> {
        self.0.snapshots.subscribe()
    }

    /// Returns a subscription that yields the changes of cached records from now on, starting after the latest
    /// snapshot.
    pub fn subscribe(&self) -> Subscription {
        Subscription::new(self.watch())
    }

    /// Like [`Self::subscribe`], but starts with the creation of every existing record.
    pub fn replay(&self) -> Subscription {
        self.subscribe().rewound()
    }

    /// Returns a reader of [`Self::current`] whose queries are recorded in the current transaction. Outside a
    /// transaction, as on a follower, the reader uses a [`Self::linearizable`] snapshot.
    pub async fn read(&self) -> Result<Reader> {
        if Transaction::current().is_none() {
            return self.linearizable().await.map(Reader::new);
        }
        self.current().await.map(Reader::new)
    }

    /// Returns a reader of [`Self::unguarded_snapshot`] whose queries are recorded in the current transaction. The
    /// snapshot may be stale. If it lacks another transaction's write that affects a query, the commit conflicts.
    pub fn reader(&self) -> Reader {
        Reader::new(self.unguarded_snapshot())
    }

    /// Waits for a snapshot that includes `revision`. Fails with [`Error::Unavailable`] after five seconds.
    pub async fn reach(&self, revision: Revision) -> Result<Arc<ResourceCache>> {
        let mut applied = self.0.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= revision).map(drop);
        timeout(LAG_MAX, reached)
            .await
            .map_err(|elapsed| Error::Unavailable {
                action: "follow its changes",
                source: Arc::new(elapsed),
            })?;

        Ok(self.unguarded_snapshot())
    }

    /// Returns a snapshot that includes every write that any server had committed before this call. It works on
    /// followers too, and costs one round trip to the store.
    pub async fn linearizable(&self) -> Result<Arc<ResourceCache>> {
        self.reach(self.0.store.revision().await?).await
    }

    /// Returns a snapshot with all acknowledged writes of this server and, if this server leads, of earlier leaders.
    ///
    /// No request goes to the store, except for one barrier write per term and one after each write with an unknown
    /// outcome.
    pub async fn current(&self) -> Result<Arc<ResourceCache>> {
        let term = self.term();
        if self.writes().needs_barrier(term) {
            self.write_barrier().await?;
        }

        let mut revision = self.writes().revision;
        if !self.0.store.is_shared() {
            // An embedded store knows its revision without I/O.
            revision = revision.max(self.0.store.revision().await?);
        }
        self.reach(revision).await
    }

    /// The number of commits that were refused because of a concurrent write.
    pub fn conflicts(&self) -> u64 {
        self.writes().conflicts
    }

    pub(super) fn term(&self) -> Option<Revision> {
        (self.0.term)()
    }

    pub(super) fn writes(&self) -> MutexGuard<'_, Writes> {
        lock(&self.0.writes)
    }

    /// Rewrites the barrier record, whose revision every transaction checks. Afterwards, each earlier transaction has
    /// either committed, and precedes the barrier in the watch, or can never commit.
    async fn write_barrier(&self) -> Result<()> {
        let _only_writer = self.0.barrier.lock().await;
        let term = self.term();
        if !self.writes().needs_barrier(term) {
            return Ok(());
        }

        let unknown = self.writes().unknown;
        let outcome = self
            .0
            .store
            .transact(Txn::new().put(BARRIER_KEY, "{}"))
            .await?;

        if let Some((term, revision)) = term.zip(outcome.committed()) {
            let mut writes = self.writes();
            writes.revision = writes.revision.max(revision);
            writes.settled = (term, unknown);
        }
        Ok(())
    }

    /// Keeps the cache current, and returns only after a lasting store failure.
    ///
    /// `observer` gets the old and the new snapshot of every change, before the new one becomes visible.
    pub async fn follow(&self, observer: Observer<'_>) -> Error {
        loop {
            let Err(error) = self.apply_watch(observer).await;
            tracing::warn!(error = chain(&error), "store watch failed; relisting");

            let retry = Retry::every(RELIST_DELAY).within(STORE_OUTAGE_MAX);
            sleep(RELIST_DELAY).await;
            match retry.run(|| self.0.store.list(""), |_| true).await {
                Ok(listing) => self.apply_listing(&listing, observer),
                Err(error) => return error,
            }
        }
    }

    async fn apply_watch(&self, observer: Observer<'_>) -> Result<!> {
        let mut watch = self
            .0
            .store
            .watch("", self.unguarded_snapshot().revision)
            .await?;
        loop {
            let first = watch.next().await?;
            let mut next = ResourceCache::clone(&self.unguarded_snapshot());
            next.apply(&self.0.kinds, &first);

            for batch in std::iter::from_fn(|| watch.next().now_or_never()).take(BATCHES_MAX) {
                next.apply(&self.0.kinds, &batch?);
            }
            self.publish(next, observer);
        }
    }

    fn apply_listing(&self, listing: &Listing, observer: Observer<'_>) {
        let mut next = ResourceCache::clone(&self.unguarded_snapshot());
        if listing.revision < next.revision {
            let mut writes = self.writes();
            writes.log.rewind();
            writes.revision = listing.revision;
            writes.unknown += 1;
        }

        next.replace_all(&self.0.kinds, listing);
        self.publish(next, observer);
    }

    fn publish(&self, next: ResourceCache, observer: Observer<'_>) {
        let previous = self.unguarded_snapshot();
        let revision = next.revision;
        let is_changed = !next.has_same_records(&previous);
        if is_changed {
            observer(&previous, &next);
        }

        self.0.snapshots.send_if_modified(|snapshot| {
            *snapshot = Arc::new(next);
            is_changed
        });
        self.0.applied.send_replace(revision);
    }
}
