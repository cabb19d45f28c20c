//! The interface through which an agent manages etcd's members. An agent may do nothing else with etcd: resources reach
//! a host only through its assignment.

use std::io;

use async_trait::async_trait;
use dujiang_api::host::etcd_member::EtcdMember;
use dujiang_pki::Identity;
use futures_util::future::BoxFuture;

/// A function that connects to the etcd member at a client URL. The connection fails unless that member has a quorum.
pub type ConnectEtcd = fn(String, Identity) -> BoxFuture<'static, io::Result<Box<dyn EtcdAdmin>>>;

/// A connection to one voting etcd member, through which an agent manages the cluster's membership. Every call times
/// out within seconds.
#[async_trait]
pub trait EtcdAdmin: Send + Sync {
    /// Lists etcd's members, after a linearizable read has proven that the list is current.
    async fn members(&self) -> io::Result<Vec<EtcdMember>>;

    /// Whether the platform has a host of this name.
    async fn has_host(&self, name: &str) -> io::Result<bool>;

    /// Adds the etcd member at `peer_url` as a learner, which copies the data but does not count toward the quorum
    /// until it is promoted.
    async fn add_learner(&self, peer_url: String) -> io::Result<()>;

    /// Promotes a learner to a voting member. Fails until the learner has caught up.
    async fn promote_learner(&self, id: u64) -> io::Result<()>;

    /// Permanently removes the member with this etcd id from the cluster.
    async fn remove_member(&self, id: u64) -> io::Result<()>;

    /// Takes the lock that lets only one etcd member restart at a time. Returns the id of the lock's etcd lease, or
    /// `None` if the lock is already taken.
    async fn lock_restart(&self) -> io::Result<Option<u64>>;

    /// Releases the restart lock, given the lease id that `lock_restart` returned.
    async fn unlock_restart(&self, lease: u64) -> io::Result<()>;
}
