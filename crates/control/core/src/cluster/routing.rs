//! Derives the routing table from the cached resources.

use std::collections::BTreeSet;
use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::application::route::ANY_HOST;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::bindings::{DatabaseRoute, StandbyRoute};
use dujiang_api::datacenter::{DEV_TEST, DataCenterSpec};
use dujiang_api::host::{Host, HostSpec, instance_addresses, serving_addresses};
use dujiang_api::net::dns::{DnsEndpoint, DnsTable};
use dujiang_api::settings::SettingsSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::traffic::backend::EXTERNAL_SYSTEMS;
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_api::traffic::publication::{ApiSpec, SubscriptionSpec};
use dujiang_api::traffic::tls_certificate::TlsCertificateSpec;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_pki::covers_hostname;
use dujiang_routing::table::{
    ApplicationRoute, CanaryRoute, CertificateRoute, Grant, PublishedRoute,
};
use dujiang_routing::{Mode, RoutingTable, UnitRoute};
use dujiang_types::{AppId, HostId, UnitId};

use crate::cache::ResourceCache;

/// The kinds from which the routing table is derived. If a resource of these kinds is unreadable, the table is marked
/// as incomplete.
const ROUTED_KINDS: &[&str] = &[
    ApiSpec::PLURAL,
    ApplicationSpec::PLURAL,
    DataCenterSpec::PLURAL,
    DurableCacheSpec::PLURAL,
    "environments",
    EXTERNAL_SYSTEMS,
    HostSpec::PLURAL,
    SettingsSpec::PLURAL,
    SubscriptionSpec::PLURAL,
    TrafficPolicySpec::PLURAL,
    UnitSpec::PLURAL,
];

/// Builds the routing table, with the cache's revision as its version. [`Outdated::between`] must detect a change of
/// every input that this function reads.
pub(crate) fn routing_table(cache: &ResourceCache) -> RoutingTable {
    let units = cache
        .units
        .keys()
        .filter_map(|name| unit_route(cache, name));
    let applications = cache
        .applications
        .iter()
        .map(|(name, application)| (name.clone(), application_route(cache, application)));
    RoutingTable {
        version: cache.revision,
        units: units.collect(),
        mesh: cache
            .hosts
            .iter()
            .filter(|(_, host)| !host.spec.witness)
            .map(|(name, host)| (name.clone(), host.spec.mesh_address()))
            .collect(),
        data_centers: cache
            .hosts
            .iter()
            .filter(|(_, host)| !host.spec.witness)
            .map(|(name, host)| (name.clone(), host.spec.dc.clone()))
            .collect(),
        applications: applications.collect(),
        revoked: cache.revoked_hosts.clone(),
        backends: cache.backends.values().cloned().collect(),
        dns: dns_table(cache),
        restarting: cache.restarting_host(),
        drained: drained_hosts(cache),
        proxies: cache.settings().proxies.clone(),
        is_incomplete: cache.unreadable_of(ROUTED_KINDS).next().is_some(),
    }
}

/// The hosts whose gateways should get no new clients: because the host or its data center is drained, or because an
/// upgrade is about to restart the gateways.
fn drained_hosts(cache: &ResourceCache) -> BTreeSet<HostId> {
    let mut drained: BTreeSet<HostId> = cache.restarting_host().into_iter().collect();
    for (name, host) in &cache.hosts {
        let dc = cache.datacenters.get(&host.spec.dc);
        if !host.status.phase.accepts_clients() || dc.is_some_and(|dc| dc.status.drained.is_some())
        {
            drained.insert(name.clone());
        }
    }

    drained
}

/// Builds a unit's entry in the routing table. Returns `None` if the unit does not exist or has no slots.
fn unit_route(cache: &ResourceCache, name: &UnitId) -> Option<UnitRoute> {
    let unit = cache
        .units
        .get(name)
        .filter(|unit| !unit.spec.slots.is_empty())?;
    let status = &unit.status;

    Some(UnitRoute {
        unit: name.clone(),
        application: unit.spec.application.clone(),
        epoch: status.epoch,
        // A unit whose home has no host yet is not serving, so the substitute is never used.
        home: status
            .host_in(&status.home)
            .cloned()
            .unwrap_or_else(|| HostId::from(&status.home)),
        mode: if status.closed.is_some() {
            Mode::Closed
        } else if status.holds() {
            Mode::Hold
        } else {
            Mode::Forward
        },
        slots: unit.spec.slots.clone(),
        database: database_route(cache, unit),
    })
}

