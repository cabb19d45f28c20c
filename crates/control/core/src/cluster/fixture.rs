//! Fixtures for unit tests: three data centers, one application and one unit.

use dujiang_api::application::Application;
use dujiang_api::application::instances::{InstancePlacement, UniqueNumbers};
use dujiang_api::protocol::AgentReport;
use dujiang_api::unit::Unit;
use dujiang_api::{Kind, Object, Resource};
use dujiang_types::{DcId, HostId, Revision};
use serde_json::{Value, json};

use crate::cache::ResourceCache;

pub(crate) fn dc(name: &str) -> DcId {
    DcId::new(name).unwrap()
}

pub(crate) fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// Builds an agent's report for tests, from the data center `a` and without units, instances or lease renewals.
pub(crate) fn report(session: &str, sequence: u64) -> AgentReport {
    let report = json!({"dc": "a", "session": session, "sequence": sequence, "units": {}, "instances": {}, "renew": {}});
    serde_json::from_value(report).unwrap()
}

fn resource<K: Kind>(name: &str, spec: Value) -> Object<K> {
    let spec: K = serde_json::from_value(spec).unwrap();
    let status = spec.initial_status(jiff::Timestamp::UNIX_EPOCH);
    Resource::new(name, spec, status).with_revision(Revision(1))
}

pub(crate) fn cache() -> ResourceCache {
    let mut cache = ResourceCache::default();
    cache.revision = Revision(10);
    for (name, network) in [
        ("a", "127.0.11.0/24"),
        ("b", "127.0.12.0/24"),
        ("c", "127.0.13.0/24"),
    ] {
        let spec =
            json!({"region": "r", "network": network, "gateway": {"port": 8080, "threads": 1}});
        cache.datacenters.insert(dc(name), resource(name, spec));
        cache.hosts.insert(
            host(name),
            resource(
                name,
                json!({"dc": name, "address": network.replace("0/24", "1")}),
            ),
        );
    }

    let all = ["a", "b", "c"];
    let spec = json!({"command": "shop", "data_centers": all, "instances": 2, "routes": []});
    let mut shop: Application = resource("shop", spec);
    for name in all {
        let placement = InstancePlacement {
            can_mount: false,
            dc: dc(name),
            has_replica: true,
            cache_port: 9004,
            ports: vec![9000, 9002, 9001, 9003],
            numbers: UniqueNumbers::default(),
        };
        shop.status.placement.insert(host(name), placement);
    }
    shop.status.first_instance = None;
    cache.applications.insert("shop".parse().unwrap(), shop);

    let spec = json!({"application": "shop", "home": "a", "replicas": all, "slots": ["0-99"],
        "durability": "synchronous", "port": 5401});
    let mut unit: Unit = resource("unit-1", spec);
    let placement =
        |name| serde_json::from_value(json!({"host": name, "port": 5401, "region": "r"})).unwrap();
    unit.status.placement = all.map(|name| (dc(name), placement(name))).into();
    cache.units.insert("unit-1".parse().unwrap(), unit);

    cache
}
