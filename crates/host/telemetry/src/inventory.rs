//! Scrape target discovery from the agent's resource cache, which remains available during control plane
//! outages.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use dujiang_api::Resource;
use dujiang_api::application::Application;
use dujiang_api::datacenter::{DataCenter, DataCenterSpec};
use dujiang_api::host::{self, Host};
use dujiang_api::unit::UnitSpec;
use dujiang_assignment::ScrapeJob;
use dujiang_pki::{Role, SpiffeId};
use dujiang_service::files;
use dujiang_types::{DcId, HostId};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// File name of the agent's cache in the host's data directory.
pub(crate) const RESOURCE_CACHE: &str = "resource-cache.json";

/// The cached resources from which the telemetry collector derives its configuration, such as data centers, hosts,
/// applications and units.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Inventory {
    pub(crate) data_centers: Vec<DataCenter>,
    pub(crate) hosts: Vec<Host>,
    pub(crate) applications: Vec<Application>,
    pub(crate) units: Vec<Resource<UnitSpec, IgnoredAny>>,
    /// The application instances to scrape in this data center, by application. Only the data center's collectors
    /// receive this list.
    #[serde(default)]
    pub(crate) scrape_jobs: BTreeMap<String, ScrapeJob>,
}

/// One process whose metrics Prometheus scrapes: its address, and the labels that its series get.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) process: String,
    pub(crate) address: SocketAddr,
    /// The value of the label `host`, for the agent, gateway and collector that every host runs. `None` for control
    /// servers and applications, which set that label themselves.
    pub(crate) host: Option<String>,
    /// The revision that the scraped application instance runs. `None` for the platform's own processes.
    pub(crate) revision: Option<u64>,
}

