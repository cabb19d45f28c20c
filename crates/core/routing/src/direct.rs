//! Routes service calls directly from sidecar to sidecar, and decides which part of the routing table a
//! sidecar may learn.
//!
//! Both sidecars run the gateway's router on a reduced table. If either sidecar declines a call, the call goes through
//! the gateway instead.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use dujiang_api::application::route::RouteLimits;
use dujiang_api::bindings::UnitAssignments;
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Epoch, HostId, Revision, UnitId};
use serde::{Deserialize, Serialize};

use crate::authorization::{Caller, authorize};
use crate::decision::{CompiledApplication, CompiledTable, HeaderText, Target};
use crate::discovery::Callees;
use crate::table::{ApplicationRoute, BackendRoute, Grant, Mode, RoutingTable, UnitRoute};

/// The header that marks a direct call. Its value is the UID of the calling application. Gateways remove this header
/// from requests.
pub const HEADER_DIRECT: &str = "dujiang-direct";
/// The path on which a gateway sends a sidecar a [`DrainRequest`]. The response is 200 if the unit is drained, and 202 if not yet.
pub const DRAIN_PATH: &str = "/drain";

/// The request with which a gateway asks a sidecar whether a unit's direct calls, which bypass the gateway, have
/// finished. A cutover must wait for these calls too.
#[derive(Debug, Clone, Deserialize)]
pub struct DrainRequest {
    /// The unit whose direct calls must have finished.
    pub unit: UnitId,
    /// The version of a routing table in which the unit's requests are held.
    pub version: Revision,
}

/// The routing information that a sidecar gets from its gateway's `GET /v1/units`: the locations of its units, and the
/// table for direct calls.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SidecarRoutes {
    /// The current locations of the units and the cache of the sidecar's own application.
    pub assignments: UnitAssignments,
    /// The table for direct calls; `None` if the application neither makes nor receives direct calls.
    pub direct: Option<DirectTable>,
    /// The applications whose open direct calls may go on, even if new ones must take the gateway.
    pub callers: Vec<String>,
    /// The applications that this application may call.
    pub callees: Callees,
}

/// What one application's sidecars on one host need for direct calls.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectTable {
    application: AppId,
    host: HostId,
    /// A reduced routing table with this application and the applications that it may call, and only their instances in
    /// this data center.
    table: RoutingTable,
    /// The UID of each application that may call this application directly, by id.
    callers: BTreeMap<String, String>,
}

impl Grant {
    /// Whether calls under this grant may bypass the gateway. Calls under a subscription may not, because all instances
    /// share the subscription's rate limit.
    pub fn is_direct(&self) -> bool {
        self.api.is_empty()
            && self.key_sha256.is_none()
            && self.requests_per_second.is_none()
            && self.prefixes == ["/"]
    }
}

impl CompiledApplication {
    /// Whether a traffic policy covers `caller`. Gateways enforce policies, so that caller's calls cannot go directly.
    fn has_policy_for(&self, caller: &str) -> bool {
        self.policies
            .values()
            .any(|policy| policy.covers_caller(caller))
    }

    /// The applications whose calls can reach this application without a gateway.
    pub fn direct_callers(&self) -> impl Iterator<Item = &str> {
        self.grants
            .iter()
            .filter(|grant| self.profile.has_direct_calls && grant.is_direct())
            .map(|grant| grant.caller.as_str())
    }
}

impl CompiledTable {
    /// Builds the routing information that the gateway gives to the sidecars of the application `id`: the locations of
    /// its units and cache, and the reduced table for calls that bypass the gateway.
    pub fn sidecar_routes(&self, id: &str) -> SidecarRoutes {
        let own = self.application(id).map(|index| &self.applications[index]);
        let callers = own
            .into_iter()
            .flat_map(CompiledApplication::direct_callers);

        SidecarRoutes {
            callers: callers.map(str::to_owned).collect(),
            callees: self.callees(id),
            assignments: self.assignments(id),
            direct: self.direct_table(id),
        }
    }

