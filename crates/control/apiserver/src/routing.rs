//! Derives the routing table from the cached resources.

use dujiang_api::dns::{DnsEndpoint, DnsTable};
use dujiang_api::platform::Application;
use dujiang_api::{DcId, UnitId};
use dujiang_routing::table::ApplicationRoute;
use dujiang_routing::{Mode, RoutingTable, UnitRoute};

use crate::cache::ResourceCache;

/// Builds the table, with the cache's revision as its version.
pub(crate) fn routing_table(cache: &ResourceCache) -> RoutingTable {
    let units = cache.units.iter().map(|(name, unit)| UnitRoute {
        unit: UnitId::clone(name),
        application: unit.spec.application.clone(),
        epoch: unit.status.epoch,
        home: unit.status.home.clone(),
        mode: if unit.status.phase.holds() { Mode::Hold } else { Mode::Forward },
        slots: unit.spec.slots.clone(),
    });
    let mesh = cache.datacenters.iter().map(|(dc, record)| (dc.clone(), record.spec.mesh_address()));
    let applications = cache.applications.iter().map(|(name, application)| {
        let instances = application.spec.data_centers.iter();
        let instances = instances.filter_map(|dc| Some((dc.clone(), instances_in(cache, application, dc)?)));
        let route =
            ApplicationRoute { routes: application.spec.routes.clone(), instances: instances.collect() };
        (name.clone(), route)
    });
    RoutingTable {
        version: cache.revision,
        units: units.collect(),
        mesh: mesh.collect(),
        applications: applications.collect(),
        dns: dns_table(cache),
    }
}

/// Builds the DNS table. Validation allows only one application to have DNS names.
fn dns_table(cache: &ResourceCache) -> Option<DnsTable> {
    let application = cache.applications.values().find(|application| application.spec.dns.is_some())?;
    let spec = application.spec.dns.clone()?;
    let data_centers = cache.datacenters.iter().map(|(dc, record)| {
        let endpoint = DnsEndpoint {
            region: record.spec.region.clone(),
            address: record.spec.gateway_address().ip(),
            health: record.spec.gateway_admin_address(),
            drained: record.status.drained.is_some(),
        };
        (dc.clone(), endpoint)
    });
    Some(DnsTable { spec, data_centers: data_centers.collect(), serial: application.metadata.revision })
}

fn instances_in(
    cache: &ResourceCache,
    application: &Application,
    dc: &DcId,
) -> Option<Vec<std::net::SocketAddr>> {
    let spec = &cache.datacenters.get(dc)?.spec;
    Some((0..application.spec.instances).map(|n| spec.instance_address(&application.spec, n)).collect())
}

/// The table to publish after a change, if a new one is needed.
///
/// The version rises only when the content changes, or when a held unit is newer than the table: a move waits
/// for every gateway to reach the unit's revision.
pub(crate) fn next_table(current: &RoutingTable, cache: &ResourceCache) -> Option<RoutingTable> {
    let next = routing_table(cache);
    let same = RoutingTable { version: current.version, ..next.clone() } == *current;
    let held_newer = cache
        .units
        .values()
        .any(|unit| unit.status.phase.holds() && unit.metadata.revision > current.version);
    (!same || held_newer).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use dujiang_api::unit::Phase;
    use dujiang_api::{Epoch, Revision};

    #[test]
    fn forwards_only_while_serving() {
        let mut cache = fixture::cache();
        let id = UnitId::new("unit-1").unwrap();
        for (phase, mode) in [
            (Phase::Initializing, Mode::Hold),
            (Phase::Serving, Mode::Forward),
            (Phase::Holding { to: fixture::dc("b") }, Mode::Hold),
            (Phase::Electing, Mode::Hold),
        ] {
            cache.units.get_mut(&id).unwrap().status.phase = phase;
            assert_eq!(routing_table(&cache).units[0].mode, mode);
        }
    }

    #[test]
    fn routes_to_current_home() {
        let mut cache = fixture::cache();
        let unit = cache.units.get_mut(&UnitId::new("unit-1").unwrap()).unwrap();
        unit.status.home = fixture::dc("b");
        unit.status.epoch = Epoch(7);
        let table = routing_table(&cache);
        assert_eq!((table.units[0].home.as_str(), table.units[0].epoch), ("b", Epoch(7)));
    }

    #[test]
    fn derives_addresses_from_networks() {
        let table = routing_table(&fixture::cache());
        assert_eq!(table.mesh[&fixture::dc("b")], "127.0.12.1:7200".parse().unwrap());
        let application = table.applications.values().next().unwrap();
        let expected: Vec<std::net::SocketAddr> =
            vec!["127.0.11.10:9000".parse().unwrap(), "127.0.11.10:9001".parse().unwrap()];
        assert_eq!(application.instances[&fixture::dc("a")], expected);
    }

    #[test]
    fn version_rises_only_on_change() {
        let mut cache = fixture::cache();
        let table = routing_table(&cache);
        cache.revision = Revision(table.version.0 + 5);
        cache.units.values_mut().for_each(|unit| unit.status.reason = "another".to_owned());
        assert_eq!(next_table(&table, &cache), None);
        cache.units.values_mut().for_each(|unit| unit.status.phase = Phase::Serving);
        assert_eq!(next_table(&table, &cache).unwrap().version, cache.revision);
    }

    #[test]
    fn version_covers_held_units() {
        let mut cache = fixture::cache();
        let table = routing_table(&cache);
        cache.revision = Revision(table.version.0 + 1);
        cache.units.values_mut().for_each(|unit| unit.metadata.revision = cache.revision);
        assert_eq!(next_table(&table, &cache).unwrap().version, cache.revision);
    }
}
