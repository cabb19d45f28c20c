//! Compiles the routing table for one host and maps requests to units.
//!
//! A lookup costs a few prefix comparisons, one hash and one array access.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;

use dujiang_api::application::canary::CanaryTraffic;
use dujiang_api::application::route::{
    KeyForm, KeySource, RouteLimits, RouteRule, SessionAffinity,
};
use dujiang_api::application::workload::Connector;
use dujiang_api::bindings::{DatabaseRoute, UnitAssignment, UnitAssignments};
use dujiang_api::storage::cache::CacheRoute;
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_types::ids::SLOT_COUNT;
use dujiang_types::import::is_alias;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{AppId, Code, Epoch, HostId, Revision, Slot, UnitId, slot_of};

use crate::affinity::AffinityHost;
use crate::boundary::{is_internal_path, may_resolve_to};
use crate::profile::Profile;
use crate::table::{ApplicationRoute, BackendRoute, CertificateRoute, Grant, PublishedRoute};
use crate::{Mode, RoutingTable, slot_of_key};

/// Sentinel for a slot without an owner. There are fewer slots, and thus units, than this.
const UNOWNED: u16 = u16::MAX;
/// Gateways to try, within the data center and outside it, when no local instance is ready.
const FALLBACKS_MAX: usize = 2;

/// The routing table in the form in which one host looks up requests: each unit's destination from that host, and each
/// application's routes and local instances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompiledTable {
    /// Version of the table.
    pub version: Revision,
    /// The first version with these routes; see [`Self::succeed`].
    pub routes_version: Revision,
    /// The route of each unit from this host, in the order of the routing table.
    pub units: Vec<CompiledUnit>,
    /// The routes and local instances of each application, sorted by id.
    pub applications: Vec<CompiledApplication>,
    /// The external systems to which gateways forward requests, each with its address and path prefixes.
    pub backends: Vec<BackendRoute>,
    /// The indexes of the applications that have a canary.
    pub canaries: Vec<usize>,
    /// The hosts that were removed from the platform, whose gateways and applications are rejected.
    pub revoked: BTreeSet<HostId>,
    /// The name of this host, if its gateways are about to restart.
    pub restarting: Option<HostId>,
    /// The index of each hostname's application, and whether the hostname requires an API key.
    pub(crate) hostnames: BTreeMap<String, (usize, bool)>,
    /// The routing table from which this table was compiled.
    pub(crate) source: RoutingTable,
    pub(crate) host: HostId,
}

/// The entry of one unit in a host's compiled routing table: the unit's epoch, its application, and where the host
/// sends its requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompiledUnit {
    /// The unit that requests are forwarded to.
    pub unit: UnitId,
    /// The unit's epoch, which increases with each new primary.
    pub epoch: Epoch,
    /// The unit's application, as an index into [`CompiledTable::applications`].
    pub application: usize,
    /// Where this host's gateway sends the unit's requests: to a local instance, to another host's gateway, or into a
    /// queue.
    pub destination: Destination,
    /// Whether the unit is closed, so that its requests are rejected instead of held.
    pub is_closed: bool,
    is_local: bool,
    database: Option<DatabaseRoute>,
}

/// Where a gateway sends a unit's requests: to a local instance, to another host's gateway, or into a queue that holds
/// them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    /// The unit's primary is on this host, so a local instance serves the requests.
    Local,
    /// The unit's primary is on another host, so the requests are forwarded to that host's gateway.
    Mesh {
        /// The host of the unit's primary.
        home: HostId,
        /// The address at which the gateway on the primary's host accepts requests that other gateways forward (the
        /// mesh).
        address: SocketAddr,
    },
    /// Held until the table changes: the unit is moving, or its home has no known gateway.
    Hold,
}

