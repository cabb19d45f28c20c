//! The validated manifest, and the addresses and etcd members that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use dujiang_api::Document;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::instances::InstancePlacement;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::{HostCapacity, HostSpec};
use dujiang_api::net::cidr::Network;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_pki::ServerCertificate;
use dujiang_types::{AppId, DcId, HostId, PlatformId, RegionId, UnitId};

/// The smallest etcd cluster that tolerates the loss of a member.
pub const MEMBERS_MIN: usize = 3;

/// Why a file cannot serve as a TLS certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("{file}: {cause}; expected a PEM file with the certificate, its chain and its key")]
    Unusable { file: PathBuf, cause: io::Error },
    #[error("the certificate expired on {expiry}; replace {file}")]
    Expired {
        expiry: jiff::Timestamp,
        file: PathBuf,
    },
}

/// A valid platform manifest: all its resources, and typed views of the resources that are needed to start a platform.
#[derive(Debug, Clone)]
pub struct Manifest {
    /// All resources with their defaults, in the order of the file.
    pub resources: Vec<Document>,
    /// The platform's name, taken from the name of the `Settings` resource.
    pub platform: PlatformId,
    /// The spec of the manifest's `Settings` resource, which configures the platform as a whole.
    pub settings: SettingsSpec,
    /// Topology of the control plane. It follows from the settings, unless `up --ha` overrides it.
    pub control: ControlPlane,
    /// The specs of the data centers that the manifest declares, by name.
    pub data_centers: BTreeMap<DcId, DataCenterSpec>,
    /// The hosts that the manifest lists explicitly, by name. [`Self::hosts`] also includes the hosts that `dujiang up`
    /// simulates.
    pub declared_hosts: BTreeMap<HostId, HostSpec>,
    /// The specs of the applications that the manifest declares, by id.
    pub applications: BTreeMap<AppId, ApplicationSpec>,
    /// The specs of the units that the manifest declares, by id.
    pub units: BTreeMap<UnitId, UnitSpec>,
    /// The YAML text from which the manifest was parsed. A local platform saves it, so that a later `dujiang up` needs
    /// no file.
    pub source: String,
}

/// Whether a platform's control plane is one server with an embedded store, or is replicated with etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlPlane {
    /// The control plane is one server that listens on this address, and keeps its records in the embedded redb store.
    Single(SocketAddr),
    /// The control plane is replicated: each control host runs a control server and an etcd member.
    Replicated,
}

/// The one host that `up` simulates for a data center, at the first address of its network.
fn simulated_host(dc: &DcId, network: Network, control: bool) -> HostSpec {
    HostSpec {
        dc: dc.clone(),
        ipv6_address: None,
        address: network.host(1),
        control,
        witness: false,
        roles: [].into(),
        zones: [].into(),
        capacity: HostCapacity::default(),
    }
}

impl Manifest {
    /// Whether the manifest lists no host other than a witness, so that `dujiang up` can run the platform on one
    /// machine.
    pub fn is_local(&self) -> bool {
        self.declared_hosts.values().all(|host| host.witness)
    }

    /// All hosts of the platform: the declared hosts and, for a local platform, one simulated host per data center,
    /// named after the data center. A local platform without etcd omits its witness.
    pub fn hosts(&self) -> BTreeMap<HostId, HostSpec> {
        let mut hosts = self.declared_hosts.clone();
        if !self.is_local() {
            return hosts;
        }

        // A witness has nothing to run without etcd.
        let is_replicated = self.control == ControlPlane::Replicated;
        if !is_replicated {
            hosts.clear();
        }

        // With a witness, each region has one member, so that either can be lost.
        let has_witness = !hosts.is_empty();
        let mut regions = BTreeSet::new();
        for (dc, spec) in &self.data_centers {
            let is_first_of_region = regions.insert(&spec.region);
            let control = is_replicated && (is_first_of_region || !has_witness);
            hosts.insert(dc.into(), simulated_host(dc, spec.network, control));
        }

        hosts
    }

    /// The base URL of each host's gateway.
    pub fn gateway_urls(&self) -> BTreeMap<HostId, String> {
        let url = |(name, host): (_, HostSpec)| {
            Some((
                name,
                host.gateway_url(&self.data_centers.get(&host.dc)?.gateway),
            ))
        };
        self.hosts().into_iter().filter_map(url).collect()
    }

    /// The base URL of each DMZ gateway, by host.
    pub fn dmz_gateway_urls(&self) -> BTreeMap<HostId, String> {
        let url = |(name, host): (_, HostSpec)| {
            let gateway = &self.data_centers.get(&host.dc)?.gateway;
            Some((name, host.dmz_gateway_url(gateway)?))
        };
        self.hosts().into_iter().filter_map(url).collect()
    }

    /// The HTTPS base URLs of the platform's control servers, at which clients reach the API.
    pub fn control_urls(&self) -> Vec<String> {
        if let ControlPlane::Single(address) = self.control {
            return vec![format!("https://{address}")];
        }

        self.control_hosts()
            .map(|host| format!("https://{}", host.control_address()))
            .collect()
    }

