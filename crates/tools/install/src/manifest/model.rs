//! The validated manifest, and the addresses and etcd members that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use dujiang_api::config::{AccessSpec, OidcConfig};
use dujiang_api::host::{HostCapacity, HostSpec};
use dujiang_api::instances::InstancePlacement;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec, Network};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{AppId, DcId, Document, HostId, PlatformId, UnitId};
use dujiang_evidence::SignatureAlgorithm;
use dujiang_pki::{IssuancePolicy, ServerCertificate};
use serde::Deserialize;
use serde_json::Value;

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

/// A valid platform manifest.
#[derive(Debug, Clone)]
pub struct Manifest {
    /// The platform's name.
    pub platform: PlatformId,
    /// Topology of the control plane.
    pub control: ControlPlane,
    /// The console's listen address with a single control server.
    pub console: Option<SocketAddr>,
    /// PEM file with the console's certificate. Without it, the console serves plain HTTP on loopback only.
    pub console_tls: Option<PathBuf>,
    /// The algorithm that signs evidence.
    pub evidence: SignatureAlgorithm,
    /// Single sign-on for the console.
    pub oidc: Option<OidcConfig>,
    /// Approval settings and custom authorization policies.
    pub access: AccessSpec,
    /// Lifetime of the platform's certificates.
    pub identities: IssuancePolicy,
    /// Data centers by name.
    pub data_centers: BTreeMap<DcId, DataCenterSpec>,
    /// The servers of an installation; empty for a platform that `up` simulates. See [`Self::hosts`].
    pub declared_hosts: BTreeMap<HostId, HostSpec>,
    /// Applications by name.
    pub applications: BTreeMap<AppId, ApplicationSpec>,
    /// Units by name.
    pub units: BTreeMap<UnitId, UnitSpec>,
    /// The admitted resources of other kinds.
    pub resources: Vec<Document>,
    /// All resources as API documents, in dependency order.
    pub documents: Vec<Value>,
    /// Command prefixes for starting agents. A launcher must `exec` the agent, as `ip netns exec` does.
    pub launchers: BTreeMap<DcId, Vec<String>>,
    /// The optional witness.
    pub witness: Option<Witness>,
    /// The etcd members of a replicated control plane. After `store recover` there is only one.
    pub member_names: BTreeSet<DcId>,
    /// The YAML source.
    pub source: String,
}

/// An etcd member at a third location, which preserves the quorum when one of two regions is lost.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Witness {
    /// A name that no data center has.
    pub name: DcId,
    /// The network, on whose first address etcd listens.
    pub network: Network,
    #[serde(default)]
    pub(super) launcher: Vec<String>,
}

/// Topology of the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlPlane {
    /// One control server on this address, with a redb store.
    Single(SocketAddr),
    /// A control server and an etcd member in each data center of [`Manifest::member_names`].
    Replicated,
}

/// The one host that `up` simulates for a data center, at the first address of its network.
pub(crate) fn simulated_host(dc: &DcId, network: Network, control: bool) -> HostSpec {
    HostSpec {
        dc: dc.clone(),
        address: network.host(1),
        control,
        witness: false,
        roles: [].into(),
        zones: [].into(),
        capacity: HostCapacity::default(),
    }
}

impl Manifest {
    /// The declared hosts, or else one per data center that is named after it.
    pub fn hosts(&self) -> BTreeMap<HostId, HostSpec> {
        if !self.declared_hosts.is_empty() {
            return self.declared_hosts.clone();
        }

        let members = self.all_member_names();
        let is_member = |dc| self.control == ControlPlane::Replicated && members.contains(dc);
        self.data_centers
            .iter()
            .map(|(dc, spec)| (dc.into(), simulated_host(dc, spec.network, is_member(dc))))
            .collect()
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

    /// URLs of the control servers, starting with the one in `preferred`.
    pub fn control_urls(&self, preferred: Option<&DcId>) -> Vec<String> {
        if let ControlPlane::Single(address) = self.control {
            return vec![format!("https://{address}")];
        }

        let mut dcs: Vec<_> = self.control_hosts().collect();
        dcs.sort_by_key(|host| Some(&host.dc) != preferred);
        dcs.into_iter()
            .map(|host| format!("https://{}", host.control_address()))
            .collect()
    }

    /// URLs of the console. With TLS, they use the certificate's host names other than wildcards.
    pub fn console_urls(&self) -> Vec<String> {
        let tls = self.console_tls.is_some();
        let addresses: Vec<SocketAddr> = match self.control {
            ControlPlane::Single(_) => self.console.into_iter().collect(),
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
            .console_tls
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

    /// The etcd members and their addresses; empty with a single control server.
    pub fn members(&self) -> BTreeMap<DcId, IpAddr> {
        let witness = self
            .witness
            .iter()
            .map(|witness| simulated_host(&witness.name, witness.network, true));
        let witness = witness.filter(|witness| {
            self.control == ControlPlane::Replicated && self.member_names.contains(&witness.dc)
        });

        self.control_hosts()
            .chain(witness)
            .map(|host| (host.dc, host.address))
            .collect()
    }

    /// The members of a complete etcd cluster: every data center, or the witness and each region's first one.
    pub fn all_member_names(&self) -> BTreeSet<DcId> {
        let Some(witness) = &self.witness else {
            return self.data_centers.keys().cloned().collect();
        };

        let mut regions = BTreeMap::new();
        for (dc, spec) in &self.data_centers {
            regions.entry(&spec.region).or_insert(dc);
        }

        regions
            .into_values()
            .chain([&witness.name])
            .cloned()
            .collect()
    }

    /// The hosts that run a control server now.
    fn control_hosts(&self) -> impl Iterator<Item = HostSpec> {
        self.hosts()
            .into_values()
            .filter(|host| host.control && self.member_names.contains(&host.dc))
    }

    /// The listen addresses and their purposes, except those that a launcher binds in another namespace.
    pub(crate) fn listeners(&self) -> Vec<(SocketAddr, String)> {
        let mut listeners = Vec::new();
        if let ControlPlane::Single(address) = self.control {
            listeners.push((address, "the control plane".to_owned()));
            listeners.extend(
                self.console
                    .map(|address| (address, "the console".to_owned())),
            );
        }

        let mut add = |dc: &DcId, purpose: &str, addresses: &[SocketAddr]| {
            if !self.launchers.contains_key(dc) {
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
                    HostSpec::console_address(host, self.console_tls.is_some()).as_slice(),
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
    let pem = std::fs::read_to_string(file);
    pem.and_then(|pem| ServerCertificate::from_pem(&pem).map_err(io::Error::other))
        .map_err(|cause| CertificateError::Unusable {
            file: file.to_owned(),
            cause,
        })
}
