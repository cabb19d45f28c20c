//! The contract between an agent, a sidecar and an application's program.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{DcId, Epoch, HostId, Revision, Secret, SlotRange, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::features::JobSpec;
use crate::application::member_set::{MemberSetStatus, ServiceBinding};
use crate::protocol::Certificate;
use crate::storage::cache::CacheRoute;
use crate::unit::change_feed::FeedBinding;

/// The `application_name` of the database session that an agent holds while it drains a primary. While that session
/// exists, sidecars admit no client.
pub const DRAIN_SESSION_NAME: &str = "dujiang-drain";
/// The `application_name` of a sidecar's own sessions, which never abort a move.
pub const SIDECAR_SESSION_NAME: &str = "dujiang-sidecar";
/// What a program appends to its user name to get a session on a standby. No application's name has an underscore.
pub const STANDBY_USER_SUFFIX: &str = "_standby";

/// The port of a Pod on which the sidecar accepts the kubelet's liveness probes. The sidecar stops accepting probes
/// when the application's program is hung.
pub const POD_LIVENESS_PORT: u16 = 18_079;
/// The port of a Pod on which a member accepts its peers and callers, and on which a singleton gets its lease.
pub const POD_MEMBER_PORT: u16 = 18_444;
/// The standard port of OTLP over HTTP, on which the sidecar receives its program's spans and metrics.
pub const OTLP_PORT: u16 = 4_318;
/// The directory of a Pod with the application's configuration and secrets.
pub const POD_SETTINGS_DIR: &str = "/dujiang/settings";
/// The file with the [`Bindings`], which only the sidecar can read.
pub const BINDINGS_FILE: &str = "bindings.json";
/// The name of the file with the program's configuration, a JSON object of strings. The file is replaced atomically
/// when the configuration changes.
pub const CONFIG_FILE: &str = "config.json";
/// The name of the file with the program's secrets, a JSON object of strings.
pub const SECRETS_FILE: &str = "secrets.json";
/// The S3 region that programs are given for every bucket. The value is S3's default region.
pub const BUCKET_REGION: &str = "us-east-1";

/// The addresses and credentials that a sidecar needs besides its certificate. The bindings contain data of one
/// application only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Bindings {
    /// The key from which the program's credentials are derived. It does not change while the program runs.
    pub key: Secret,
    /// The active version of the application's key, for its durable cache.
    #[serde(default)]
    pub cache_key: Secret,
    /// The application's database password in each of its units.
    pub passwords: BTreeMap<UnitId, VersionedSecret>,
    /// The admin address of the host's gateway, which serves the [`UnitAssignments`].
    #[schema(value_type = String)]
    pub gateway: SocketAddr,
    /// The mesh address of the host's gateway, for service calls.
    #[schema(value_type = String)]
    pub mesh: SocketAddr,
    /// The longest time for which gateways wait for a response, in seconds. A program that is silent for longer counts
    /// as hung.
    #[serde(default)]
    pub timeout_s: u32,
    /// The address of the application's cache server on this host, if there is one.
    #[schema(value_type = Option<String>)]
    pub cache: Option<SocketAddr>,
    /// Whether the application has a durable cache, whose address is in [`UnitAssignments::cache`] instead of the field
    /// `cache`.
    #[serde(default)]
    pub has_durable_cache: bool,
    /// The S3 gateways that serve the application's bucket, nearest first.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub s3_gateways: Vec<SocketAddr>,
    /// The application's scheduled jobs.
    pub jobs: Vec<JobSpec>,
    /// The application's own members, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<MemberSetStatus>,
    /// The services that the application uses, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub uses: BTreeMap<String, ServiceBinding>,
    /// The change feeds that the application consumes. A local run gets none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub feeds: Vec<FeedBinding>,
}

/// Response to `POST /v1/applications/{name}/bindings`: what `dujiang app run` needs to act as an instance.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct LocalBindings {
    /// A short-lived certificate of the application.
    pub certificate: Certificate,
    /// The addresses and credentials with which the local run reaches the application's databases and services. They
    /// contain no scheduled jobs.
    pub bindings: Bindings,
    /// The application's configuration values, by name.
    pub config: BTreeMap<String, String>,
    /// The application's secrets by name, in plain text.
    pub secrets: BTreeMap<String, Secret>,
    /// The configuration documents that the application can read.
    #[serde(default)]
    #[schema(value_type = Object)]
    pub documents: crate::config::documents::Documents,
}

/// The current locations of an application's units and durable cache, which a sidecar learns from its host's gateway.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitAssignments {
    /// The version of the routing table from which these locations were taken.
    pub version: Revision,
    /// The location of each of the application's units.
    pub units: BTreeMap<UnitId, UnitAssignment>,
    /// The address and epoch of the primary of the application's durable cache, if there is one.
    #[serde(default)]
    pub cache: Option<CacheRoute>,
}

/// The current epoch of one unit and the location of its primary, which tell a sidecar where to connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitAssignment {
    /// The unit's epoch, which increases with each new primary.
    pub epoch: Epoch,
    /// Whether the unit's primary runs on the same host as the gateway.
    pub is_local: bool,
    /// The location of the unit's primary; `None` while the unit moves.
    pub database: Option<DatabaseRoute>,
}

/// The location of a unit's primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseRoute {
    /// The primary's data center, which the primary's certificate must name.
    pub dc: DcId,
    /// Where the primary accepts connections.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The unit's slots. The database's fence compares these slots with the slots that it admits.
    pub slots: Vec<SlotRange>,
    /// The standbys that the application may read, the preferred one first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyRoute>,
}

/// The location of a standby that an application may read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StandbyRoute {
    /// The standby's data center, which the standby's certificate must name.
    pub dc: DcId,
    /// Where the standby accepts connections.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// How far a standby may be behind its primary when a transaction starts, from 5 to 3600 seconds.
    pub max_lag_s: u32,
}

/// Builds a string that identifies the content of a host's cache: the host's name, and each unit whose primary is on
/// the host, with its epoch. The cache is emptied whenever this string changes.
pub fn cache_generation<'a>(
    host: &HostId,
    local_units: impl Iterator<Item = (&'a UnitId, Epoch)>,
) -> String {
    local_units.fold(host.to_string(), |generation, (unit, epoch)| {
        format!("{generation} {unit}@{epoch}")
    })
}