    fn direct_table(&self, id: &str) -> Option<DirectTable> {
        let own = Some(&self.applications[self.application(id)?])
            .filter(|own| own.profile.has_direct_calls)?;
        let mut table = RoutingTable {
            version: self.version,
            revoked: self.revoked.clone(),
            ..RoutingTable::default()
        };

        for (index, callee) in self.applications.iter().enumerate() {
            // The reduced table must not resolve a name that the whole one resolves differently.
            if callee.id != own.id
                && callee.direct_callers().any(|caller| caller == id)
                && self.service(id, name_of(callee.id.as_str())) == Some(index)
                && !self.leads_to_canary(callee)
                && !callee.has_policy_for(id)
            {
                self.disclose(callee, &|caller| caller == id, &mut table);
            }
        }

        let callers: BTreeMap<String, String> = if own.canary.is_some() {
            BTreeMap::new()
        } else {
            own.direct_callers()
                .filter(|caller| !own.has_policy_for(caller))
                .filter_map(|caller| {
                    Some((
                        caller.to_owned(),
                        self.applications[self.application(caller)?].uid.clone(),
                    ))
                })
                .collect()
        };
        if callers.is_empty() && table.applications.is_empty() {
            return None;
        }
        self.disclose(own, &|caller| callers.contains_key(caller), &mut table);

        // An external system can take paths from a public application.
        if !own.is_private {
            table
                .backends
                .extend(self.backends.iter().map(|backend| BackendRoute {
                    address: (Ipv4Addr::UNSPECIFIED, 0).into(),
                    prefixes: backend.prefixes.clone(),
                    legacy_of: None,
                    ca: None,
                }));
        }

        Some(DirectTable {
            application: own.id.clone(),
            host: self.host.clone(),
            table,
            callers,
        })
    }

    /// Whether a call to the application can lead to a canary, through any number of further calls. A gateway must then
    /// identify the customer of the call.
    fn leads_to_canary(&self, application: &CompiledApplication) -> bool {
        self.canaries.iter().any(|index| {
            self.applications[*index]
                .canary_callers
                .contains(&application.id)
        })
    }

    /// Copies an application and its units into the reduced `table` that a sidecar gets for direct calls. The copy has
    /// only the instances in this data center and the grants of callers that satisfy `is_caller`, and no hostnames,
    /// databases or caches.
    fn disclose(
        &self,
        application: &CompiledApplication,
        is_caller: &dyn Fn(&str) -> bool,
        table: &mut RoutingTable,
    ) {
        let source = &self.source;
        let Some(route) = source.applications.get(&application.id) else {
            return;
        };

        let mut instances = route.instances.clone();
        instances
            .retain(|host, _| source.data_centers.get(host) == source.data_centers.get(&self.host));
        let grants = route
            .grants
            .iter()
            .filter(|grant| grant.key_sha256.is_none() && is_caller(&grant.caller));
        let reduced = ApplicationRoute {
            uid: route.uid.clone(),
            routes: route.routes.clone(),
            instances,
            grants: grants.cloned().collect(),
            is_private: route.is_private,
            connector: route.connector,
            has_local_cache: route.has_local_cache,
            is_in_dmz: route.is_in_dmz,
            metrics: route.metrics.clone(),
            ..ApplicationRoute::default()
        };
        table.applications.insert(application.id.clone(), reduced);

        let units = source
            .units
            .iter()
            .filter(|unit| unit.application == application.id);
        table.units.extend(units.map(|unit| UnitRoute {
            database: None,
            ..unit.clone()
        }));
    }
}

/// The authenticated application that has sent a direct call. A direct call goes from sidecar to sidecar, and bypasses
/// the gateway.
#[derive(Debug, Clone, Copy)]
pub struct CallerIdentity<'a> {
    /// The id of the calling application.
    pub id: &'a str,
    /// The UID of the calling application.
    pub uid: &'a str,
    /// The caller's host; `None` if the caller is on the callee's host.
    pub host: Option<&'a HostId>,
}

/// The application, the unit and the instances that may serve a direct call, which goes from sidecar to sidecar and
/// bypasses the gateway.
#[derive(Debug, Clone, Copy)]
pub struct DirectRoute<'a> {
    /// The id of the application that is called.
    pub id: &'a str,
    /// The UID of the application that is called.
    pub uid: &'a str,
    /// The unit that must serve the call, with the unit's epoch; `None` if the call belongs to no unit.
    pub unit: Option<(&'a UnitId, Epoch)>,
    /// The timeouts and the maximum size of the request body that the sidecars apply to the call. They come from the
    /// route that serves the call.
    pub limits: RouteLimits,
    /// Whether [`Self::instances`] are on this host.
    pub is_local: bool,
    hosts: &'a BTreeMap<HostId, Vec<SocketAddr>>,
    /// The host that must serve the call; `None` if any host in `hosts` may.
    host: Option<&'a HostId>,
}