/// The entry of one application in a host's compiled routing table, with the application's routes and its instances on
/// that host.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct CompiledApplication {
    /// The application's id.
    pub id: AppId,
    /// The application's instances on this host.
    pub instances: Vec<SocketAddr>,
    /// The requests that the application's canary receives, if there is a canary.
    pub canary: Option<CanaryTraffic>,
    /// The canary's instances on this host.
    pub canary_instances: Vec<SocketAddr>,
    /// The mesh addresses of other hosts with instances, starting with hosts in the same data center.
    pub fallbacks: Vec<SocketAddr>,
    /// All hosts with instances of the application; empty unless a route has session affinity.
    pub affinity_hosts: Vec<AffinityHost>,
    /// The callers that may call the application, and the paths that each may use.
    pub grants: Vec<Grant>,
    /// The application's traffic policies, by name.
    pub policies: BTreeMap<String, TrafficPolicySpec>,
    /// If the application has a canary, the applications whose requests can lead to that canary, including itself.
    pub(crate) canary_callers: BTreeSet<AppId>,
    /// How the application's requests are treated.
    pub profile: &'static Profile,
    pub(crate) connector: Connector,
    /// Whether the web process is a singleton.
    pub is_singleton: bool,
    /// Whether the application's environment is in the DMZ.
    pub is_in_dmz: bool,
    /// The URL path of the application's metrics.
    pub metrics: Option<String>,
    /// The application's own TLS certificate.
    pub certificate: Option<CertificateRoute>,
    has_local_cache: bool,
    pub(crate) uid: String,
    cache: Option<CacheRoute>,
    pub(crate) is_private: bool,
    pub(crate) routes: Vec<RouteRule>,
    /// For each slot, the index into [`CompiledTable::units`] of the unit that owns the slot, or `UNOWNED`.
    slots: Box<[u16]>,
    /// The index of the application's unit, if the application has exactly one unit and its profile says that this unit
    /// also gets the requests without a routing key.
    only_unit: Option<usize>,
}

impl CompiledApplication {
    fn new(table: &RoutingTable, host: &HostId, id: &AppId, route: &ApplicationRoute) -> Self {
        let others = |is_near: bool| {
            // Starting after this host spreads the load.
            let hosts = route
                .instances
                .range(host.clone()..)
                .chain(route.instances.range(..host.clone()));
            let hosts = hosts.filter(move |(other, instances)| {
                let is_same_dc = table.data_centers.get(*other) == table.data_centers.get(host);
                *other != host && !instances.is_empty() && is_same_dc == is_near
            });

            hosts
                .filter_map(|(other, _)| table.mesh.get(other).copied())
                .take(FALLBACKS_MAX)
        };
        Self {
            id: id.clone(),
            uid: route.uid.clone(),
            instances: route.instances.get(host).cloned().unwrap_or_default(),
            canary: route.canary.as_ref().map(|canary| canary.traffic.clone()),
            canary_instances: route
                .canary
                .as_ref()
                .and_then(|canary| canary.instances.get(host))
                .cloned()
                .unwrap_or_default(),
            fallbacks: others(true).chain(others(false)).collect(),
            affinity_hosts: affinity_hosts(table, host, route),
            grants: route.grants.clone(),
            policies: route.policies.clone(),
            canary_callers: if route.canary.is_some() {
                table.transitive_callers(id)
            } else {
                BTreeSet::new()
            },
            cache: route.cache,
            connector: route.connector,
            profile: Profile::of(route.connector),
            is_singleton: route.is_singleton,
            is_in_dmz: route.is_in_dmz,
            metrics: route.metrics.clone(),
            certificate: route.certificate.clone(),
            has_local_cache: route.has_local_cache,
            is_private: route.is_private,
            routes: route.routes.clone(),
            slots: vec![UNOWNED; usize::from(SLOT_COUNT)].into_boxed_slice(),
            only_unit: None,
        }
    }

    fn rule(&self, path: &str) -> Option<&RouteRule> {
        self.routes
            .iter()
            .find(|rule| path.starts_with(&rule.prefix))
    }

