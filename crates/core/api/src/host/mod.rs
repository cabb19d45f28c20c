//! Spec and status of a host, and the addresses of its processes.
//!
//! A host runs an agent, a gateway, and the replicas and application instances that are placed on it.
//! A request with a routing key is served on the host of its unit's primary.

pub mod etcd_member;
pub mod storage_ports;

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use dujiang_types::keys::HostPublicKey;
use dujiang_types::{DcId, HostId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::Resource;
use crate::application::Application;
use crate::application::instances::InstanceSet;
use crate::datacenter::{DMZ, DmzGatewaySpec, GatewaySpec};

/// Why a configured port number cannot be used on a host: the port is too low, or is reserved for a part of the
/// platform.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PortError {
    #[error("{port} is not between {min} and 65535")]
    TooLow { port: u16, min: u16 },
    #[error("{port} is reserved for the {user}; choose another port")]
    Reserved { port: u16, user: &'static str },
}

/// A `Host` resource: a server that runs an agent, with its spec and its status.
pub type Host = Resource<HostSpec, HostStatus>;

/// A server in a data center that runs databases, applications and a gateway.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct HostSpec {
    /// The host's data center. For a witness, a name for its location, which must not be the name of a data center.
    pub dc: DcId,
    /// The advertised address, within the data center's network. The host's certificates are issued for it.
    #[schema(value_type = String, example = "10.1.0.11")]
    pub address: IpAddr,
    /// An IPv6 address of the host, on which its gateways also accept clients. DNS announces the address in AAAA
    /// records while the host has the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, example = "2001:db8:1::11")]
    pub ipv6_address: Option<Ipv6Addr>,
    /// Whether the host also runs a control server and an etcd member, and therefore holds the platform's CA keys.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub control: bool,
    /// Whether the host is a witness: it runs only an etcd member, which keeps the quorum when a region is lost. A
    /// witness holds no root key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// The kinds of work that may be placed on the host; all kinds if empty.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<HostRole>,
    /// The zones whose workloads may be placed on the host; all zones if empty.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub zones: BTreeSet<String>,
    /// Limits for the placement of replicas and instances.
    #[serde(default)]
    pub capacity: HostCapacity,
}

/// A kind of work that can be placed on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HostRole {
    /// The host may run database replicas, with the application instances that serve their units.
    Databases,
    /// The host may run application instances that need no database replica beside them.
    Applications,
    /// The host may run the builds of delivery pipelines.
    Builds,
}

/// Limits for the placement of replicas and instances on a host. Lowering one evicts nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct HostCapacity {
    /// The maximum number of database replicas that may be placed on the host.
    pub databases: u16,
    /// The limit on the sum of the replicas' `buffers_mb`, in MiB; unlimited if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub buffers_mb: Option<u32>,
    /// The maximum number of application instances that run as processes.
    pub instances: u16,
    /// The limit on the sum of `memory_mib` of the instances and their caches, in MiB; unlimited if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
}

impl Default for HostCapacity {
    fn default() -> Self {
        Self {
            databases: 64,
            buffers_mb: None,
            instances: 1_000,
            memory_mib: None,
        }
    }
}

/// The status of a host: its maintenance phase, and what was recorded when it joined the platform.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostStatus {
    /// The host's maintenance phase, which determines whether the host accepts replicas and clients.
    pub phase: HostPhase,
    /// When the host last redeemed a join token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub joined_at: Option<Timestamp>,
    /// The public part of the host key, as pinned when the host joined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_key: Option<HostPublicKey>,
    /// When `dujiang store resume` last ran on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub store_resumed_at: Option<Timestamp>,
    /// The host's IPv4 addresses besides `spec.address`, as its agent last reported them. Outbound access cannot reach them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub other_addresses: Vec<Ipv4Addr>,
    /// `spec.ipv6_address`, if the host's agent has last reported that the host has this address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ipv6_address: Option<Ipv6Addr>,
}