    /// The URLs at which users open the web console; empty if the platform serves no console. With TLS, they use the
    /// certificate's host names other than wildcards, if it has any.
    pub fn console_urls(&self) -> Vec<String> {
        let tls = self.settings.console.tls.is_some();
        let addresses: Vec<SocketAddr> = match self.control {
            ControlPlane::Single(api) => self
                .settings
                .console
                .address(api, false)
                .into_iter()
                .collect(),
            ControlPlane::Replicated => self
                .control_hosts()
                .filter_map(|host| HostSpec::console_address(host.address, tls))
                .collect(),
        };
        let Some(port) = addresses.first().map(SocketAddr::port) else {
            return Vec::new();
        };

        let port = if port == 443 {
            String::new()
        } else {
            format!(":{port}")
        };
        let certificate = self
            .settings
            .console
            .tls
            .as_ref()
            .and_then(|file| read_certificate(file).ok());

        let hosts = certificate
            .iter()
            .flat_map(ServerCertificate::hosts)
            .filter(|host| !host.starts_with('*'));
        let urls: Vec<String> = hosts.map(|host| format!("https://{host}{port}")).collect();
        if !urls.is_empty() {
            return urls;
        }

        let scheme = if tls { "https" } else { "http" };
        addresses
            .iter()
            .map(|address| format!("{scheme}://{address}"))
            .collect()
    }

    /// The IP address of each etcd member, by its data center or a witness's location. Empty with a single control
    /// server, which uses the embedded store.
    pub fn members(&self) -> BTreeMap<DcId, IpAddr> {
        self.hosts()
            .into_values()
            .filter(HostSpec::is_store_member)
            .map(|host| (host.dc, host.address))
            .collect()
    }

    /// One of two regions whose loss would leave the etcd members without a majority.
    pub fn indispensable_region(&self) -> Option<&RegionId> {
        let members = self.members();
        let regions: BTreeSet<&RegionId> =
            self.data_centers.values().map(|dc| &dc.region).collect();
        let ends_quorum = |region: &&RegionId| {
            let is_lost = |dc: &&DcId| {
                self.data_centers
                    .get(*dc)
                    .is_some_and(|spec| spec.region == **region)
            };
            2 * members.keys().filter(is_lost).count() >= members.len()
        };

        let has_two_regions = regions.len() == 2;
        regions
            .into_iter()
            .find(ends_quorum)
            .filter(|_| has_two_regions)
    }

    fn control_hosts(&self) -> impl Iterator<Item = HostSpec> {
        self.hosts().into_values().filter(|host| host.control)
    }

    /// The addresses on which the processes of a local platform will listen, each with its purpose, for detecting port
    /// conflicts before the start. Leaves out the data centers that have a launcher, a command that runs their agent in
    /// another network namespace.
    pub(crate) fn listeners(&self) -> Vec<(SocketAddr, String)> {
        let mut listeners = Vec::new();
        if let ControlPlane::Single(address) = self.control {
            listeners.push((address, "the control plane".to_owned()));
            listeners.extend(
                self.settings
                    .console
                    .address(address, false)
                    .map(|address| (address, "the console".to_owned())),
            );
        }

        let mut add = |dc: &DcId, purpose: &str, addresses: &[SocketAddr]| {
            if !self.settings.launchers.contains_key(dc) {
                listeners.extend(
                    addresses
                        .iter()
                        .map(|&address| (address, format!("the {purpose} of {dc}"))),
                );
            }
        };

        for (dc, host) in self.members() {
            let ports = [HostSpec::PORT_ETCD, HostSpec::PORT_ETCD_PEER];
            add(
                &dc,
                "etcd member",
                &ports.map(|port| SocketAddr::new(host, port)),
            );

            if self.data_centers.contains_key(&dc) {
                add(
                    &dc,
                    "control server",
                    &[SocketAddr::new(host, HostSpec::PORT_CONTROL)],
                );
                add(
                    &dc,
                    "console",
                    HostSpec::console_address(host, self.settings.console.tls.is_some()).as_slice(),
                );
            }
        }

        for spec in self.hosts().values() {
            let dc = &spec.dc;
            let clients = self
                .data_centers
                .get(dc)
                .map(|dc| spec.socket(dc.gateway.port));
            add(dc, "agent", &[spec.agent_address()]);
            if spec.witness {
                continue;
            }

            add(dc, "gateway", clients.as_slice());
            add(
                dc,
                "gateway",
                &[spec.mesh_address(), spec.gateway_admin_address()],
            );
            let gateway = self.data_centers.get(dc).map(|dc| &dc.gateway);
            if let Some(dmz) = gateway.and_then(|gateway| spec.dmz_gateway(gateway)) {
                add(
                    dc,
                    "DMZ gateway",
                    &[spec.socket(dmz.port), spec.dmz_gateway_admin_address()],
                );
            }
            add(dc, "telemetry collector", &[spec.telemetry_address()]);
            add(dc, "Prometheus or Alertmanager", &spec.engine_addresses());

            for (name, unit) in self
                .units
                .iter()
                .filter(|(_, unit)| unit.replicas.contains(dc))
            {
                add(
                    dc,
                    &format!("{name} database"),
                    unit.port.map(|port| spec.socket(port)).as_slice(),
                );
            }

            // A new host allocates the ports of instances in order.
            let local = self
                .applications
                .values()
                .filter(|application| application.data_centers.contains(dc));
            let count: usize = local
                .map(|application| {
                    usize::from(application.instances) * InstancePlacement::PORTS_PER_INSTANCE + 1
                })
                .sum();
            for port in HostSpec::PORTS_INSTANCES.take(count) {
                add(dc, "application instances", &[spec.socket(port)]);
            }
        }

        listeners
    }
}

pub(super) fn read_certificate(file: &Path) -> Result<ServerCertificate, CertificateError> {
    let pem = dujiang_service::files::read_credential(file);
    pem.and_then(|pem| ServerCertificate::from_pem(&pem).map_err(io::Error::other))
        .map_err(|cause| CertificateError::Unusable {
            file: file.to_owned(),
            cause,
        })
}