    /// The slot of a request's routing key; `None` if no route matches, the route has no key, or the key is missing or
    /// invalid.
    pub(crate) fn slot<'h>(
        &self,
        path: &str,
        header: impl FnOnce(&str) -> HeaderText<'h>,
    ) -> Option<Slot> {
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        key_slot(self.rule(path)?, path, header).ok()?
    }

    /// The byte range of the routing key in `path`, if that key is an alias, such as a legacy account number, that must
    /// be resolved first. `None` for any other path.
    pub fn alias(&self, path: &str) -> Option<Range<usize>> {
        alias_range(self.rule(path)?, path)
    }

    /// Whether the route that serves a path executes a write at most once for each idempotency key.
    pub fn deduplicates(&self, path: &str) -> bool {
        self.rule(path).is_some_and(|rule| rule.deduplicates)
    }

    /// The session affinity of the route that serves `path`; `None` if the route has none, or no instance exists.
    pub fn affinity(&self, path: &str) -> Option<SessionAffinity> {
        // Most applications have no affinity, and do not pay for a second search of their routes.
        if self.affinity_hosts.is_empty() {
            return None;
        }

        self.rule(path)?.affinity
    }

    /// Whether an instance on any host may serve `path`, using the primary of the application's only unit. Otherwise a
    /// unit's requests go to the host of its primary.
    pub fn is_active_active(&self, path: &str) -> bool {
        self.only_unit.is_some()
            && !self.has_local_cache
            && self
                .rule(path)
                .is_some_and(|rule| rule.key == KeySource::None)
    }

    /// Whether the application serves the platform's internal paths, as an application on the SDK or with aliases does.
    pub fn has_internal_paths(&self) -> bool {
        self.profile.has_internal_paths || self.routes.iter().any(|rule| rule.aliases)
    }

    /// Whether clients must be refused `path`, because it may lead to an endpoint that only the platform may use, such
    /// as the application's metrics or messages between units. `path` must have no query.
    pub fn is_reserved(&self, path: &str) -> bool {
        self.has_internal_paths() && is_internal_path(path)
            || self
                .metrics
                .as_deref()
                .is_some_and(|metrics| may_resolve_to(path, metrics))
    }

    /// The limits of the route that serves `path`. For a limit that is absent from the result, the gateway's default
    /// applies.
    pub fn limits(&self, path: &str) -> RouteLimits {
        let mut limits = self
            .rule(path)
            .and_then(|rule| rule.limits)
            .unwrap_or_default();

        limits.timeout_s = limits.timeout_s.or(self.profile.default_timeout_s);
        if !self.is_in_dmz {
            limits.body_bytes = limits.body_bytes.or(self.profile.default_body_bytes);
        }

        limits
    }
}

/// What serves a request according to the routing table: a unit, any instance of an application, or an external system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The request belongs to the unit with this index into [`CompiledTable::units`].
    Unit(usize),
    /// Any instance on this host of the application with this index.
    Application(usize),
    /// The request goes to the external system with this index into [`CompiledTable::backends`].
    Backend(usize),
}

/// The reason why a request cannot be routed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoutingRejection {
    /// The API error code with which the gateway rejects the request.
    pub code: Code,
    /// Explanation for the client.
    pub detail: &'static str,
}

impl RoutingRejection {
    /// The rejection for a request that no application serves, or whose application the client must not learn about.
    pub const NO_ROUTE: Self = Self {
        code: Code::RouteUnknown,
        detail: "No application of this platform serves this hostname and path.",
    };
}

/// Whether a request contains a particular header never, once or several times, with the value if the header occurs
/// once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeaderText<'a> {
    /// There is no such header.
    Absent,
    /// The request contains the header exactly once, with this value.
    One(&'a [u8]),
    /// The header occurs more than once, which is ambiguous.
    Many,
}

impl CompiledTable {
    /// The published TCP port of each application that has one.
    pub fn published_ports(&self) -> impl Iterator<Item = (&AppId, &PublishedRoute)> {
        let applications = self.source.applications.iter();
        applications.filter_map(|(id, route)| Some((id, route.published.as_ref()?)))
    }

