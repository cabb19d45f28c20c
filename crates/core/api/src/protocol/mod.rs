//! Protocol between platform processes: agent reports, leases, promises and certificate requests.

pub mod join;
pub mod report;

use std::collections::BTreeMap;
use std::net::IpAddr;

use dujiang_types::keys::{HostPublicKey, KeyReport};
use dujiang_types::{AppId, DcId, Epoch, Revision, Secret, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::singleton::{Inquiry, LeaseRequest};
use crate::host::HostSpec;
use crate::host::etcd_member::MemberReport;
use crate::protocol::report::{GatewayReport, InstanceReport, ReplicaReport};
use crate::storage::cache::CacheReport;
use crate::unit::rpo::{HostStats, ReplicaStats};

/// Precedes the leader's URL at the end of the detail of a follower's `not_leader` response.
pub const LEADER_HINT: &str = "retry on the leader, ";

/// Body of `POST /v1/agents/{host}/report`: an agent's observed state and lease renewals.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentReport {
    /// The agent's data center.
    pub dc: DcId,
    /// Random identifier that changes when the agent restarts.
    pub session: String,
    /// Sequence number within the session. Reordered reports are ignored.
    pub sequence: u64,
    /// The observed state of each replica on the host, by unit.
    pub units: BTreeMap<UnitId, ReplicaReport>,
    /// The units that have files on the host, but no replica in its assignment.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unassigned_units: Vec<UnitId>,
    /// Instances of applications by name, and the gateway as `gateway`.
    pub instances: BTreeMap<String, InstanceReport>,
    /// The report of each durable cache's server on this host, by application. Only servers that respond are listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub caches: BTreeMap<AppId, CacheReport>,
    /// The state of the host's member of etcd, the control store, if the host runs a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberReport>,
    /// The leases that the agent asks to renew, as the epoch of each unit whose primary has passed a write probe.
    pub renew: BTreeMap<UnitId, Epoch>,
    /// The requests for singleton leases, by application UID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub singletons: BTreeMap<String, LeaseRequest>,
    /// The nonces of the leader's inquiries about hosts to which this agent had no promise in force.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answered_inquiries: Vec<u64>,
    /// The transaction and connection counts of each replica on the host, by unit.
    #[serde(default)]
    pub replica_stats: BTreeMap<UnitId, ReplicaStats>,
    /// The host's CPU load and disk space; `None` if they cannot be read.
    #[serde(default)]
    pub host: Option<HostStats>,
    /// The host's wall clock when the agent made the report. Billing follows the clocks of the majority of hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub clock: Option<Timestamp>,
    /// Why the kernel does not divide the disk among the host's databases. Absent if it does, or if no tenant has a replica here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_weights_not_enforced: Option<String>,
    /// Versions of `postgresql` and `dujiang`, recorded in evidence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, String>,
    /// The host's report on its keys, from which the control plane learns whether a key rotation has reached the host.
    #[serde(default)]
    pub keys: KeyReport,
}

/// A control server's response to an [`AgentReport`], with the leases that the server has granted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentReply {
    /// Whether the responding server is the leader.
    pub is_leader: bool,
    /// Leases granted. Each counts from the moment the agent *sent* the report.
    pub leases: BTreeMap<UnitId, Lease>,
    /// The granted singleton leases, by application UID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub singletons: BTreeMap<String, Lease>,
    /// The leader's questions about singleton leases that this agent's promises may have extended.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inquiries: Vec<Inquiry>,
    /// Latest store revision, by which an agent detects a stale watch.
    pub revision: Revision,
    /// Whether the server lacks the work report of the agent's session, as it does after a restart.
    #[serde(default)]
    pub needs_work_report: bool,
}

/// Permission for a primary to acknowledge commits in an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Lease {
    /// The primary's epoch.
    pub epoch: Epoch,
    /// Lifetime in milliseconds, from when the renewal was sent.
    pub ttl_ms: u64,
}

/// The body of an agent's `POST /v1/promises`. The agent of a primary asks the receiving agent not to promote its
/// replica for a period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PromiseRequest {
    /// The unit whose replica the receiving agent is asked not to promote.
    pub unit: UnitId,
    /// Epoch of the requesting primary.
    pub epoch: Epoch,
    /// Data center of the requesting primary.
    pub dc: DcId,
    /// How long the promise is to last, in milliseconds from the receipt of the request.
    pub ttl_ms: u64,
}

/// An agent's response to a [`PromiseRequest`]: whether the agent promises not to promote its replica for the requested
/// time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PromiseReply {
    /// Whether the agent has promised not to promote its replica for the requested time.
    pub granted: bool,
    /// Why the agent has refused the promise, if it has.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

/// A gateway's report of its state to the control plane, as the body of `POST /v1/gateways/{host}/report`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GatewayReportRequest {
    /// The gateway's observed state.
    pub report: GatewayReport,
}

/// Body of `POST /v1/identities`: an agent requests certificates for itself and its processes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificatesRequest {
    /// The certificate requests, one for each identity.
    pub requests: Vec<CertificateRequest>,
}

impl CertificatesRequest {
    /// Maximum number of certificates per request.
    pub const LEN_MAX: usize = 64;
}

/// A request for one certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateRequest {
    /// The SPIFFE ID, e.g. `spiffe://demo/dc/chengdu-1/gateway`.
    pub name: String,
    /// A PEM certificate signing request. Only its public key is used.
    pub request: String,
}

/// Response to a [`CertificatesRequest`], in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificatesReply {
    /// The issued certificates, in the order of the requests.
    pub certificates: Vec<Certificate>,
}

/// Body of `POST /v1/join`: exchanges a join token for an agent certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinRequest {
    /// A PEM certificate signing request. Only its public key is used.
    pub request: String,
    /// The host's new long-lived key. If absent, the key in the agent's first report is pinned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<HostPublicKey>,
}

/// Response to a [`JoinRequest`]: the new agent's credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinReply {
    /// The agent's certificate.
    #[serde(flatten)]
    pub certificate: Certificate,
    /// The spec of the `Host` resource of the host that has joined.
    pub host: HostSpec,
    /// Address of each data center's control host.
    #[schema(value_type = BTreeMap<String, String>)]
    pub members: BTreeMap<DcId, IpAddr>,
    /// The platform's root keys, such as its certificate authorities. Only a control host receives them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_keys: Option<Secret>,
}

/// Body of `POST /v1/identities/agent` and `POST /v1/identities/operator`, which renew the caller's own certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RenewalRequest {
    /// A PEM certificate signing request. Only its public key is used.
    pub request: String,
}

/// The response to `POST /v1/identities/agent`, with which an agent renews its own certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentRenewal {
    /// The agent's certificate.
    pub certificate: Certificate,
    /// For a control host, the root keys, sealed to its host key, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sealed_keys: Option<String>,
}

/// A certificate that the platform has issued, with the CA certificate for verifying peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Certificate {
    /// The certificate in PEM.
    pub certificate: String,
    /// The PEM certificate of the CA, for verifying peers.
    pub ca_certificate: String,
    /// The PEM revocation lists with which PostgreSQL refuses removed hosts, and users who have lost access. Empty
    /// unless the certificate is for a database server.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub revocation_list: String,
}
