//! The routing table, which the control plane derives from units, hosts and applications.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::application::canary::CanaryTraffic;
use dujiang_api::application::member_set::{MemberRoutes, PublishedPort};
use dujiang_api::application::route::RouteRule;
use dujiang_api::application::workload::Connector;
use dujiang_api::bindings::DatabaseRoute;
use dujiang_api::net::dns::DnsTable;
use dujiang_api::net::proxies::TrustedProxies;
use dujiang_api::storage::cache::CacheRoute;
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_types::{AppId, DcId, Epoch, HostId, Revision, Slot, SlotRange, UnitId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A gateway's routing configuration. Cached on disk to survive control plane outages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RoutingTable {
    /// Revision of the store the table was derived from.
    pub version: Revision,
    /// The route of each unit, with its slots, its epoch and the host of its primary.
    pub units: Vec<UnitRoute>,
    /// The address at which each host's gateway accepts requests that other gateways forward (the mesh).
    #[schema(value_type = BTreeMap<String, String>)]
    pub mesh: BTreeMap<HostId, SocketAddr>,
    /// The data center of each host.
    #[serde(default)]
    pub data_centers: BTreeMap<HostId, DcId>,
    /// The routes, instances, hostnames and permitted callers of each application, by id.
    pub applications: BTreeMap<AppId, ApplicationRoute>,
    /// Removed hosts, whose gateways and applications are rejected.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub revoked: BTreeSet<HostId>,
    /// The systems outside the platform to which gateways forward requests, each with its address and path prefixes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<BackendRoute>,
    /// The data with which gateways answer DNS queries; `None` if DNS is not configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dns: Option<DnsTable>,
    /// Whether a record that routes come from is unreadable. Gateways then keep the routes that they have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// The host whose gateways an upgrade is about to restart. They end each client's connection with its next response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarting: Option<HostId>,
    /// The hosts whose gateways tell load balancers that they want no new clients.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drained: BTreeSet<HostId>,
    /// The load balancers that are trusted to name a client's address.
    #[serde(default, skip_serializing_if = "TrustedProxies::is_empty")]
    pub proxies: TrustedProxies,
}

/// The routing table's entry for one unit: its slots, the host of its primary, and whether its requests are forwarded,
/// held or rejected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnitRoute {
    /// The unit that requests are forwarded to.
    pub unit: UnitId,
    /// The application that serves the unit.
    pub application: AppId,
    /// The unit's epoch, which is sent along with every request.
    pub epoch: Epoch,
    /// The host of the unit's primary.
    pub home: HostId,
    /// Whether the unit's requests are forwarded, held or rejected.
    pub mode: Mode,
    /// The slots that the unit owns.
    pub slots: Vec<SlotRange>,
    /// The primary, while sidecars may use it. Absent for an application on the SDK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<DatabaseRoute>,
}

/// Whether gateways currently forward, hold or reject a unit's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Send the requests to the unit's home.
    Forward,
    /// Gateways queue the unit's requests until the route changes, as during a cutover or a failover.
    Hold,
    /// Reject the requests, including requests that are already held. A message from discarded data must not be
    /// delivered after a restore.
    Closed,
}

/// The routing table's entry for one application, with its routes and the addresses of its instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct ApplicationRoute {
    /// The application's UID, which the certificates of its instances must have.
    pub uid: String,
    /// The application's URL path prefixes, each with the source of its routing key. The first match wins.
    pub routes: Vec<RouteRule>,
    /// The application's instances, by host.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub instances: BTreeMap<HostId, Vec<SocketAddr>>,
    /// Present while a new revision takes part of the traffic.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canary: Option<CanaryRoute>,
    /// The hostnames under which the application is served without an API key.
    pub hostnames: Vec<String>,
    /// The hostnames under which the application is served to the holders of API keys.
    pub api_hostnames: Vec<String>,
    /// Whether the application is excluded from requests for hostnames that no application owns.
    pub is_private: bool,
    /// Whether the application runs behind sidecars, rather than on the SDK.
    #[serde(rename = "has_sidecars", with = "connector_flag")]
    #[schema(value_type = bool, default = false)]
    pub connector: Connector,
    /// Whether each host has a cache of its own, which is coherent only if one host serves all requests of a unit.
    pub has_local_cache: bool,
    /// Whether the web process is a singleton, whose requests wait while its instance is being replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_singleton: bool,
    /// Whether the application's environment is in the DMZ.
    pub is_in_dmz: bool,
    /// The URL path of the application's metrics, which clients cannot request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics: Option<String>,
    /// The callers that may call the application, and the paths that each may use.
    pub grants: Vec<Grant>,
    /// The application's traffic policies by name, each with the id of its caller.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub policies: BTreeMap<String, TrafficPolicySpec>,
    /// The primary of the application's durable cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheRoute>,
    /// The application's own TLS certificate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<CertificateRoute>,
    /// The TCP port of the application's members that gateways publish.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub published: Option<PublishedRoute>,
}