/// Returns the primary to which an application's sidecars connect, or `None` if the application has no sidecars or the
/// database is not open. The route stays while gateways drain, because the requests in flight still need the primary.
fn database_route(cache: &ResourceCache, unit: &Unit) -> Option<DatabaseRoute> {
    let status = &unit.status;
    let workload = cache
        .applications
        .get(&unit.spec.application)?
        .spec
        .workload();
    let placement = status.placement.get(&status.home)?;
    let address = cache
        .hosts
        .get(&placement.host)?
        .spec
        .socket(placement.port);
    let is_open = matches!(status.phase, Phase::Serving | Phase::Holding { .. })
        && !status.is_fenced()
        && status.closed.is_none();

    (workload.has_bindings() && is_open).then(|| DatabaseRoute {
        dc: status.home.clone(),
        address,
        slots: unit.spec.slots.clone(),
        standbys: standby_routes(cache, unit),
    })
}

/// Returns the standbys that the unit's application may read. Standbys in another region come first, because they are the
/// last to confirm a commit or to be promoted.
fn standby_routes(cache: &ResourceCache, unit: &Unit) -> Vec<StandbyRoute> {
    let application = cache.applications.get(&unit.spec.application);
    let Some(options) =
        application.and_then(|application| application.spec.database_options.standby)
    else {
        return Vec::new();
    };

    let status = &unit.status;
    let standbys = status
        .placement
        .iter()
        .filter(|(dc, _)| **dc != status.home && !status.is_stand_in(dc));
    let mut routes: Vec<StandbyRoute> = standbys
        .filter_map(|(dc, placement)| {
            Some(StandbyRoute {
                dc: dc.clone(),
                address: cache
                    .hosts
                    .get(&placement.host)?
                    .spec
                    .socket(placement.port),
                max_lag_s: options.max_lag_s,
            })
        })
        .collect();
    routes.sort_by_key(|route| status.is_in_home_region(&route.dc));
    routes
}

fn application_route(cache: &ResourceCache, application: &Application) -> ApplicationRoute {
    let name = application.id();
    let spec = &application.spec;
    let hosts = application
        .status
        .placement
        .keys()
        .filter(|host| application.runs_on(host))
        .filter_map(|host| cache.hosts.get_key_value(host));
    let apis = cache
        .referring::<ApiSpec>(&application.key())
        .filter(|api| api.spec.application.as_str() == name);

    let canary_instances = hosts.clone().filter_map(|(name, host)| {
        Some((
            name.clone(),
            instance_addresses(
                application,
                application.status.canary_in(&host.spec.dc)?,
                host,
            ),
        ))
    });

    let canary = application.status.canary.as_ref();
    let mut route = ApplicationRoute {
        uid: application.metadata.uid.clone(),
        routes: spec.routes.clone(),
        canary: canary.map(|canary| CanaryRoute {
            traffic: canary.traffic.clone(),
            instances: canary_instances.collect(),
        }),
        instances: hosts
            .map(|(name, host)| (name.clone(), serving_addresses(application, host)))
            .collect(),
        hostnames: spec
            .hostnames
            .iter()
            .filter(|name| *name != ANY_HOST)
            .cloned()
            .collect(),
        api_hostnames: apis.filter_map(|api| api.spec.hostname.clone()).collect(),
        is_private: !spec.shares_default_host(),
        connector: spec.workload().connector(),
        is_singleton: spec.is_singleton() && application.is_active(),
        // The one instance of a singleton uses one cache, wherever the primary is.
        has_local_cache: spec.cache.is_some_and(|cache| !cache.is_durable())
            && !spec.is_singleton(),
        is_in_dmz: cache.is_in_dmz(application.scope()),
        metrics: spec.metrics.clone(),
        grants: grants(cache, application),
        policies: cache
            .referring::<TrafficPolicySpec>(&application.key())
            .filter(|policy| policy.metadata.deleted_at.is_none())
            .map(|policy| {
                (
                    policy.name().to_owned(),
                    policy.spec.resolved(policy.scope()),
                )
            })
            .collect(),
        cache: cache
            .get::<DurableCacheSpec>(name)
            .and_then(|durable| durable.status.route()),
        certificate: None,
        published: published_route(application),
    };
    if application.metadata.deleted_at.is_none() {
        route.certificate = certificate_route(cache, name, &route);
        return route;
    }

    // A deleted application's certificates match no UID any more. The route keeps the hostnames, whose requests must
    // not reach another application.
    ApplicationRoute {
        hostnames: route.hostnames,
        api_hostnames: route.api_hostnames,
        is_private: true,
        ..ApplicationRoute::default()
    }
}