impl DirectRoute<'_> {
    /// The nearest instances that may serve the call.
    pub fn instances(&self) -> Vec<SocketAddr> {
        match self.host {
            Some(host) => self.hosts.get(host).cloned().unwrap_or_default(),
            None => self.hosts.values().flatten().copied().collect(),
        }
    }
}

/// The router with which a sidecar sends and accepts service calls that bypass the gateway. It is compiled from a
/// [`DirectTable`].
#[derive(Debug)]
pub struct DirectRouter {
    application: AppId,
    table: CompiledTable,
    callers: BTreeMap<String, String>,
}

impl DirectRouter {
    /// Builds a sidecar's router for direct calls from the reduced routing table that the gateway has sent.
    pub fn new(direct: DirectTable) -> Self {
        Self {
            table: CompiledTable::new(&direct.table, &direct.host),
            application: direct.application,
            callers: direct.callers,
        }
    }

    /// The version of the routing table.
    pub fn version(&self) -> Revision {
        self.table.version
    }

    /// A unit's epoch, and whether its requests are forwarded, held or rejected. `None` if the sidecar's table does not
    /// have the unit.
    pub fn unit(&self, unit: &UnitId) -> Option<(Epoch, Mode)> {
        let route = self
            .table
            .source
            .units
            .iter()
            .find(|route| route.unit == *unit)?;
        Some((route.epoch, route.mode))
    }

