//! Gives an agent the membership API of etcd, without the rest of the store.

use std::io;
use std::time::Duration;

use async_trait::async_trait;
use dujiang_agent::EtcdAdmin;
use dujiang_api::Kind as _;
use dujiang_api::host::HostSpec;
use dujiang_api::host::etcd_member::EtcdMember;
use dujiang_pki::Identity;
use dujiang_store::{EtcdStore, LeaseId, Store as _, Txn};
use dujiang_types::Revision;
use futures_util::future::BoxFuture;

/// The store key of the lock for restarting an etcd member. Only the lock's holder restarts its member, so that the
/// other members keep the quorum.
const LOCK_KEY: &str = "control/member-restart";
/// The lifetime of the restart lock, which releases the lock if the agent that holds it has died.
const LOCK_TTL: Duration = Duration::from_secs(120);

pub(super) fn connect(
    url: String,
    identity: Identity,
) -> BoxFuture<'static, io::Result<Box<dyn EtcdAdmin>>> {
    Box::pin(async move {
        let store = Box::pin(EtcdStore::connect(&[url.as_str()], &identity)).await;
        let admin: Box<dyn EtcdAdmin> = Box::new(Connection(store.map_err(io::Error::other)?));
        Ok(admin)
    })
}

struct Connection(EtcdStore);

#[async_trait]
impl EtcdAdmin for Connection {
    async fn members(&self) -> io::Result<Vec<EtcdMember>> {
        self.0.revision().await.map_err(io::Error::other)?;
        self.0.membership().list().await.map_err(io::Error::other)
    }

    async fn has_host(&self, name: &str) -> io::Result<bool> {
        let host = self.0.get(&HostSpec::key(name)).await;
        Ok(host.map_err(io::Error::other)?.is_some())
    }

    async fn add_learner(&self, peer_url: String) -> io::Result<()> {
        let added = self.0.membership().add_learner(peer_url).await;
        added.map_err(io::Error::other)
    }

    async fn promote_learner(&self, id: u64) -> io::Result<()> {
        let promoted = self.0.membership().promote_learner(id).await;
        promoted.map_err(io::Error::other)
    }

    async fn remove_member(&self, id: u64) -> io::Result<()> {
        let removed = self.0.membership().remove_member(id).await;
        removed.map_err(io::Error::other)
    }

    async fn lock_restart(&self) -> io::Result<Option<u64>> {
        let holder = self.0.get(LOCK_KEY).await.map_err(io::Error::other)?;
        if holder.is_some() {
            return Ok(None);
        }

        let lease = self.0.grant(LOCK_TTL).await.map_err(io::Error::other)?;
        let txn = Txn::new()
            .check(LOCK_KEY, Revision(0))
            .put_leased(LOCK_KEY, "{}", lease);
        let outcome = self.0.transact(txn).await.map_err(io::Error::other)?;
        Ok(outcome.committed().map(|_| lease.0))
    }

    async fn unlock_restart(&self, lease: u64) -> io::Result<()> {
        self.0
            .revoke(LeaseId(lease))
            .await
            .map_err(io::Error::other)
    }
}