/// The entry for an application's published port; `None` if there is none, or if the application has no running members.
fn published_route(application: &Application) -> Option<PublishedRoute> {
    let port = application.spec.published_port()?;
    let set = application.status.members.as_ref()?;

    application.is_active().then(|| PublishedRoute {
        port,
        tenant: application.scope().tenant().unwrap_or_default().to_owned(),
        routes: set.routes.clone(),
    })
}

/// The entry for an application's own certificate; `None` if there is none, or if it covers no hostname of `route`.
fn certificate_route(
    cache: &ResourceCache,
    application: &str,
    route: &ApplicationRoute,
) -> Option<CertificateRoute> {
    let certificate = cache
        .get::<TlsCertificateSpec>(application)
        .filter(|certificate| certificate.metadata.deleted_at.is_none())?;
    let owned = route.hostnames.iter().chain(&route.api_hostnames);
    let hostnames: Vec<_> = owned
        .filter(|hostname| covers_hostname(&certificate.status.names, hostname))
        .cloned()
        .collect();

    (!hostnames.is_empty()).then(|| CertificateRoute {
        uid: certificate.metadata.uid.clone(),
        revision: certificate.metadata.revision,
        hostnames,
    })
}

/// Lists the callers that may call an application: the subscribers of its APIs, the applications of its environment
/// that declare it as a service, and the callers that a flow rule admits.
fn grants(cache: &ResourceCache, application: &Application) -> Vec<Grant> {
    let name = application.id();
    let environment = application.scope();
    let subscriptions = cache
        .referring::<ApiSpec>(&application.key())
        .flat_map(|api| cache.referring::<SubscriptionSpec>(&api.key()));
    let subscribers = subscriptions.filter_map(|subscription| {
        let SubscriptionSpec {
            application,
            key_sha256,
            requests_per_second,
            ..
        } = &subscription.spec;
        let api = subscription.api_id();
        let spec = &cache
            .apis
            .get(&api)
            .filter(|api| api.spec.application.as_str() == name)?
            .spec;

        Some(Grant {
            caller: application
                .as_ref()
                .map_or(subscription.id(), AppId::as_str)
                .to_owned(),
            key_sha256: key_sha256.clone(),
            api,
            prefixes: spec.prefixes.clone(),
            requests_per_second: Some(*requests_per_second),
            sunset: spec
                .sunset
                .map(|at| at.strftime("%a, %d %b %Y %H:%M:%S GMT").to_string()),
        })
    });

    // The built-in environment is the default of unrelated teams, so calls within it need a subscription too.
    let mut neighbors = Vec::new();
    if !environment.is_built_in() {
        let is_this = |service: &AppId| service.as_str() == application.name();
        neighbors.extend(
            cache
                .list_in::<ApplicationSpec>(environment)
                .filter(|other| other.spec.services.iter().any(is_this)),
        );
    }

    // The load and the check of a recovery drill call the application with the application's own identity.
    if cache.is_in_zone(environment, DEV_TEST) && neighbors.iter().all(|other| other.id() != name) {
        neighbors.push(application);
    }

    let everything = |caller: &str| Grant {
        caller: caller.to_owned(),
        prefixes: vec!["/".to_owned()],
        ..Grant::default()
    };
    let admitted = application.status.flows.callers.iter().map(String::as_str);
    let callers = neighbors.into_iter().map(Application::id).chain(admitted);

    subscribers.chain(callers.map(everything)).collect()
}

/// Builds the routing table's DNS data: the DNS settings of the one application that may have them, and each host's
/// gateway address, marked if clients should avoid it. `None` if no application has `spec.dns`.
fn dns_table(cache: &ResourceCache) -> Option<DnsTable> {
    let application = cache
        .applications
        .values()
        .find(|application| application.spec.dns.is_some())?;
    let spec = application.spec.dns.clone()?;
    let drained = drained_hosts(cache);
    let endpoint = |(name, host): (&HostId, &Host)| {
        let dc = cache.datacenters.get(&host.spec.dc)?;
        let endpoint = DnsEndpoint {
            dc: host.spec.dc.clone(),
            region: dc.spec.region.clone(),
            address: host.spec.address,
            ipv6_address: host.confirmed_ipv6_address(),
            health: host.spec.gateway_admin_address(),
            drained: drained.contains(name),
        };

        Some((name.clone(), endpoint))
    };

    let gateways = cache.hosts.iter().filter_map(endpoint).collect();
    Some(DnsTable {
        spec,
        gateways,
        serial: application.metadata.revision,
    })
}

