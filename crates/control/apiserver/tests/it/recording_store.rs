//! A store that records which prefixes are listed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::Revision;
use dujiang_store::{Entry, LeaseId, Listing, Result, Size, Store, Txn, TxnOutcome, Watch};

#[derive(Debug)]
pub(crate) struct RecordingStore(
    pub(crate) Arc<dyn Store>,
    pub(crate) Arc<Mutex<Vec<String>>>,
);

#[async_trait::async_trait]
impl Store for RecordingStore {
    async fn list(&self, prefix: &str) -> Result<Listing> {
        self.1.lock().unwrap().push(prefix.to_owned());
        self.0.list(prefix).await
    }
    fn is_shared(&self) -> bool {
        self.0.is_shared()
    }
    async fn transact(&self, txn: Txn) -> Result<TxnOutcome> {
        self.0.transact(txn).await
    }
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        self.0.get(key).await
    }
    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch> {
        self.0.watch(prefix, after).await
    }
    async fn grant(&self, ttl: Duration) -> Result<LeaseId> {
        self.0.grant(ttl).await
    }
    async fn keep_alive(&self, lease: LeaseId) -> Result<()> {
        self.0.keep_alive(lease).await
    }
    async fn revoke(&self, lease: LeaseId) -> Result<()> {
        self.0.revoke(lease).await
    }
    async fn revision(&self) -> Result<Revision> {
        self.0.revision().await
    }
    async fn size(&self) -> Result<Size> {
        self.0.size().await
    }
    async fn reclaim(&self) -> Result<()> {
        self.0.reclaim().await
    }
    async fn compact(&self, revision: Revision) -> Result<()> {
        self.0.compact(revision).await
    }
}
