//! All that an agent may do with etcd: manage its members. Resources reach a host only through its assignment.

use std::io;

use async_trait::async_trait;
use dujiang_api::member::EtcdMember;
use dujiang_pki::Identity;
use futures_util::future::BoxFuture;

/// Connects to the member with this client URL. Fails unless that has a quorum.
pub type ConnectEtcd = fn(String, Identity) -> BoxFuture<'static, io::Result<Box<dyn EtcdAdmin>>>;

/// A connection to one voting member. Every call times out within seconds.
#[async_trait]
pub trait EtcdAdmin: Send + Sync {
    /// The members, after a linearizable read.
    async fn members(&self) -> io::Result<Vec<EtcdMember>>;

    /// Whether the platform has a host of this name.
    async fn has_host(&self, name: &str) -> io::Result<bool>;

    /// Adds a member that does not count toward the quorum.
    async fn add_learner(&self, peer_url: String) -> io::Result<()>;

    /// Lets a learner vote. Fails until it has caught up.
    async fn promote_learner(&self, id: u64) -> io::Result<()>;

    /// Removes a member for good.
    async fn remove_member(&self, id: u64) -> io::Result<()>;

    /// Takes the lock that lets one member restart at a time, and returns its lease; `None` if it is taken.
    async fn lock_restart(&self) -> io::Result<Option<u64>>;

    /// Releases that lock.
    async fn unlock_restart(&self, lease: u64) -> io::Result<()>;
}