/// The applications and units whose entries in the routing table must be computed again after the cache has changed.
#[derive(Default)]
struct Outdated {
    applications: BTreeSet<AppId>,
    units: BTreeSet<UnitId>,
}

impl Outdated {
    /// Finds the application and unit routes that may differ between two snapshots. Returns `None` if the whole table
    /// must be built again.
    fn between(old: &ResourceCache, new: &ResourceCache) -> Option<Self> {
        let keeps_shared_inputs = new.datacenters.is_same(&old.datacenters)
            && new.hosts.is_same(&old.hosts)
            && new.apis.is_same(&old.apis)
            && new.subscriptions.is_same(&old.subscriptions)
            && new.backends.is_same(&old.backends)
            && new.revoked_hosts == old.revoked_hosts
            && new.settings().proxies == old.settings().proxies
            && new.unreadable == old.unreadable
            && new.restarting_host() == old.restarting_host();
        if !keeps_shared_inputs {
            return None;
        }

        let mut outdated = Self::default();
        for id in new.units.changed_keys(&old.units) {
            outdated.units.insert(id.clone());
        }

        for id in new.caches.changed_keys(&old.caches) {
            outdated.applications.insert(id.clone());
        }

        for id in new.certificates.changed_keys(&old.certificates) {
            outdated.applications.insert(id.clone());
        }

        for id in new.traffic_policies.changed_keys(&old.traffic_policies) {
            let versions = [old, new]
                .into_iter()
                .filter_map(|cache| cache.traffic_policies.get(id));
            outdated
                .applications
                .extend(versions.map(|policy| policy.spec.application.clone()));
        }

        for id in new.applications.changed_keys(&old.applications) {
            outdated.applications.insert(id.clone());

            let units = new.referring::<UnitSpec>(&ApplicationSpec::key(id.as_str()));
            outdated
                .units
                .extend(units.filter_map(|unit| UnitId::new(unit.id()).ok()));

            for application in [old, new]
                .iter()
                .filter_map(|cache| cache.applications.get(id))
            {
                // The application's revision is the serial of the DNS zone.
                if application.spec.dns.is_some() {
                    return None;
                }

                // The routes of the services that this application calls contain grants for it.
                for service in &application.spec.services {
                    let callee = application.scope().id_of(service.as_str());
                    outdated.applications.extend(AppId::new(callee).ok());
                }
            }
        }

        Some(outdated)
    }
}

/// Updates the routing table from snapshot `old` to snapshot `new`, and returns whether the table's version has risen,
/// by the rules of [`next_table`].
///
/// A write of an application or a unit recomputes only the affected routes. The table is copied only if a watcher still
/// holds it.
pub(crate) fn update_table(
    table: &mut Arc<RoutingTable>,
    old: &ResourceCache,
    new: &ResourceCache,
) -> bool {
    let Some(outdated) = Outdated::between(old, new) else {
        let Some(next) = next_table(table, new) else {
            return false;
        };
        *table = Arc::new(next);
        return true;
    };

    let mut is_changed = false;
    for id in outdated.applications {
        let route = new
            .applications
            .get(&id)
            .map(|application| application_route(new, application));
        if route.as_ref() == table.applications.get(&id) {
            continue;
        }

        let routes = &mut Arc::make_mut(table).applications;
        match route {
            Some(route) => routes.insert(id, route),
            None => routes.remove(&id),
        };
        is_changed = true;
    }

    for id in outdated.units {
        let route = unit_route(new, &id);
        let position = match table.units.binary_search_by(|route| route.unit.cmp(&id)) {
            Ok(index) => index..index + 1,
            Err(index) => index..index,
        };

        if table.units[position.clone()] != *route.as_slice() {
            Arc::make_mut(table).units.splice(position, route);
            is_changed = true;
        }
        is_changed |= new
            .units
            .get(&id)
            .is_some_and(|unit| is_held_after(unit, table));
    }

    if is_changed {
        Arc::make_mut(table).version = new.revision;
    }
    is_changed
}

fn is_held_after(unit: &Unit, table: &RoutingTable) -> bool {
    unit.status.holds() && unit.metadata.revision > table.version
}

