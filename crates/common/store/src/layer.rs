//! Store middleware: intercepts transactions and delegates every other request.

use std::time::Duration;

use async_trait::async_trait;
use dujiang_types::Revision;

use crate::{Entry, LeaseId, Listing, Result, Size, Store, Txn, TxnOutcome, Watch};

/// Intercepts the transactions of a store. Wrap the layer in [`Layered`] to use it as a [`Store`].
#[async_trait]
pub trait StoreLayer: Send + Sync + std::fmt::Debug {
    /// The store that this layer wraps, to which all requests other than transactions go unchanged.
    fn inner(&self) -> &dyn Store;

    /// Handles a transaction that a caller has passed to [`Store::transact`]. The layer decides whether and how the
    /// transaction reaches the wrapped store.
    async fn intercept(&self, txn: Txn) -> Result<TxnOutcome>;
}

/// Makes a [`StoreLayer`] usable as a [`Store`]: transactions go to the layer, and all other requests to the store that
/// the layer wraps.
#[derive(Debug)]
pub struct Layered<L>(pub L);

#[async_trait]
impl<L: StoreLayer> Store for Layered<L> {
    async fn transact(&self, txn: Txn) -> Result<TxnOutcome> {
        self.0.intercept(txn).await
    }

    fn is_shared(&self) -> bool {
        self.0.inner().is_shared()
    }

    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        self.0.inner().get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing> {
        self.0.inner().list(prefix).await
    }

    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch> {
        self.0.inner().watch(prefix, after).await
    }

    async fn grant(&self, ttl: Duration) -> Result<LeaseId> {
        self.0.inner().grant(ttl).await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<()> {
        self.0.inner().keep_alive(lease).await
    }

    async fn revoke(&self, lease: LeaseId) -> Result<()> {
        self.0.inner().revoke(lease).await
    }

    async fn revision(&self) -> Result<Revision> {
        self.0.inner().revision().await
    }

    async fn size(&self) -> Result<Size> {
        self.0.inner().size().await
    }

    async fn reclaim(&self) -> Result<()> {
        self.0.inner().reclaim().await
    }

    async fn compact(&self, revision: Revision) -> Result<()> {
        self.0.inner().compact(revision).await
    }
}