    /// Compiles the control plane's routing table into the lookup structures that the gateway of `host` uses for each
    /// request. If slot ranges overlap, the first unit wins.
    pub fn new(table: &RoutingTable, host: &HostId) -> Self {
        let mut units = Vec::with_capacity(table.units.len());
        let mut applications: Vec<_> = table
            .applications
            .iter()
            .map(|(id, route)| CompiledApplication::new(table, host, id, route))
            .collect();

        for route in &table.units {
            let Some(application) = applications
                .iter()
                .position(|app| app.id == route.application)
            else {
                continue; // unreachable without its application's routes
            };

            let Ok(index) = u16::try_from(units.len()) else {
                break;
            };
            if index == UNOWNED {
                break; // more units than slots: the rest cannot own any
            }

            let destination = match route.mode {
                Mode::Hold | Mode::Closed => Destination::Hold,
                Mode::Forward if route.home == *host => Destination::Local,
                Mode::Forward => match table.mesh.get(&route.home) {
                    Some(address) => Destination::Mesh {
                        home: route.home.clone(),
                        address: *address,
                    },
                    None => Destination::Hold,
                },
            };

            for range in &route.slots {
                let first = usize::from(range.first.get());
                let last = usize::from(range.last.get());
                for owner in &mut applications[application].slots[first..=last] {
                    if *owner == UNOWNED {
                        *owner = index;
                    }
                }
            }

            units.push(CompiledUnit {
                unit: route.unit.clone(),
                epoch: route.epoch,
                application,
                destination,
                is_closed: route.mode == Mode::Closed,
                is_local: route.home == *host,
                database: route.database.clone(),
            });
        }

        let mut hostnames = BTreeMap::new();
        for (index, (application, route)) in applications
            .iter_mut()
            .zip(table.applications.values())
            .enumerate()
        {
            let mut own = units
                .iter()
                .enumerate()
                .filter(|(_, unit)| unit.application == index);
            application.only_unit = match (own.next(), own.next()) {
                (Some((unit, _)), None) if application.profile.has_default_unit => Some(unit),
                _ => None,
            };
            hostnames.extend(
                route
                    .hostnames
                    .iter()
                    .map(|name| (name.clone(), (index, false))),
            );
            hostnames.extend(
                route
                    .api_hostnames
                    .iter()
                    .map(|name| (name.clone(), (index, true))),
            );
        }

        let backends = table.backends.clone();
        let revoked = table.revoked.clone();
        let canaries = (0..applications.len())
            .filter(|index| applications[*index].canary.is_some())
            .collect();
        Self {
            version: table.version,
            routes_version: table.version,
            restarting: table.restarting.clone().filter(|other| other == host),
            units,
            applications,
            backends,
            canaries,
            revoked,
            hostnames,
            source: table.clone(),
            host: host.clone(),
        }
    }

    /// Records that this table replaces `previous`. If only the version differs, this table is a bookmark, and inherits
    /// `routes_version`. A replicated control plane sends a bookmark every second.
    pub fn succeed(&mut self, previous: &Self) {
        let patch = previous.source.diff(&self.source);
        if patch.is_some_and(|patch| patch.units.is_empty()) {
            self.routes_version = previous.routes_version;
        }
    }

    /// The index of the application with this name.
    pub fn application(&self, name: &str) -> Option<usize> {
        self.applications
            .binary_search_by(|application| application.id.as_str().cmp(name))
            .ok()
    }

    /// Resolves the name `service`, as used by the application `caller`, to the index of an application.
    ///
    /// An application of that name in the caller's own environment comes first. Otherwise the result is the only
    /// application with that name or id that the caller may call. All other applications are invisible to the caller.
    pub fn service(&self, caller: &str, service: &str) -> Option<usize> {
        if service == caller {
            return self.application(caller);
        }
        if name_of(service) == service
            && let Some(neighbor) = self.application(&sibling_id(caller, service))
        {
            return Some(neighbor);
        }

        // Applications are sorted by id, which starts with the name.
        let first = self
            .applications
            .partition_point(|application| application.id.as_str() < service);
        let mut providers = (first..)
            .zip(&self.applications[first..])
            .take_while(|(_, application)| application.id.as_str().starts_with(service))
            .filter(|(_, application)| {
                let id = application.id.as_str();
                (id == service || name_of(id) == service)
                    && application
                        .grants
                        .iter()
                        .any(|grant| grant.caller == caller)
            });

        let (provider, _) = providers.next()?;
        providers.next().is_none().then_some(provider)
    }

    /// Whether an application with this id and UID exists. A certificate that names any other application counts as
    /// revoked.
    pub fn has_application(&self, id: &str, uid: &str) -> bool {
        self.application(id)
            .is_some_and(|index| self.applications[index].uid == uid)
    }

    /// Finds the application that owns the hostname in a `Host` header, ignoring port and case. Returns the
    /// application's index, and whether the hostname requires an API key; `None` if no application owns the hostname.
    pub fn owner(&self, host: &str) -> Option<(usize, bool)> {
        let name = host
            .split(':')
            .next()
            .unwrap_or_default()
            .trim_end_matches('.');
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return self.hostnames.get(&name.to_ascii_lowercase()).copied();
        }