/// Builds the routing table from `cache`, and returns it if it should replace `current`. Returns `None` if gateways
/// need no new table.
///
/// A new table is needed when the content changes, or when a unit whose requests are held is newer than the table: a
/// move waits for every gateway to reach the unit's revision.
fn next_table(current: &RoutingTable, cache: &ResourceCache) -> Option<RoutingTable> {
    let next = routing_table(cache);
    let same = RoutingTable {
        version: current.version,
        ..next.clone()
    } == *current;
    let held_newer = cache
        .units
        .values()
        .any(|unit| is_held_after(unit, current));

    (!same || held_newer).then_some(next)
}

#[cfg(test)]
mod tests {
    use dujiang_api::unit::Phase;
    use dujiang_types::{Epoch, Revision};

    use super::*;
    use crate::cluster::fixture;

    #[test]
    fn forwards_only_while_serving() {
        let mut cache = fixture::cache();
        let id = UnitId::new("unit-1").unwrap();
        for (phase, mode) in [
            (Phase::Initializing, Mode::Hold),
            (Phase::Serving, Mode::Forward),
            (
                Phase::Holding {
                    to: fixture::dc("b"),
                },
                Mode::Hold,
            ),
            (Phase::Electing, Mode::Hold),
        ] {
            cache.units.get_mut(&id).unwrap().status.phase = phase;
            assert_eq!(routing_table(&cache).units[0].mode, mode);
        }
    }

    #[test]
    fn routes_to_current_home() {
        let mut cache = fixture::cache();
        let unit = cache
            .units
            .get_mut(&UnitId::new("unit-1").unwrap())
            .unwrap();
        unit.status.home = fixture::dc("b");
        unit.status.epoch = Epoch(7);

        let table = routing_table(&cache);
        assert_eq!(
            (table.units[0].home.as_str(), table.units[0].epoch),
            ("b", Epoch(7))
        );
    }

    #[test]
    fn derives_addresses_from_networks() {
        let table = routing_table(&fixture::cache());
        assert_eq!(
            table.mesh[&fixture::host("b")],
            "127.0.12.1:7200".parse().unwrap()
        );

        let application = table.applications.values().next().unwrap();
        let expected: Vec<std::net::SocketAddr> = vec![
            "127.0.11.1:9000".parse().unwrap(),
            "127.0.11.1:9001".parse().unwrap(),
        ];
        assert_eq!(application.instances[&fixture::host("a")], expected);
    }

    #[test]
    fn version_rises_only_on_change() {
        let mut cache = fixture::cache();
        let table = routing_table(&cache);
        cache.revision = Revision(table.version.0 + 5);
        cache
            .units
            .values_mut()
            .for_each(|unit| unit.status.reason = "another".to_owned());
        assert_eq!(next_table(&table, &cache), None);

        cache
            .units
            .values_mut()
            .for_each(|unit| unit.status.phase = Phase::Serving);
        assert_eq!(next_table(&table, &cache).unwrap().version, cache.revision);
    }

    #[test]
    fn updates_equal_rebuilds() {
        let first = UnitId::new("unit-1").unwrap();
        let second = UnitId::new("unit-0").unwrap();
        let shop = AppId::new("shop").unwrap();
        let mut cache = fixture::cache();
        let mut table = Arc::new(routing_table(&cache));

        let mut check = |change: &dyn Fn(&mut ResourceCache)| {
            let old = cache.clone();
            cache.revision.0 += 1;
            change(&mut cache);

            let expected = next_table(&table, &cache);
            let is_changed = update_table(&mut table, &old, &cache);
            assert_eq!(is_changed.then_some(&*table), expected.as_ref());
        };

        check(&|cache| cache.units.get_mut(&first).unwrap().status.reason.push('.'));
        check(&|cache| cache.units.get_mut(&first).unwrap().metadata.revision = cache.revision);
        check(&|cache| cache.units.get_mut(&first).unwrap().status.phase = Phase::Serving);
        check(&|cache| {
            let copy = cache.units[&first].clone();
            cache.units.insert(second.clone(), copy);
        });
        check(&|cache| cache.units.get_mut(&first).unwrap().spec.slots.clear());
        check(&|cache| cache.applications.get_mut(&shop).unwrap().spec.instances = 1);
        check(&|cache| {
            cache.units.remove(&second);
            cache.applications.remove(&shop);
        });
    }

    #[test]
    fn version_covers_held_units() {
        let mut cache = fixture::cache();
        let table = routing_table(&cache);
        cache.revision = Revision(table.version.0 + 1);
        cache
            .units
            .values_mut()
            .for_each(|unit| unit.metadata.revision = cache.revision);
        assert_eq!(next_table(&table, &cache).unwrap().version, cache.revision);
    }
}