    /// Routes a call from this application to `service` directly to the callee's sidecars. `path` must have no query.
    /// `None` means that the call must go through the gateway, for example because the unit's requests are held.
    pub fn outgoing<'h>(
        &self,
        service: &str,
        path: &str,
        header: &dyn Fn(&str) -> HeaderText<'h>,
    ) -> Option<DirectRoute<'_>> {
        let own = self.application.as_str();
        self.route(own, self.table.service(own, service)?, path, header)
    }

    /// Authorizes and routes a direct call that this application's sidecar has received from another sidecar. `None`
    /// means that the call must be declined, for example because the caller has no permission, or the unit is held or
    /// served on another host.
    pub fn incoming<'h>(
        &self,
        caller: CallerIdentity<'_>,
        path: &str,
        header: &dyn Fn(&str) -> HeaderText<'h>,
    ) -> Option<DirectRoute<'_>> {
        let is_revoked = caller
            .host
            .is_some_and(|host| self.table.revoked.contains(host));
        if is_revoked || self.callers.get(caller.id)? != caller.uid {
            return None;
        }

        let own = self.table.application(self.application.as_str())?;
        self.route(caller.id, own, path, header)
            .filter(|route| route.is_local)
    }

    fn route<'h>(
        &self,
        caller: &str,
        callee: usize,
        path: &str,
        header: &dyn Fn(&str) -> HeaderText<'h>,
    ) -> Option<DirectRoute<'_>> {
        let table = &self.table;
        let application = &table.applications[callee];
        let grant = authorize(&application.grants, Caller::Application(caller), path).ok()?;
        if !application.grants[grant].is_direct()
            || application.is_reserved(path)
            || application.alias(path).is_some()
        {
            return None;
        }

        let unit = match table.target(Some(callee), path, header).ok()? {
            // Each unit of a reduced table has its application, so compiling has kept the indexes.
            Target::Unit(index) => Some(table.source.units.get(index)?),
            Target::Application(_) => None,
            Target::Backend(_) => return None,
        };
        let host = match unit {
            Some(unit) if unit.mode != Mode::Forward => return None,
            Some(unit) if !application.is_active_active(path) => Some(&unit.home),
            _ => (!application.instances.is_empty()).then_some(&table.host),
        };

        Some(DirectRoute {
            id: application.id.as_str(),
            uid: &application.uid,
            unit: unit.map(|unit| (&unit.unit, unit.epoch)),
            limits: application.limits(path),
            is_local: host == Some(&table.host),
            hosts: &table.source.applications.get(&application.id)?.instances,
            host,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::table::CanaryRoute;

    /// `front` may call `shop`, whose unit is on host `b`.
    fn table() -> RoutingTable {
        let grant = |caller| json!({"caller": caller, "api": "", "prefixes": ["/"]});
        let subscription = json!({"caller": "front", "api": "v1", "prefixes": ["/limited"], "requests_per_second": 1});
        let table = json!({
            "version": 1, "mesh": {}, "data_centers": {"a": "near", "b": "near", "c": "far"}, "revoked": ["gone"],
            "units": [{"unit": "shop", "application": "shop", "epoch": 3, "home": "b", "mode": "forward", "slots": []}],
            "applications": {
                "front": {"uid": "1", "has_sidecars": true},
                "secret": {"uid": "2", "has_sidecars": true},
                "shop": {
                    "has_sidecars": true, "metrics": "/stats", "hostnames": ["secret.example"],
                    "routes": [{"prefix": "/home", "key": {"in": "home"}}, {"prefix": "/"}],
                    "instances": {"a": ["10.0.0.1:1"], "b": ["10.0.0.2:2"], "c": ["10.0.0.3:3"]},
                    "grants": [subscription, grant("front"), grant("secret")],
                },
            },
        });

        serde_json::from_value(table).unwrap()
    }

    fn reduce(table: &RoutingTable, id: &str) -> Option<DirectTable> {
        CompiledTable::new(table, &HostId::new("a").unwrap()).direct_table(id)
    }

    #[test]
    fn sidecar_learns_only_what_it_may_call() {
        let text = serde_json::to_string(&reduce(&table(), "front")).unwrap();
        assert!(
            text.contains("10.0.0.2") && !text.contains("10.0.0.3") && !text.contains("secret"),
            "{text}"
        );
    }

    #[test]
    fn caller_leaves_holds_limits_and_canaries_to_the_gateway() {
        let port = |table: &RoutingTable, path| {
            let router = DirectRouter::new(reduce(table, "front")?);
            let route = router.outgoing("shop", path, &|_| HeaderText::Absent)?;
            Some(route.instances()[0].port())
        };
        assert_eq!(port(&table(), "/"), Some(1));
        assert_eq!(port(&table(), "/home"), Some(2));
        assert_eq!(port(&table(), "/limited"), None);

        let mut held = table();
        held.units[0].mode = Mode::Hold;
        assert_eq!(port(&held, "/"), None);

        for (caller, is_direct) in [
            (None, false),
            (Some("front"), false),
            (Some("secret"), true),
        ] {
            let mut governed = table();
            let policies = json!({"limit": {"application": "shop", "caller": caller}});
            governed
                .applications
                .values_mut()
                .next_back()
                .unwrap()
                .policies = serde_json::from_value(policies).unwrap();

            let is_accepted =
                reduce(&governed, "shop").is_some_and(|own| own.callers.contains_key("front"));
            assert_eq!(port(&governed, "/").is_some(), is_direct, "{caller:?}");
            assert_eq!(is_accepted, is_direct, "{caller:?}");
        }

        let mut canary = table();
        canary.applications.values_mut().next_back().unwrap().canary = Some(CanaryRoute::default());
        assert_eq!(port(&canary, "/"), None);
        assert_eq!(reduce(&canary, "shop"), None);
    }

    #[test]
    fn callee_trusts_no_decision_of_its_caller() {
        let router = DirectRouter::new(reduce(&table(), "shop").unwrap());

        for (id, uid, host, path, expected) in [
            ("front", "1", "a", "/", true),
            ("front", "2", "a", "/", false),
            ("other", "1", "a", "/", false),
            ("front", "1", "gone", "/", false),
            ("front", "1", "a", "/home", false),
            ("front", "1", "a", "/limited", false),
            ("front", "1", "a", "//Stats", false),
            ("front", "1", "a", "/a/../limited", false),
        ] {
            let host = HostId::new(host).unwrap();
            let caller = CallerIdentity {
                id,
                uid,
                host: Some(&host),
            };
            let route = router.incoming(caller, path, &|_| HeaderText::Absent);
            assert_eq!(route.is_some(), expected, "{caller:?} {path}");
        }
    }
}