        self.hostnames.get(name).copied()
    }

    /// The current location and epoch of each unit of the application `name`, and of its durable cache, as the gateway
    /// sends them to the application's sidecars. Empty for an unknown application.
    pub fn assignments(&self, name: &str) -> UnitAssignments {
        let application = self.application(name);
        let units = self
            .units
            .iter()
            .filter(|unit| Some(unit.application) == application)
            .map(|route| {
                (
                    route.unit.clone(),
                    UnitAssignment {
                        epoch: route.epoch,
                        is_local: route.is_local,
                        database: route.database.clone(),
                    },
                )
            });

        UnitAssignments {
            version: self.version,
            units: units.collect(),
            cache: application.and_then(|index| self.applications[index].cache),
        }
    }

    /// Routes a request by its path, which may include a query, and its headers.
    ///
    /// `owner` is the application that the hostname or the service name selects. Without an owner, the application with
    /// the longest matching prefix serves the request. Within an application, the first matching rule wins.
    pub fn target<'h>(
        &self,
        owner: Option<usize>,
        path: &str,
        header: impl FnOnce(&str) -> HeaderText<'h>,
    ) -> Result<Target, RoutingRejection> {
        let path = path.split_once('?').map_or(path, |(path, _)| path);
        if has_dot_segment(path) {
            return Err(RoutingRejection {
                code: Code::RequestInvalid,
                detail: "The path contains a \".\" or \"..\" segment. Normalize it.",
            });
        }

        let rule = self.rule(owner, path);
        // A backend overrides only a catch-all rule, so that it cannot take an application's requests.
        if owner.is_none_or(|owner| !self.applications[owner].is_private)
            && rule.is_none_or(|(_, rule)| rule.prefix == "/")
            && let Some(backend) = self.backend(path)
        {
            return Ok(Target::Backend(backend));
        }

        let (application, rule) = rule.ok_or(RoutingRejection::NO_ROUTE)?;
        match key_slot(rule, path, header)? {
            Some(slot) => self.unit_of(application, slot).map(Target::Unit),
            None => Ok(self.applications[application]
                .only_unit
                .map_or(Target::Application(application), Target::Unit)),
        }
    }

    /// The index into [`Self::applications`] of the application that serves a routed request; `None` if the target is
    /// an external system.
    pub fn application_of(&self, target: Target) -> Option<usize> {
        match target {
            Target::Unit(unit) => Some(self.units[unit].application),
            Target::Application(application) => Some(application),
            Target::Backend(_) => None,
        }
    }

    /// Finds the route rule for `path`, and its application. With an `owner`, this is the owner's first matching rule.
    /// Otherwise it is the matching rule with the longest prefix among the public applications.
    fn rule(&self, owner: Option<usize>, path: &str) -> Option<(usize, &RouteRule)> {
        if let Some(owner) = owner {
            return Some((owner, self.applications[owner].rule(path)?));
        }

        let public = self
            .applications
            .iter()
            .enumerate()
            .filter(|(_, application)| !application.is_private);
        let rules =
            public.filter_map(|(index, application)| Some((index, application.rule(path)?)));

        rules.rev().max_by_key(|(_, rule)| rule.prefix.len())
    }

    /// The index into [`Self::backends`] of the legacy system that `application` replaces, which serves the customers
    /// that are not migrated yet. `None` if there is no such system.
    pub fn legacy_backend(&self, application: &AppId) -> Option<usize> {
        self.backends
            .iter()
            .position(|backend| backend.legacy_of.as_ref() == Some(application))
    }

    /// The index of the external system that has the longest prefix matching `path`; `None` if no system matches.
    fn backend(&self, path: &str) -> Option<usize> {
        let mut best = None;
        let mut length = 0;
        for (index, backend) in self.backends.iter().enumerate() {
            for prefix in &backend.prefixes {
                if prefix.len() > length && path.starts_with(prefix) {
                    best = Some(index);
                    length = prefix.len();
                }
            }
        }

        best
    }

    /// The unit of an application that owns the slot.
    fn unit_of(&self, application: usize, slot: Slot) -> Result<usize, RoutingRejection> {
        match self.applications[application].slots[usize::from(slot.get())] {
            UNOWNED => Err(RoutingRejection {
                code: Code::SlotUnowned,
                detail: "No unit currently owns the slot of this routing key.",
            }),
            unit => Ok(usize::from(unit)),
        }
    }
}

