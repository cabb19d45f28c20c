//! Decides whether the services that a program behind a sidecar needs (gateway, database, cache) are ready, so that the
//! program may start. Most programs connect once at startup, and exit if that fails.

use std::collections::BTreeMap;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::protocol::report::{Dependency, InstanceReport};
use dujiang_types::{AppId, Epoch, UnitId};

use crate::assignment::ResourceCache;

/// The observed state of the host's processes that sidecars connect to.
pub(crate) struct LocalServices {
    pub(crate) is_gateway_ready: bool,
    /// The reports of the host's cache servers, keyed by process name.
    pub(crate) caches: BTreeMap<String, InstanceReport>,
}

/// The process name of an application's cache server.
pub(crate) fn cache_process(application: &AppId) -> String {
    format!("{application}-cache")
}

/// The first service that an application's program must still wait for before it starts: the gateway, the database or
/// the cache. `None` if the program may start, which is always so for an SDK application.
pub(super) fn pending_binding(
    name: &AppId,
    spec: &ApplicationSpec,
    resources: &ResourceCache,
    services: &LocalServices,
    has_password: impl Fn(&UnitId) -> bool,
) -> Option<Dependency> {
    // The SDK connects to each unit when it arrives.
    if !spec.workload().has_bindings() {
        return None;
    }
    if !services.is_gateway_ready {
        return Some(Dependency::Gateway);
    }

    // One unit suffices, so that a new or restored unit does not keep the other units from being served. A move or a
    // failover is no reason to wait either, because the sidecar holds connections meanwhile.
    let mut units = resources.units_of(name).peekable();
    let needs_database = spec.database || units.peek().is_some();
    if needs_database && !units.any(|(id, unit)| unit.is_initialized && has_password(id)) {
        return Some(Dependency::Database);
    }

    // After the first election, the sidecar holds commands while there is no primary.
    if spec.has_durable_cache() {
        let is_new = resources
            .caches
            .get(name)
            .is_none_or(|cache| cache.confirmed_epoch == Epoch(0));
        return is_new.then_some(Dependency::Cache);
    }

    // A program must work without a volatile cache, so do not wait for a cache that has failed.
    let cache = services.caches.get(&cache_process(name));
    let is_starting = cache.is_none_or(|cache| !cache.ready && cache.failure.is_none());
    (spec.cache.is_some() && is_starting).then_some(Dependency::Cache)
}

#[cfg(test)]
mod tests {
    use dujiang_api::unit::Phase;
    use serde_json::json;

    use super::*;
    use crate::fixtures::unit;

    #[test]
    fn waits_for_each_binding() {
        use Dependency::{Cache, Database, Gateway};
        use Phase::{Electing, Initializing, Serving};

        let name = AppId::new("shop").unwrap();
        let spec = json!({"command": "shop", "database": true, "cache": {"memory_mib": 8},
            "data_centers": ["a"], "instances": 1, "routes": []});
        let spec = serde_json::from_value(spec).unwrap();

        for (is_gateway_ready, phases, has_password, is_cache_ready, expected) in [
            (false, vec![Serving], true, true, Some(Gateway)),
            (true, vec![], true, true, Some(Database)),
            (true, vec![Initializing], true, true, Some(Database)),
            (true, vec![Serving], false, true, Some(Database)),
            (true, vec![Serving], true, false, Some(Cache)),
            (true, vec![Serving], true, true, None),
            (true, vec![Electing, Initializing], true, true, None),
        ] {
            let units = phases.iter().map(|phase| {
                let mut unit = unit(&phase.to_string(), "shop", "a", &["a"], &["0-9"]);
                unit.status.phase = phase.clone();
                unit
            });
            let resources =
                ResourceCache::from_resources(Vec::new(), Vec::new(), Vec::new(), units.collect());
            let cache =
                json!({"address": "127.0.0.1:1", "ready": is_cache_ready, "starts": 1, "note": ""});
            let caches = [(cache_process(&name), serde_json::from_value(cache).unwrap())].into();
            let services = LocalServices {
                is_gateway_ready,
                caches,
            };

            assert_eq!(
                pending_binding(&name, &spec, &resources, &services, |_| has_password),
                expected,
                "{phases:?}"
            );
        }
    }
}
