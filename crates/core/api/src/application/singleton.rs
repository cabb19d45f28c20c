//! Singletons: processes that run once in the whole platform.
//!
//! All singletons of an application run on one host, which holds the application's singleton lease.

use dujiang_types::{Epoch, HostId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The duration of a singleton lease in milliseconds, counted from the time at which the agent sent its report. The
/// lease outlasts a restart of the agent, and an election of the control plane's leader.
pub const LEASE_MS: u64 = 15_000;

/// Which host runs an application's singletons, and whether they are ready.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct SingletonStatus {
    /// The host that holds the lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<HostId>,
    /// The number of the lease, which increases whenever a host is chosen.
    pub epoch: Epoch,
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

/// What an agent asks the control plane to do with a singleton lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaseRequest {
    /// The number of the lease.
    pub epoch: Epoch,
    /// Whether the agent acquires, renews or releases the lease.
    pub action: LeaseAction,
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