fn affinity_hosts(
    table: &RoutingTable,
    local: &HostId,
    route: &ApplicationRoute,
) -> Vec<AffinityHost> {
    if route.routes.iter().all(|rule| rule.affinity.is_none()) {
        return Vec::new();
    }

    let hosts = route
        .instances
        .iter()
        .filter(|(_, instances)| !instances.is_empty());
    hosts
        .filter_map(|(name, _)| {
            let gateway = if name == local {
                None
            } else {
                Some(*table.mesh.get(name)?)
            };
            Some(AffinityHost {
                name: name.clone(),
                gateway,
            })
        })
        .collect()
}

fn alias_range(rule: &RouteRule, path: &str) -> Option<Range<usize>> {
    let (
        true,
        KeySource::Segment {
            form: KeyForm::Numeric { length, .. },
        },
    ) = (rule.aliases, &rule.key)
    else {
        return None;
    };

    let start = rule.prefix.len();
    let key = path[start..].split(['/', '?']).next()?;
    is_alias(key, usize::from(*length)).then_some(start..start + key.len())
}

fn key_slot<'h>(
    rule: &RouteRule,
    path: &str,
    header: impl FnOnce(&str) -> HeaderText<'h>,
) -> Result<Option<Slot>, RoutingRejection> {
    if let Some(alias) = alias_range(rule, path) {
        return Ok(Some(slot_of(path[alias].as_bytes())));
    }

    let (form, key) = match &rule.key {
        KeySource::None | KeySource::Home => return Ok(None),
        KeySource::Segment { form } => (*form, segment_key(&path[rule.prefix.len()..])?),
        KeySource::Header { name, form } => (*form, header_key(header(name))?),
    };
    slot_of_key(form, &key)
        .map(Some)
        .map_err(|error| RoutingRejection {
            code: Code::RoutingKeyInvalid,
            detail: error.detail(),
        })
}

/// True if a segment is `.` or `..`, also percent-encoded: gateway and application could resolve it differently.
fn has_dot_segment(path: &str) -> bool {
    let dots = |segment: &str| {
        let mut rest = segment.as_bytes();
        let mut count = 0;
        while !rest.is_empty() {
            rest = match rest {
                [b'.', tail @ ..] | [b'%', b'2', b'e' | b'E', tail @ ..] => tail,
                _ => return false,
            };
            count += 1;
        }

        count == 1 || count == 2
    };

    // Only a path with "/." or "/%" can have one; most have neither.
    path.as_bytes()
        .windows(2)
        .any(|pair| pair[0] == b'/' && (pair[1] == b'.' || pair[1] == b'%'))
        && path.split('/').any(dots)
}

const KEY_MISSING: RoutingRejection = RoutingRejection {
    code: Code::RoutingKeyMissing,
    detail: "The routing key is missing or empty.",
};

fn segment_key(rest: &str) -> Result<Cow<'_, str>, RoutingRejection> {
    let segment = rest.split('/').next().unwrap_or_default();
    if segment.is_empty() {
        return Err(KEY_MISSING);
    }
    if !segment.contains('%') {
        return Ok(Cow::Borrowed(segment));
    }

    percent_decoded(segment)
        .map(Cow::Owned)
        .ok_or(RoutingRejection {
            code: Code::RequestInvalid,
            detail: "The routing key in the path is not valid percent-encoded UTF-8.",
        })
}

fn header_key(text: HeaderText<'_>) -> Result<Cow<'_, str>, RoutingRejection> {
    match text {
        HeaderText::Absent | HeaderText::One(b"") => Err(KEY_MISSING),
        HeaderText::One(value) => {
            std::str::from_utf8(value)
                .map(Cow::Borrowed)
                .map_err(|_| RoutingRejection {
                    code: Code::RequestInvalid,
                    detail: "The routing key header is not valid UTF-8.",
                })
        }
        HeaderText::Many => Err(RoutingRejection {
            code: Code::RequestInvalid,
            detail: "The routing key header occurs more than once.",
        }),
    }
}

fn percent_decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&byte, tail)) = rest.split_first() {
        if byte != b'%' {
            bytes.push(byte);
            rest = tail;
            continue;
        }

        let digit = |at: usize| tail.get(at).and_then(|byte| char::from(*byte).to_digit(16));
        bytes.push(u8::try_from(digit(0)? * 16 + digit(1)?).ok()?);
        rest = &tail[2..];
    }

    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests;
