//! What an application's sandboxes may reach, and what they were observed to enforce.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::HostId;

/// The file with an application's [`SandboxPolicy`], in its directory on a host.
pub const POLICY_FILE: &str = "sandbox.json";
/// The variable in which `dujiang sandbox` gets its program's environment, as a JSON object.
pub const ENV_VARIABLES: &str = "DUJIANG_VARIABLES";

/// Addresses to which a program may open TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct EgressRule {
    /// The destination addresses.
    #[schema(value_type = String, example = "10.9.0.0/24")]
    pub network: Ipv4Net,
    /// The destination port; all ports if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

impl EgressRule {
    /// The rule for exactly one address; `None` for IPv6, which sandboxes do not route.
    pub fn only(address: SocketAddr) -> Option<Self> {
        let SocketAddr::V4(address) = address else {
            return None;
        };

        Some(Self {
            network: Ipv4Net::from(*address.ip()),
            port: Some(address.port()),
        })
    }

    /// Whether this rule allows a connection to `address`.
    pub fn allows(&self, address: SocketAddrV4) -> bool {
        self.network.contains(address.ip()) && self.port.is_none_or(|port| port == address.port())
    }
}

/// The network connections that the flow rules allow for one application: the addresses to which it may connect, and
/// who may call it or connect to its database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ApplicationFlows {
    /// The external systems, floating addresses and load balancers to which the application's programs may connect.
    pub egress: BTreeSet<EgressRule>,
    /// The ids of the applications whose service calls a flow rule admits.
    pub callers: BTreeSet<String>,
    /// The addresses at which machines connect to the application's database, by host. Empty unless a flow rule allows
    /// such connections.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub database_proxies: BTreeMap<HostId, SocketAddrV4>,
    /// The addresses from which the database proxies accept connections: the NAT addresses of the flow rules' sources.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub database_clients: BTreeSet<Ipv4Net>,
}

impl ApplicationFlows {
    /// Whether the compiled policy allows no flow at all.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The part of a sandbox's configuration that changes without a restart. The agent writes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxPolicy {
    /// Whether a program must not start unless it is fully isolated.
    pub is_required: bool,
    /// Whether a program must not start if only a scan could enforce its disk limit.
    pub refuses_scan: bool,
    /// The addresses to which the program may connect; see [`ApplicationFlows::egress`].
    pub egress: BTreeSet<EgressRule>,
    /// For a program on the SDK, the mesh address of the host's gateway.
    pub mesh: Option<SocketAddr>,
    /// For a program on the SDK that may keep files in a backup repository, the agent's address for those files.
    pub files: Option<SocketAddr>,
    /// For a program on the SDK, the replicas of its units on the host.
    pub databases: BTreeSet<SocketAddr>,
    /// The addresses from which a database proxy accepts connections; see [`ApplicationFlows::database_clients`].
    pub database_clients: BTreeSet<Ipv4Net>,
}

/// The mechanism that holds a program to its disk limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "mechanism", rename_all = "kebab-case")]
pub enum DiskEnforcement {
    /// The program writes to a file system of a fixed size, which limits all its files.
    FileSystem,
    /// Each file has a maximum size, and a periodic scan adds up the files that it finds. A program can hide files from the scan.
    Scan {
        /// Why the program has no file system of its own.
        reason: String,
    },
}

/// The limits on the disk and network traffic of a tenant's instance that the kernel enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct IoEnforcement {
    /// The MiB per second that the instance may read from a disk, and also write. Absent if not fully enforced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_mib_per_s: Option<u32>,
    /// The MiB per second that the instance may send and receive together. Absent if not enforced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_mib_per_s: Option<u32>,
    /// Why a limit on disk or network traffic is not enforced.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
}

/// Whether a running instance is isolated from its host and from other applications, and by what means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum Isolation {
    /// The instance has its own user, namespaces and cgroup.
    Enforced {
        /// The egress rules that are in force in the instance's network namespace.
        #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
        egress: BTreeSet<EgressRule>,
        /// The mechanism that limits the files that the instance writes. Absent if there is no limit, and in the
        /// reports of version 0.1.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        disk: Option<DiskEnforcement>,
        /// The limits on disk and network traffic. Absent if the instance has none, as in the built-in environment.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        io: Option<IoEnforcement>,
    },
    /// The instance is a Pod in a cluster that is declared to enforce network policies. The platform has not observed
    /// that enforcement.
    Delegated,
    /// The instance runs without some or all of its isolation from the host and from other applications.
    NotEnforced {
        /// Which part of the instance's isolation is missing, and why.
        reason: String,
    },
}
