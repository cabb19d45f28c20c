//! Spec and status of a data center, and the names of the built-in zones.

use dujiang_types::RegionId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Resource;
use crate::net::cidr::Network;
use crate::telemetry::TelemetrySpec;

/// A `DataCenter` resource: a group of hosts that can fail together, with its network and gateway settings.
pub type DataCenter = Resource<DataCenterSpec, DataCenterStatus>;

/// The status of a data center, which records whether the data center is drained of new clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataCenterStatus {
    /// Set while new clients are directed to other data centers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<Drained>,
}

/// The record of who drained a data center, and when. New clients are directed to other data centers while the record
/// exists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drained {
    /// The user who requested the drain of the data center.
    pub requested_by: String,
    /// When the drain of the data center was requested.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

/// A failure domain with its own network and hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DataCenterSpec {
    /// The data center's region.
    pub region: RegionId,
    /// The IPv4 network that contains the addresses of its hosts, such as `10.1.0.0/24`.
    pub network: Network,
    /// The client port, threads and TLS settings of the gateway on each of the data center's hosts.
    pub gateway: GatewaySpec,
    /// The external destinations of the data center's metrics, logs, traces and alerts.
    #[serde(default)]
    pub telemetry: TelemetrySpec,
    /// The cluster that runs the applications that have an image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubernetes: Option<KubernetesSpec>,
}

/// The trade-off between failover time and tolerance of stalls, ordered by lease duration.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum TimingProfile {
    /// For dedicated hosts: a lease of 2.5 s, which outlasts a stall of 1.5 s.
    #[default]
    Fast,
    /// For shared or virtual machines: a lease of 10 s, which outlasts a stall of 8 s.
    Patient,
}

impl TimingProfile {
    /// The profile with the longest lease.
    pub const MAX: Self = Self::Patient;
}

impl std::fmt::Display for TimingProfile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.serialize(f)
    }
}

/// A data center's Kubernetes cluster. Its Pods and the data center's hosts must reach each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct KubernetesSpec {
    /// Path of a kubeconfig file on every host of the data center.
    pub kubeconfig: String,
    /// The container image in which the sidecar of each Pod runs. The image must have `dujiang` in its `PATH`.
    pub sidecar_image: String,
    /// Declares that the cluster's network plugin enforces network policies. In production, no Pod runs otherwise.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub enforces_network_policy: bool,
}

/// Settings of the gateway on each host of a data center.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GatewaySpec {
    /// The port on which the gateway accepts the requests of clients.
    pub port: u16,
    /// The number of the gateway's worker threads, each of which has its own listener.
    pub threads: u16,
    /// Serves clients without TLS, for use behind a proxy that terminates it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub plain_http: bool,
    /// PEM files on the gateway's host, each with a certificate, its chain and its key, selected by SNI. Other clients get a
    /// certificate from the platform's CA.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    /// A PEM file on the host with SM2 certificates and keys. With this file, the port also accepts RFC 8998 and TLCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sm_certificate: Option<String>,
    /// Runs a DMZ gateway on each host that accepts the zone `dmz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dmz: Option<DmzGatewaySpec>,
}

impl GatewaySpec {
    /// Whether the gateway or the DMZ gateway serves clients on this port.
    pub fn uses_port(&self, port: u16) -> bool {
        self.port == port || self.dmz.as_ref().is_some_and(|dmz| dmz.port == port)
    }
}

/// The name of the zone whose applications are exposed to other networks.
pub const DMZ: &str = "dmz";
/// The zone for development and tests. No customer depends on its applications, which can neither call nor be called by
/// applications in other zones.
pub const DEV_TEST: &str = "dev-test";

/// Settings of the gateway that serves only the applications in the DMZ, and the APIs that are published to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DmzGatewaySpec {
    /// The port on which the DMZ gateway accepts the requests of clients.
    pub port: u16,
    /// PEM files on its host, each with a certificate, its chain and its key, selected by SNI.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    /// A PEM file on the host with SM2 certificates and keys. With this file, the port also accepts RFC 8998 and TLCP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sm_certificate: Option<String>,
}
