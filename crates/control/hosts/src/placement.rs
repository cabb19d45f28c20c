//! The controller that places application instances on hosts, and replaces them when a host is drained or lost.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::host::{HostPhase, HostSpec};
use dujiang_api::storage::cache::{CacheStatus, DurableCacheSpec};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_assignment::member_placement::place_members;
use dujiang_assignment::placement::{Candidate, HostLoad, Liveness, PlacementError, Plan, Planner};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{ResourceCache, Transaction};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON, Settings};
use dujiang_control_core::error::ApiResult;
use dujiang_service::lock;
use dujiang_types::validation::join;
use dujiang_types::{DcId, HostId, Scope};

const NAME: &str = "instance-placement";
/// How long a host may be silent before its application instances are placed elsewhere. The time is longer than a
/// restart of an agent or of the control plane. Gateways use other hosts meanwhile.
pub const HOST_LOST_AFTER: Duration = Duration::from_secs(30);
/// How often hosts are checked for having stopped reporting.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How often the placement controller checks whether the instances on a new host are ready, so that the host they
/// replace can be released.
const REPLACEMENT_INTERVAL: Duration = Duration::from_millis(500);
/// How often the placement of an application is tried again while some of its instances have no suitable host.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The security zone assumed for the built-in environment, which has no stored record to name a zone.
const BUILT_IN_ZONE: &str = "internal";

/// The controller that places application instances on hosts. Its queue keys are application ids, and [`SINGLETON`] for
/// the check of all hosts.
#[derive(Debug, Default)]
pub(crate) struct InstancePlacer {
    /// Each host's liveness at the last check. When a host's liveness changes, the applications in its data center are
    /// placed again.
    liveness: Mutex<BTreeMap<HostId, Liveness>>,
}

impl InstancePlacer {
    /// The settings of the placement controller, which handles one application at a time. Nothing else allocates ports
    /// or capacity, so two placements cannot conflict.
    pub(crate) const SETTINGS: Settings = Settings::new(NAME).concurrency(1);

    /// Queues the applications of each data center in which the liveness of a host has changed.
    fn sweep(&self, cluster: &Cluster) {
        let cache = cluster.unguarded_snapshot();
        let current: BTreeMap<_, _> = cache
            .hosts
            .keys()
            .map(|host| (host.clone(), liveness(cluster, host)))
            .collect();
        let last = std::mem::replace(&mut *lock(&self.liveness), current.clone());

        let changed = cache
            .hosts
            .iter()
            .filter(|(id, _)| last.get(*id) != current.get(*id));
        let data_centers: BTreeSet<DcId> = changed.map(|(_, host)| host.spec.dc.clone()).collect();

        let mut unplaced = 0_u32;
        for application in cache.applications.values() {
            unplaced += u32::from(application.status.placement_error.is_some());
            if !application.spec.data_centers.is_disjoint(&data_centers) {
                cluster.events.trigger(NAME, application.id());
            }
        }

        cluster.metrics.set_gauge(
            "applications_unplaced",
            "Applications with instances that have no suitable host",
            vec![(Vec::new(), unplaced.into())],
        );
    }
}

impl Controller for InstancePlacer {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[HostSpec::PLURAL, ObjectStoreSpec::PLURAL]) {
            queue.add(SINGLETON);
            queue.add_all(
                cluster
                    .unguarded_snapshot()
                    .applications
                    .values()
                    .map(Application::id),
            );
        }
        if let Event::AgentReport(host) = event
            && lock(&self.liveness).get(host) != Some(&Liveness::Reporting)
        {
            queue.add(SINGLETON);
        }

        queue.add_all(event.changed::<ApplicationSpec>());
        queue.add_all(event.changed::<DurableCacheSpec>());

        let [before, after] = [event.previous::<UnitSpec>(), event.written::<UnitSpec>()]
            .map(|unit| unit.map(|unit: &Unit| &unit.status.placement));
        if before != after {
            queue.add_all(
                event
                    .versions::<UnitSpec>()
                    .map(|unit| unit.spec.application.as_str()),
            );
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if key == SINGLETON {
            self.sweep(cluster);
            return Ok(Action::RequeueAfter(SWEEP_INTERVAL));
        }

        Transaction::new().run(place(cluster, key)).await
    }
}