/// The wire form of a [`Connector`]: `true` for a sidecar.
mod connector_flag {
    use dujiang_api::application::workload::Connector;
    use serde::{Deserialize as _, Deserializer, Serializer};

    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(super) fn serialize<S: Serializer>(
        connector: &Connector,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_bool(*connector == Connector::Sidecar)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Connector, D::Error> {
        Ok(if bool::deserialize(deserializer)? {
            Connector::Sidecar
        } else {
            Connector::Sdk
        })
    }
}

/// The routing table's entry for a published TCP port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PublishedRoute {
    /// The gateways' port, and the members' port to which it leads.
    pub port: PublishedPort,
    /// The tenant whose connection limit applies.
    pub tenant: String,
    /// Where the members run.
    pub routes: MemberRoutes,
}

/// The routing table's entry for a `TlsCertificate`. Gateways request the certificate and its key separately, because
/// users can read the routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateRoute {
    /// The UID of the `TlsCertificate` resource.
    pub uid: String,
    /// The revision of the `TlsCertificate` resource.
    pub revision: Revision,
    /// The application's hostnames for which the certificate is valid.
    pub hostnames: Vec<String>,
}

/// The routing table's entry for an application's canary: which requests go to the canary, and the addresses of its
/// instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CanaryRoute {
    /// The requests that are routed to the canary.
    pub traffic: CanaryTraffic,
    /// The canary's instances, by host.
    #[schema(value_type = BTreeMap<String, Vec<String>>)]
    pub instances: BTreeMap<HostId, Vec<SocketAddr>>,
}

/// The permission of one caller to send requests to an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Grant {
    /// The calling application, or the subscription of an API key.
    pub caller: String,
    /// The SHA-256 of the API key in hexadecimal; `None` for an application.
    pub key_sha256: Option<String>,
    /// The API that the caller has subscribed to; empty for a call within an environment.
    pub api: String,
    /// The prefixes of the URL paths that the caller may request.
    pub prefixes: Vec<String>,
    /// The number of requests per second that each gateway allows this caller; absent if there is no limit.
    pub requests_per_second: Option<u32>,
    /// The value of the `Sunset` header, if the API is deprecated.
    pub sunset: Option<String>,
}

/// The routing table's entry for a system outside the platform: its address, and the path prefixes that gateways
/// forward to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackendRoute {
    /// The external system's HTTP address.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The path prefixes that the external system serves.
    pub prefixes: Vec<String>,
    /// The application that replaces this legacy system. The legacy system serves the aliases that have not been
    /// migrated yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub legacy_of: Option<AppId>,
    /// The CAs of the external system's certificate, in PEM; `None` for plain HTTP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
}

/// The difference between two tables that have the same units, hosts and applications.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutingPatch {
    /// The version of the older routing table, to which the patch applies.
    pub base: Revision,
    /// The version of the routing table that results from applying the patch.
    pub version: Revision,
    /// The changed routes, by index into [`RoutingTable::units`].
    pub units: BTreeMap<usize, UnitRoute>,
}

impl RoutingTable {
    /// The patch that turns this table into `next`; `None` unless only the routes of units differ.
    pub fn diff(&self, next: &Self) -> Option<RoutingPatch> {
        let Self {
            version,
            units,
            mesh,
            data_centers,
            applications,
            revoked,
            backends,
            dns,
            is_incomplete,
            restarting,
            drained,
            proxies,
        } = next;

        let has_same_shape = (
            units.len(),
            mesh,
            data_centers,
            applications,
            revoked,
            backends,
            dns,
            is_incomplete,
            restarting,
            drained,
            proxies,
        ) == (
            self.units.len(),
            &self.mesh,
            &self.data_centers,
            &self.applications,
            &self.revoked,
            &self.backends,
            &self.dns,
            &self.is_incomplete,
            &self.restarting,
            &self.drained,
            &self.proxies,
        );

        let changed = units
            .iter()
            .enumerate()
            .filter(|(index, unit)| self.units.get(*index) != Some(unit));
        let units = changed.map(|(index, unit)| (index, unit.clone()));
        has_same_shape.then(|| RoutingPatch {
            base: self.version,
            version: *version,
            units: units.collect(),
        })
    }

    /// Returns this routing table with the changed unit routes of `patch`, and with the patch's version. `None` if the
    /// patch was made for another version of the table.
    pub fn patched(mut self, patch: RoutingPatch) -> Option<Self> {
        for (index, unit) in patch.units {
            *self.units.get_mut(index)? = unit;
        }
        (self.version == patch.base).then_some(Self {
            version: patch.version,
            ..self
        })
    }

    /// The route of the first unit in the table, of any application, whose slot ranges contain `slot`; `None` if no
    /// unit has the slot.
    pub fn unit_of(&self, slot: Slot) -> Option<&UnitRoute> {
        self.units
            .iter()
            .find(|unit| unit.slots.iter().any(|range| range.contains(slot)))
    }
}
