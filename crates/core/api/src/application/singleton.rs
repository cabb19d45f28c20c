//! Singletons: processes that run once in the whole platform.
//!
//! All singletons of an application run on one host, which holds the application's singleton lease.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_types::{Epoch, HostId, Revision};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::datacenter::TimingProfile;

/// The longest singleton lease in milliseconds, which is also the duration of a lease without a timing profile.
pub const LEASE_MS_MAX: u64 = 15_000;

/// Which host runs an application's singletons, and whether they are ready.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SingletonStatus {
    /// The host that holds the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// The number of the lease, which increases whenever a host is chosen.
    pub epoch: Epoch,
    /// The profile from which the lease's duration follows. The duration shortens only when a host is chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timing: Option<TimingProfile>,
    /// The hosts whose promises extend the lease while the control plane is down. If absent, nothing extends the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Peers>,
    /// Whether the host must stop the singletons and release the lease.
    pub stopping: bool,
    /// Whether the host reports all singletons as ready.
    pub ready: bool,
    /// The reason why the singletons are not ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl SingletonStatus {
    /// The host that should run the singletons now; `None` during a handover.
    pub fn active_host(&self) -> Option<&HostId> {
        if self.stopping {
            None
        } else {
            self.host.as_ref()
        }
    }
}

/// The hosts that must all promise before the holder of a singleton lease may extend the lease by itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Peers {
    /// A number that increases whenever a host is added or removed.
    pub version: u64,
    /// The peers, by name.
    pub hosts: BTreeMap<HostId, Peer>,
}

impl Peers {
    /// The peers that the holder is known to ask.
    pub fn confirmed(&self) -> impl Iterator<Item = &HostId> {
        let hosts = self.hosts.iter();
        hosts.filter_map(|(host, peer)| peer.is_confirmed.then_some(host))
    }
}

/// A host whose promise the holder of a singleton lease needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Peer {
    /// The address of the host's agent.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// Whether the holder is known to ask this peer. Only such a peer can tell that the lease was not extended.
    pub is_confirmed: bool,
}

/// What an agent asks the control plane to do with a singleton lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseRequest {
    /// The number of the lease.
    pub epoch: Epoch,
    /// Whether the agent acquires, renews or releases the lease.
    pub action: LeaseAction,
    /// The version of the peers that the agent asks for promises. The agent never returns to an earlier version.
    #[serde(default)]
    pub peers_version: u64,
}

/// The step in the life of a singleton lease that an agent requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum LeaseAction {
    /// The host has no valid lease, and wants to start the singletons.
    Acquire,
    /// The host has a valid lease, and still needs the lease.
    Renew,
    /// All singletons have exited, and the host will not start them again in this epoch.
    Release,
}

/// The leader's question to a peer: has every promise to `holder` expired?
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Inquiry {
    /// The host whose lease the leader has not renewed.
    pub holder: HostId,
    /// The number that the peer's next report repeats if the answer is yes.
    pub nonce: u64,
}

/// The body of an agent's `POST /v1/singleton-promises`, which asks for a promise on behalf of all its singletons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SingletonPromiseRequest {
    /// The generation of the control store that has assigned the singletons.
    pub store_generation: Revision,
}