impl Inventory {
    /// Reads the cache. A missing file is an empty inventory.
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        Ok(files::read_json(path)?.unwrap_or_default())
    }

    /// The spec of the data center `dc` from the agent's cached resources. `None` if the cache has no such data center.
    pub(crate) fn data_center(&self, dc: &DcId) -> Option<&DataCenterSpec> {
        self.data_centers
            .iter()
            .find(|record| record.metadata.name == dc.as_str())
            .map(|record| &record.spec)
    }

    /// The name of the alphabetically first data center. That data center is responsible for processes that belong to
    /// no data center.
    pub(crate) fn first(&self) -> Option<&str> {
        self.data_centers
            .iter()
            .map(|record| record.metadata.name.as_str())
            .min()
    }

    /// The primary collector of `dc`, and then its standby if there is one.
    pub(crate) fn collectors(&self, dc: &DcId) -> Vec<&Host> {
        let primary = host::collector(&self.hosts, dc);
        let standby = host::standby_collector(&self.hosts, dc);
        primary.into_iter().chain(standby).collect()
    }

    /// The primary or standby collector that has the telemetry identity `name`. `None` for any other identity.
    pub(crate) fn collector_named(&self, name: &SpiffeId) -> Option<&Host> {
        if name.role() != Role::Telemetry {
            return None;
        }

        let dc = name.dc()?;
        let host = name.host().cloned().unwrap_or_else(|| dc.into());
        self.collectors(dc)
            .into_iter()
            .find(|collector| collector.name() == host.as_str())
    }

    /// Whether `host` is the primary collector of its data center.
    pub(crate) fn is_primary(&self, host: &Host) -> bool {
        host::collector(&self.hosts, &host.spec.dc)
            .is_some_and(|primary| primary.name() == host.name())
    }

    /// Whether the collector on `host` is [trusted](host::is_trusted_collector).
    pub(crate) fn is_trusted(&self, host: &Host) -> bool {
        host::is_trusted_collector(&self.hosts, host)
    }

    /// Whether the collector on the host named `name` is trusted. False for an unknown host, such as a removed one.
    pub(crate) fn trusts_host(&self, name: &HostId) -> bool {
        self.hosts
            .iter()
            .any(|host| host.name() == name.as_str() && self.is_trusted(host))
    }

    /// The primary and standby collectors that are trusted. Their Alertmanagers form one cluster.
    pub(crate) fn trusted_collectors(&self) -> Vec<&Host> {
        let data_centers: BTreeSet<&DcId> = self.hosts.iter().map(|host| &host.spec.dc).collect();
        data_centers
            .into_iter()
            .flat_map(|dc| self.collectors(dc))
            .filter(|host| self.is_trusted(host))
            .collect()
    }

    /// Whether the collector with the telemetry identity `name` is a member of the Alertmanager cluster.
    pub(crate) fn is_cluster_member(&self, name: &SpiffeId) -> bool {
        self.collector_named(name)
            .is_some_and(|host| self.is_trusted(host))
    }

    /// The data centers other than `dc` that have a known host.
    pub(crate) fn other_data_centers(&self, dc: &DcId) -> BTreeSet<&DcId> {
        let all = self.hosts.iter().map(|host| &host.spec.dc);
        all.filter(|other| *other != dc).collect()
    }

    /// The hosts that run the standby telemetry collector of each data center other than `dc`.
    pub(crate) fn other_standbys(&self, dc: &DcId) -> Vec<&Host> {
        self.other_data_centers(dc)
            .into_iter()
            .filter_map(|other| host::standby_collector(&self.hosts, other))
            .collect()
    }

    /// The address of each etcd member, including the witness; none with the embedded store.
    pub(crate) fn store_members(&self) -> BTreeMap<DcId, IpAddr> {
        self.hosts
            .iter()
            .filter(|host| host.spec.is_store_member())
            .map(|host| (host.spec.dc.clone(), host.spec.address))
            .collect()
    }

    /// The addresses of the other data centers' primary collectors.
    pub(crate) fn others(&self, dc: &DcId) -> BTreeMap<&str, SocketAddr> {
        let collectors = self
            .other_data_centers(dc)
            .into_iter()
            .filter_map(|dc| host::collector(&self.hosts, dc));

        collectors
            .map(|host| (host.spec.dc.as_str(), host.spec.telemetry_address()))
            .collect()
    }

    /// Scrape targets on all hosts of a data center.
    ///
    /// A standalone control server belongs to no data center. Every data center scrapes such a server, so that the loss of one
    /// data center does not look like the loss of the leader.
    pub(crate) fn targets(&self, dc: &DcId, control: &[SocketAddr]) -> Vec<Target> {
        let target = |process: &str, address| Target {
            process: process.to_owned(),
            address,
            host: None,
            revision: None,
        };

        let mut targets = Vec::new();
        for host in self.hosts.iter().filter(|host| host.spec.dc == *dc) {
            let processes = [
                ("agent", host.spec.agent_address()),
                ("gateway", host.spec.gateway_admin_address()),
                ("telemetry", host.spec.telemetry_address()),
            ];
            targets.extend(processes.map(|(process, address)| Target {
                host: Some(host.name().to_owned()),
                ..target(process, address)
            }));
        }

        let owner = |address: &SocketAddr| {
            self.hosts
                .iter()
                .find(|host| host.spec.control_address() == *address)
        };
        let local = control
            .iter()
            .filter(|address| owner(address).is_none_or(|host| host.spec.dc == *dc));
        targets.extend(local.map(|address| target("control", *address)));

        if self.data_center(dc).is_some() {
            for (application, job) in &self.scrape_jobs {
                targets.extend(job.targets.iter().map(|instance| Target {
                    revision: Some(instance.revision),
                    ..target(application, instance.address)
                }));
            }
        }

        targets
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// Two data centers, each with two instances of an application that has one unit.
    pub(crate) fn inventory() -> Inventory {
        let dc = |name: &str, network: &str| {
            json!({"apiVersion": "dujiang/v1", "kind": "DataCenter", "metadata": {"name": name},
                 "status": {}, "spec":
                {"region": "r", "network": network, "gateway": {"port": 8080, "threads": 1}}})
        };
        let shop = json!({"apiVersion": "dujiang/v1", "kind": "Application", "metadata": {"name": "shop"},
                 "status": {}, "spec":
            {"command": "shop", "data_centers": ["a", "b"], "instances": 2,  "routes": []}});
        let unit = json!({"apiVersion": "dujiang/v1", "kind": "Unit", "metadata": {"name": "u"},
                 "status": {}, "spec": {"application": "shop", "home": "a",
            "replicas": ["a", "b"], "slots": [], "durability": "synchronous", "port": 5401}});

        let host = |dc: &str, address: &str| {
            json!({"apiVersion": "dujiang/v1", "kind": "Host", "metadata": {"name": dc},
                "status": {"phase": "active"}, "spec": {"dc": dc, "address": address}})
        };
        let targets = ["127.0.12.1:8100", "127.0.12.1:8101"]
            .map(|address| json!({"address": address, "revision": 0}));
        let resources = json!({"scrape_jobs": {"shop": {"uid": "1", "targets": targets}},
            "hosts": [host("a", "127.0.11.1"), host("b", "127.0.12.1")], "data_centers": [dc("a", "127.0.11.0/24"), dc("b", "127.0.12.0/24")],
            "applications": [shop], "units": [unit]});
        serde_json::from_value(resources).unwrap()
    }

    pub(crate) fn dc(name: &str) -> DcId {
        DcId::new(name).unwrap()
    }

    /// Like [`inventory`], with the control host `a`, and a second host `a2` in the same data center.
    pub(crate) fn inventory_with_control_host() -> Inventory {
        let mut inventory = inventory();
        let mut standby = inventory.hosts[0].clone();
        standby.metadata.name = "a2".to_owned();
        standby.spec.address = "127.0.11.2".parse().unwrap();

        inventory.hosts[0].spec.control = true;
        inventory.hosts.push(standby);
        inventory
    }

    #[test]
    fn trusts_only_collectors_on_control_hosts() {
        let trusted = |inventory: Inventory| -> Vec<String> {
            let hosts = inventory.trusted_collectors().into_iter();
            hosts.map(|host| host.name().to_owned()).collect()
        };

        assert_eq!(trusted(inventory_with_control_host()), ["a"]);
        // Without a control host, the platform runs on one machine.
        assert_eq!(trusted(inventory()), ["a", "b"]);
    }

    #[test]
    fn every_data_center_scrapes_standalone_control_server() {
        let standalone = ["127.0.1.1:7000".parse().unwrap()];
        let of = |name, control: &[SocketAddr]| {
            let targets = inventory().targets(&dc(name), control);
            let control = targets.iter().filter(|target| target.process == "control");
            control
                .map(|target| target.address.to_string())
                .collect::<Vec<_>>()
        };
        assert_eq!(of("a", &standalone), ["127.0.1.1:7000"]);
        assert_eq!(of("b", &standalone), ["127.0.1.1:7000"]);

        let each = [
            "127.0.11.1:7000".parse().unwrap(),
            "127.0.12.1:7000".parse().unwrap(),
        ];
        assert_eq!(of("a", &each), ["127.0.11.1:7000"]);
        assert_eq!(of("b", &each), ["127.0.12.1:7000"]);
    }

    #[test]
    fn lists_all_targets() {
        let targets = inventory().targets(&dc("b"), &[]);
        let targets: Vec<_> = targets
            .iter()
            .map(|target| format!("{} {}", target.process, target.address))
            .collect();
        let expected = [
            "agent 127.0.12.1:7100",
            "gateway 127.0.12.1:7201",
            "telemetry 127.0.12.1:7300",
            "shop 127.0.12.1:8100",
            "shop 127.0.12.1:8101",
        ];

        assert_eq!(targets, expected);
        assert_eq!(inventory().targets(&dc("c"), &[]), []);
    }
}