impl Host {
    /// The IPv6 address that DNS may announce: `spec.ipv6_address`, once the agent has found that address on the host.
    pub fn confirmed_ipv6_address(&self) -> Option<Ipv6Addr> {
        let confirmed = self.status.ipv6_address;
        self.spec
            .ipv6_address
            .filter(|address| Some(*address) == confirmed)
    }

    /// `spec.ipv6_address`, if the agent has not found that address on the host.
    pub fn missing_ipv6_address(&self) -> Option<Ipv6Addr> {
        let confirmed = self.status.ipv6_address;
        self.spec
            .ipv6_address
            .filter(|address| Some(*address) != confirmed)
    }
}

/// The maintenance phase of a host, such as active, cordoned or drained. The phase determines whether the host accepts
/// and keeps replicas and instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HostPhase {
    /// The host is in normal service, and accepts new replicas and instances.
    #[default]
    Active,
    /// Keeps its replicas and instances, and accepts no new ones.
    Cordoned,
    /// Its replicas and instances are moving to other hosts, and DNS no longer advertises its gateway.
    Draining,
    /// Holds no replica or instance, and can be shut down or removed.
    Drained,
    /// Keeps its standbys and instances, but gets no new clients and no new work, so that it can be rebooted.
    Maintenance,
}

impl HostPhase {
    /// Whether DNS and load balancers may send clients to the host's gateway.
    pub fn accepts_clients(self) -> bool {
        matches!(self, Self::Active | Self::Cordoned)
    }
}

impl fmt::Display for HostPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl HostSpec {
    /// Port of the control server in a replicated control plane.
    pub const PORT_CONTROL: u16 = 7000;
    /// The default TCP port on which a host serves the web console.
    pub const PORT_CONSOLE: u16 = 7080;
    /// The TCP port on which a host's etcd member accepts clients.
    pub const PORT_ETCD: u16 = 2379;
    /// The TCP port on which a host's etcd member accepts connections from the other members.
    pub const PORT_ETCD_PEER: u16 = 2380;
    /// The port of a host's telemetry collector. Prometheus and Alertmanager use the next four ports.
    pub const PORT_TELEMETRY: u16 = 7300;
    /// The range from which a replica's PostgreSQL port is allocated if its unit specifies no port.
    pub const PORTS_ALLOCATED: Range<u16> = 15_000..20_000;
    /// Ports for application instances and caches. Each host has its own allocation.
    pub const PORTS_INSTANCES: Range<u16> = 12_000..15_000;
    /// Ports on which machines connect to the databases of applications.
    pub const PORTS_DATABASE_PROXIES: Range<u16> = 11_000..12_000;
    /// Ports on which gateways publish the TCP ports of members.
    pub const PORTS_PUBLISHED: Range<u16> = 10_500..11_000;
    /// The port on which a host's agent serves its promise and metrics endpoints.
    pub const PORT_AGENT: u16 = 7100;
    const PORT_MESH: u16 = 7200;
    const PORT_GATEWAY_ADMIN: u16 = 7201;
    const PORT_DMZ_GATEWAY_ADMIN: u16 = 7202;

    /// Checks that a port is at least `min` and is not used by the platform.
    pub(crate) fn check_port(port: u16, min: u16) -> Result<(), PortError> {
        let user = match port {
            _ if port < min => return Err(PortError::TooLow { port, min }),
            Self::PORT_ETCD | Self::PORT_ETCD_PEER => "etcd member",
            Self::PORT_CONTROL => "control server",
            Self::PORT_CONSOLE => "console",
            Self::PORT_AGENT | dujiang_types::units_file::FILES_PORT => "agent",
            Self::PORT_MESH | Self::PORT_GATEWAY_ADMIN => "gateway",
            Self::PORT_DMZ_GATEWAY_ADMIN => "DMZ gateway",
            Self::PORT_TELEMETRY..=7304 => "telemetry collector",
            _ if crate::host::storage_ports::contains(port) => "object store",
            _ if Self::PORTS_ALLOCATED.contains(&port) => "databases whose port is allocated",
            _ if Self::PORTS_INSTANCES.contains(&port) => "instances of applications",
            _ if Self::PORTS_DATABASE_PROXIES.contains(&port) => "database proxies",
            _ if Self::PORTS_PUBLISHED.contains(&port) => "published ports of applications",
            _ => return Ok(()),
        };
        Err(PortError::Reserved { port, user })
    }