async fn place(cluster: &Cluster, id: &str) -> ApiResult<Action> {
    let reader = cluster.cache.read().await?;
    let cache = cluster.unguarded_snapshot();
    let Some(application) = reader.get::<ApplicationSpec>(id) else {
        return Ok(Action::Done);
    };

    // Wait for the application's replicas, because its instances will follow them. Any other host would learn its
    // secrets for nothing.
    let status = &application.status;
    if application.spec.database
        && status.placement.is_empty()
        && replica_hosts(&cache, id).is_empty()
    {
        return Ok(Action::Done);
    }

    let Plan {
        placement,
        leaving,
        errors,
    } = plan(cluster, &cache, application, None);

    let address_of = |host: &HostId, port| Some(cache.hosts.get(host)?.spec.socket(port));
    let neighbors = cache.list_in::<ApplicationSpec>(application.scope());
    // A replaced member's host stays in the placement until its cache has moved too.
    let mut staying = placement.clone();
    staying.retain(|host, _| !leaving.contains(host));
    let members = place_members(application, &staying, neighbors, &address_of);
    let error = match &members {
        Err(cause) => Some(cause.to_string()),
        Ok(_) => (!errors.is_empty()).then(|| join(errors.values())),
    };
    let members = members.unwrap_or_default();

    if placement != status.placement || error != status.placement_error || members != status.members
    {
        // Reading a new host makes the commit conflict with a drain of it that has begun meanwhile.
        for host in placement
            .keys()
            .filter(|host| !status.placement.contains_key(*host))
        {
            reader.get::<HostSpec>(host.as_str());
            tracing::info!(application = id, %host, "placing instances");
        }

        let mut application = application.clone();
        application
            .status
            .endpoints
            .retain(|endpoint| placement.contains_key(&endpoint.host));
        application.status.placement = placement;
        application.status.members = members;
        application.status.placement_error = error;
        cluster.save(application).await?;
    }

    Ok(if !errors.is_empty() {
        Action::RequeueAfter(RETRY_INTERVAL)
    } else if !leaving.is_empty() && application.is_active() {
        Action::RequeueAfter(REPLACEMENT_INTERVAL)
    } else {
        Action::Done
    })
}

/// Computes the next placement of an application's instances. If `draining` is given, the plan assumes that this host
/// is being drained.
pub(crate) fn plan(
    cluster: &Cluster,
    cache: &ResourceCache,
    application: &Application,
    draining: Option<&HostId>,
) -> Plan {
    let with_replicas = replica_hosts(cache, application.id());
    let store = cache.get::<ObjectStoreSpec>(OBJECT_STORE);
    let durable = cache
        .get::<DurableCacheSpec>(application.id())
        .map(|durable| &durable.status);
    let hosts = cache.hosts.iter().filter(|(id, host)| {
        application.spec.data_centers.contains(&host.spec.dc)
            || durable.is_some_and(|durable| durable.members.contains_key(*id))
    });
    let candidates: Vec<Candidate> = hosts
        .map(|(id, host)| Candidate {
            id,
            host,
            phase: if draining == Some(id) {
                HostPhase::Draining
            } else {
                host.status.phase
            },
            liveness: liveness(cluster, id),
            has_replica: with_replicas.contains(id),
            is_storage_host: store
                .is_some_and(|store| store.serving_hosts().any(|host| host == id)),
            is_ready: is_ready(cluster, application, id),
        })
        .collect();

    let loads = LazyCell::new(|| {
        let mut loads = BTreeMap::<&HostId, HostLoad>::new();
        for other in cache
            .applications
            .values()
            .filter(|other| other.id() != application.id())
        {
            for (host, placement) in &other.status.placement {
                loads.entry(host).or_default().add(&other.spec, placement);
            }
        }
        loads
    });

    let planner = Planner {
        application,
        zone: zone_of(cache, application.scope()),
        candidates: &candidates,
        cache: durable,
        load: &|host| loads.get(host).cloned().unwrap_or_default(),
    };
    let mut plan = planner.plan();

    // The singletons keep their host until its lease has ended.
    if let Some(host) = application
        .status
        .singleton
        .as_ref()
        .and_then(|status| status.host.as_ref())
        && cache.hosts.contains_key(host)
    {
        plan.keep(application, host);
    }

    plan
}