    /// Whether the platform may listen on this TCP port of any host.
    pub fn is_reserved_port(port: u16) -> bool {
        Self::check_port(port, 0).is_err()
    }

    /// Whether this host's roles and zones allow work of `role` from `zone`. A witness accepts no work.
    pub fn accepts(&self, role: HostRole, zone: &str) -> bool {
        let has_role = self.roles.is_empty() || self.roles.contains(&role);
        let has_zone = self.zones.is_empty() || self.zones.contains(zone);

        has_role && has_zone && !self.witness
    }

    /// Whether the host runs an etcd member, as a control host or a witness.
    pub fn is_store_member(&self) -> bool {
        self.control || self.witness
    }

    /// Combines the host's IP address with `port` into a socket address.
    pub fn socket(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }

    /// The address at which this host's control server listens, if the host is a control host.
    pub fn control_address(&self) -> SocketAddr {
        self.socket(Self::PORT_CONTROL)
    }

    /// The address of the console on the control host at `address`. `None` if that address is not a loopback address
    /// and the console has no TLS.
    ///
    /// On loopback, the console uses the next IP address. Browsers do not separate cookies by port, so the console's
    /// cookies would otherwise reach the gateway.
    pub fn console_address(address: IpAddr, has_tls: bool) -> Option<SocketAddr> {
        let address = match address {
            IpAddr::V4(own) if own.is_loopback() => Ipv4Addr::from(u32::from(own) + 1).into(),
            _ if has_tls => address,
            _ => return None,
        };
        Some(SocketAddr::new(address, Self::PORT_CONSOLE))
    }

    /// The address at which the host's agent serves its metrics, and answers other agents' requests for a promise not
    /// to promote its replica.
    pub fn agent_address(&self) -> SocketAddr {
        self.socket(Self::PORT_AGENT)
    }

    /// Base URL of the gateway for clients.
    pub fn gateway_url(&self, gateway: &GatewaySpec) -> String {
        self.client_url(gateway, gateway.port)
    }

    fn client_url(&self, gateway: &GatewaySpec, port: u16) -> String {
        let scheme = if gateway.plain_http { "http" } else { "https" };
        format!("{scheme}://{}", self.socket(port))
    }

    /// The settings of the host's DMZ gateway; `None` if the data center has no DMZ gateway, or the host does not
    /// accept the zone `dmz`. `gateway` holds the gateway settings of the host's data center.
    pub fn dmz_gateway<'a>(&self, gateway: &'a GatewaySpec) -> Option<&'a DmzGatewaySpec> {
        let is_in_dmz = self.zones.is_empty() || self.zones.contains(DMZ);
        if is_in_dmz {
            gateway.dmz.as_ref()
        } else {
            None
        }
    }

    /// Base URL of the DMZ gateway for clients, if the host runs one.
    pub fn dmz_gateway_url(&self, gateway: &GatewaySpec) -> Option<String> {
        Some(self.client_url(gateway, self.dmz_gateway(gateway)?.port))
    }

    /// Address of the DMZ gateway's health and metrics endpoints.
    pub fn dmz_gateway_admin_address(&self) -> SocketAddr {
        self.socket(Self::PORT_DMZ_GATEWAY_ADMIN)
    }

    /// The address at which this host's gateway accepts the requests that other gateways forward over the mesh.
    pub fn mesh_address(&self) -> SocketAddr {
        self.socket(Self::PORT_MESH)
    }

    /// Address of the gateway's health and metrics endpoints.
    pub fn gateway_admin_address(&self) -> SocketAddr {
        self.socket(Self::PORT_GATEWAY_ADMIN)
    }

    /// Address of the telemetry collector.
    pub fn telemetry_address(&self) -> SocketAddr {
        self.socket(Self::PORT_TELEMETRY)
    }

    /// Private addresses of the collector's Prometheus and Alertmanager processes.
    pub fn engine_addresses(&self) -> [SocketAddr; 4] {
        [1, 2, 3, 4].map(|offset| self.socket(Self::PORT_TELEMETRY + offset))
    }
}

/// The addresses of the instances to which a host's gateway sends an application's requests.
pub fn serving_addresses(application: &Application, host: &Host) -> Vec<SocketAddr> {
    instance_addresses(application, application.routed_set(&host.spec.dc), host)
}

/// The addresses at which one revision's web instances or ready Pods on `host` accept requests. Empty if the
/// application is not placed on that host.
pub fn instance_addresses(
    application: &Application,
    set: InstanceSet,
    host: &Host,
) -> Vec<SocketAddr> {
    let Application { spec, status, .. } = application;
    let id = HostId::new(host.id()).ok();
    let Some((id, placement)) = id.and_then(|id| status.placement.get_key_value(&id)) else {
        return Vec::new();
    };

    if status
        .template(set.revision)
        .map_or(&spec.image, |template| &template.image)
        .is_none()
    {
        return application
            .web_numbers(id, set)
            .filter_map(|number| Some(host.spec.socket(placement.port(number)?)))
            .collect();
    }

    // The endpoints outlast a singleton's move to another host.
    if !status.has_process_on(id, set, crate::application::process::WEB) {
        return Vec::new();
    }

    let pods = status.endpoints.iter().filter(|endpoint| {
        endpoint.host.as_str() == host.name() && endpoint.revision == set.revision
    });
    pods.map(|pod| pod.address).collect()
}

/// The host that runs the telemetry collector of `dc`: its control host, or else its oldest host.
pub fn collector<'a>(hosts: impl IntoIterator<Item = &'a Host>, dc: &DcId) -> Option<&'a Host> {
    let local = hosts
        .into_iter()
        .filter(|host| host.spec.dc == *dc && !host.spec.witness);
    local.min_by_key(|host| (!host.spec.control, host.metadata.created_at, host.name()))
}

/// The host that collects the telemetry of `dc` while its [`collector`] does not: the oldest other host, preferably one
/// that has joined and is outside the DMZ. `None` in a data center with one host.
pub fn standby_collector<'a>(
    hosts: impl IntoIterator<Item = &'a Host> + Clone,
    dc: &DcId,
) -> Option<&'a Host> {
    let primary = collector(hosts.clone(), dc)?;
    let others = hosts
        .into_iter()
        .filter(|host| host.spec.dc == *dc && !host.spec.witness && host.name() != primary.name());

    others.min_by_key(|host| {
        (
            host.status.joined_at.is_none(),
            host.spec.zones.contains(DMZ),
            host.metadata.created_at,
            host.name(),
        )
    })
}

/// Whether the platform relies on the telemetry collector of `host` for answers to queries, and for decisions about
/// which notifications to send. `hosts` are all hosts of the platform.
///
/// A collector on a control host is trusted, because root on that host controls the whole platform anyway. A platform
/// without control hosts runs on one machine, so all its collectors are trusted.
pub fn is_trusted_collector<'a>(hosts: impl IntoIterator<Item = &'a Host>, host: &Host) -> bool {
    host.spec.control || !hosts.into_iter().any(|other| other.spec.control)
}

/// The base URLs of the control hosts among `hosts`, starting with the one in `dc`.
pub fn control_urls<'a>(hosts: impl IntoIterator<Item = &'a HostSpec>, dc: &DcId) -> Vec<String> {
    let mut hosts: Vec<&HostSpec> = hosts.into_iter().filter(|host| host.control).collect();
    hosts.sort_by_key(|host| host.dc != *dc);

    hosts
        .into_iter()
        .map(|host| format!("https://{}", host.control_address()))
        .collect()
}