/// Whether an application's durable cache has data on `host` that must be copied before the host is given up. The cache
/// of a deleted application needs no copy once it has stopped, because its final backup is then taken or given up.
pub fn needs_cache_host(application: &Application, cache: &CacheStatus, host: &str) -> bool {
    let is_member = cache.members.keys().any(|member| member.as_str() == host);

    is_member && (application.metadata.deleted_at.is_none() || application.runs_cache())
}

/// Checks, before `host` is drained, that the application's instances on it have another host in the same data center.
/// The error says why no host is suitable. Instances beside a replica always pass, because they move with the replica.
pub fn check_drain(
    cluster: &Cluster,
    application: &Application,
    host: &HostId,
) -> Result<(), PlacementError> {
    let set = application.status.members.as_ref();
    if set.is_some_and(|set| set.routes.index_on(host).is_some()) {
        return Err(PlacementError::MemberHasVolume);
    }

    // Instances beside a replica move with that replica.
    let Some(own) = application
        .status
        .placement
        .get(host)
        .filter(|own| !own.has_replica)
    else {
        return Ok(());
    };

    let mut plan = plan(
        cluster,
        &cluster.unguarded_snapshot(),
        application,
        Some(host),
    );
    let has_other = plan
        .placement
        .iter()
        .any(|(other, placement)| placement.dc == own.dc && !plan.leaving.contains(other));

    match plan.errors.remove(&own.dc) {
        Some(error) if !has_other => Err(error),
        _ => Ok(()),
    }
}

/// The name of an environment's security zone, which limits the hosts that may run its applications. The name is
/// `internal` for the built-in environment, and empty if another environment's record is missing or unreadable.
pub fn zone_of<'a>(cache: &'a ResourceCache, environment: &Scope) -> &'a str {
    let record = environment
        .key()
        .and_then(|key| cache.record(&key)?.document());
    let zone = record.and_then(|record| record.spec["zone"].as_str());

    // The zone of an unreadable environment matches only the hosts that accept any.
    zone.unwrap_or(if environment.is_built_in() {
        BUILT_IN_ZONE
    } else {
        ""
    })
}

/// The hosts with a replica of one of an application's units.
pub(crate) fn replica_hosts<'a>(
    cache: &'a ResourceCache,
    application: &str,
) -> BTreeSet<&'a HostId> {
    let units = cache.referring::<UnitSpec>(&ApplicationSpec::key(application));

    units
        .filter(|unit| unit.spec.application.as_str() == application)
        .flat_map(|unit| unit.status.placement.values())
        .map(|placement| &placement.host)
        .collect()
}

pub(crate) fn liveness(cluster: &Cluster, host: &HostId) -> Liveness {
    let reported_at = cluster.observed().agents.get(host).map(|seen| seen.at);
    let age_ms = reported_at.map_or_else(|| cluster.now_ms(), |at| cluster.age_ms(at));

    if cluster.is_reporting(host) {
        Liveness::Reporting
    } else if Duration::from_millis(age_ms) < HOST_LOST_AFTER {
        Liveness::Unknown
    } else {
        Liveness::Lost
    }
}

/// Whether the host has a fresh report in which one of the application's serving instances is ready.
fn is_ready(cluster: &Cluster, application: &Application, host: &HostId) -> bool {
    if !cluster.is_reporting(host) {
        return false;
    }
    let Some(placement) = application.status.placement.get(host) else {
        return false;
    };

    let serving = application.status.instances_in(&placement.dc).serving;
    let observed = cluster.observed();

    let mut numbers: Vec<u16> = application.web_numbers(host, serving).collect();
    if numbers.is_empty() {
        numbers = application.instance_numbers(host, serving);
    }

    // A host that only stands by for the singletons has no instance to wait for.
    if numbers.is_empty() {
        return application.status.needs_lease();
    }

    numbers.iter().any(|number| {
        let name = format!("{}-{number}", application.id());
        let report = observed
            .agents
            .get(host)
            .and_then(|seen| seen.report.instances.get(&name));
        report.is_some_and(|report| report.ready)
    })
}
