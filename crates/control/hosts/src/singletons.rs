//! The singleton controller: ends singleton leases, and stores which host runs each application's singletons.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::application::instances::DataCenterInstances;
use dujiang_api::application::process::WEB;
use dujiang_api::application::singleton::SingletonStatus;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::datacenter::TimingProfile;
use dujiang_api::storage::replicated_volume::{LATE_WRITE_MS_MAX, MOUNT_PROCESS};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_assignment::singleton_failover::{Holder, RemedyTimer, SingletonView};
use dujiang_assignment::singleton_peers::{self, PeerCandidate};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::leader::term_check;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON, Settings};
use dujiang_control_core::error::ApiResult;
use dujiang_service::lock;
use dujiang_store::Txn;
use dujiang_types::version::Feature;
use dujiang_types::{DcId, HostId, Revision};
use dujiang_unit::singleton_lease::{
    EndConditions, LeaseId, LeaseState, RESTORE_WAIT_MS, SingletonLease,
};

use crate::placement::{liveness, plan};
use crate::reports::instance_fault;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while the holder is silent, and its lease is about to end.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long a host may try to restart a singleton, in addition to its grace period and its start timeout.
const RESTART_ALLOWANCE: Duration = Duration::from_secs(30);

/// The controller of singletons. Its queue keys are application ids, and [`SINGLETON`] for the sweep of all
/// applications.
#[derive(Debug, Default)]
pub(crate) struct SingletonController {
    timers: Mutex<BTreeMap<String, RemedyTimer>>,
    /// The last term in which the cache was seen to contain all writes of the earlier leaders.
    synced_term: Mutex<Option<Revision>>,
}

impl SingletonController {
    pub(crate) const SETTINGS: Settings =
        Settings::new("singletons").backoff_max(Duration::from_secs(1));
}

impl Controller for SingletonController {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }
        queue.add_all(event.changed::<ApplicationSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        if id == SINGLETON {
            sweep(cluster);
            return Ok(Action::RequeueAfter(SWEEP_INTERVAL));
        }
        let Some(term) = cluster.leader.term() else {
            return Ok(Action::RequeueAfter(CHECK_INTERVAL));
        };

        // An outdated record would let this server renew a lease that an earlier leader has ended.
        if *lock(&self.synced_term) != Some(term) {
            cluster.cache.linearizable().await?;
            *lock(&self.synced_term) = Some(term);
        }

        let mut timer = lock(&self.timers).remove(id).unwrap_or_default();
        let cache = cluster.unguarded_snapshot();
        let Some(application) = cache.get::<ApplicationSpec>(id) else {
            return Ok(Action::Done);
        };
        let old = application.status.singleton.clone().unwrap_or_default();
        if !is_wanted(application) && old.host.is_none() {
            return Ok(Action::Done);
        }

        let candidates = candidates(cluster, &cache, application);
        let view = SingletonView {
            is_wanted: is_wanted(application),
            is_away_from_primary: is_away_from_primary(&cache, application, candidates.first()),
            candidates,
            holder: holder(cluster, application, &old, term),
            not_ready_ms_max: not_ready_limit(application).as_secs() * 1_000,
            now_ms: cluster.now_ms(),
        };
        let mut new = view.decide(&old, &mut timer);
        lock(&self.timers).insert(id.to_owned(), timer);
        if cluster.check_feature(Feature::SingletonPromises).is_ok() {
            let is_new_epoch = new.epoch != old.epoch;
            set_terms(cluster, &cache, application, &mut new, is_new_epoch);
        }

        if new != old {
            save(cluster, application, new, term).await?;
        }
        Ok(Action::RequeueAfter(if view.holder == Holder::Silent {
            EXPIRY_INTERVAL
        } else {
            CHECK_INTERVAL
        }))
    }
}

/// Sets the duration of the lease, and the peers that can extend the lease.
fn set_terms(
    cluster: &Cluster,
    cache: &ResourceCache,
    application: &Application,
    status: &mut SingletonStatus,
    is_new_epoch: bool,
) {
    let Some(holder) = &status.host else { return };

    // A Pod gets each grant over the cluster's network, and may be throttled.
    let timing = if application.status.has_pods() {
        TimingProfile::Patient
    } else {
        cache.timing()
    };
    // The next leader waits for the stored duration, which must therefore cover every earlier grant of this epoch.
    status.timing = match status.timing {
        _ if is_new_epoch => Some(timing),
        stored => stored.map(|stored| stored.max(timing)),
    };

    let hosts = cache.hosts.iter().filter(|(_, host)| !host.spec.witness);
    let hosts: Vec<PeerCandidate> = hosts
        .map(|(id, host)| PeerCandidate {
            id: id.clone(),
            dc: host.spec.dc.clone(),
            address: host.spec.agent_address(),
            is_placed: application.status.placement.contains_key(id),
            liveness: liveness(cluster, id),
        })
        .collect();
    let leases = cluster.singleton_leases();
    let acknowledged = leases
        .get(&application.metadata.uid)
        .map_or(0, |lease| lease.acknowledged_peers);
    drop(leases);

    let peers = singleton_peers::choose(holder, status.peers.as_ref(), acknowledged, &hosts);
    status.peers = Some(peers);
}

/// The unit whose primary the singletons follow.
fn unit_of<'a>(cache: &'a ResourceCache, application: &Application) -> Option<&'a Unit> {
    let units = cache.referring::<UnitSpec>(&application.key());
    // The shadow of an upgrade has no slots.
    units.min_by_key(|unit| unit.spec.slots.is_empty())
}

/// Whether the singletons should move to `best`, because the database's primary is in that host's data center.
fn is_away_from_primary(
    cache: &ResourceCache,
    application: &Application,
    best: Option<&HostId>,
) -> bool {
    let status = &application.status;
    let dc_of = |host: Option<&HostId>| Some(&status.placement.get(host?)?.dc);

    // A move would distort the analysis of a rollout.
    status.canary.is_none()
        && unit_of(cache, application).is_some_and(|unit| {
            let home = Some(&unit.status.home);
            unit.status.phase == Phase::Serving
                && dc_of(best) == home
                && dc_of(status.singleton_host()) != home
        })
}

fn is_wanted(application: &Application) -> bool {
    application.is_active() && application.status.needs_lease()
}

/// Stores a decision, unless this server has lost the term in which it decided.
async fn save(
    cluster: &Cluster,
    application: &Application,
    status: SingletonStatus,
    term: Revision,
) -> ApiResult<()> {
    let mut changed = application.clone();
    changed.status.singleton = Some(status.clone());

    let mut txn = Txn::new();
    txn.checks.extend(term_check(term));
    txn.save(&changed)?;
    cluster.commit(txn).await?;

    let host = status.host.as_ref().map(HostId::as_str);
    tracing::info!(application = application.id(), host, epoch = %status.epoch, reason = status.reason, "singletons changed");
    Ok(())
}

fn not_ready_limit(application: &Application) -> Duration {
    let templates = application
        .status
        .revisions
        .iter()
        .map(|revision| &revision.template);
    let restart = templates.map(|template| template.grace_period() + template.start_timeout());

    restart.max().unwrap_or_default() + RESTART_ALLOWANCE
}

/// Observes the host that holds the lease, and ends the lease if it has expired.
fn holder(
    cluster: &Cluster,
    application: &Application,
    status: &SingletonStatus,
    term: Revision,
) -> Holder {
    let Some(host) = &status.host else {
        return Holder::None;
    };

    let id = LeaseId {
        term,
        host: host.clone(),
        epoch: status.epoch,
    };
    match review(cluster, application, status, id) {
        LeaseState::Ended => return Holder::None,
        _ if cluster.is_reporting(host) => {}
        LeaseState::Unproven => return Holder::Unproven,
        LeaseState::Held => return Holder::Silent,
    }

    let names = required_processes(application, host);
    let fault = names
        .iter()
        .find_map(|name| instance_fault(cluster, host, name));
    fault.map_or(Holder::Ready, Holder::NotReady)
}

fn review(
    cluster: &Cluster,
    application: &Application,
    status: &SingletonStatus,
    id: LeaseId,
) -> LeaseState {
    let cache = cluster.unguarded_snapshot();
    let must_wait = application.declared_volume().is_some()
        && cluster.check_feature(Feature::VolumeTakeover).is_err();
    let conditions = EndConditions {
        late_write_ms: if must_wait { LATE_WRITE_MS_MAX } else { 0 },
        is_holder_removed: !cache.hosts.contains_key(&id.host),
    };
    let acquirable_ms = cache.restored.as_ref().map_or(0, |_| RESTORE_WAIT_MS);
    let nonce = RandomState::new().hash_one(());
    let fresh = SingletonLease::new(id, status, nonce, acquirable_ms, cluster.now_ms());

    let mut leases = cluster.singleton_leases();
    let lease = leases
        .entry(application.metadata.uid.clone())
        .or_insert_with(|| fresh.clone());
    if lease.id != fresh.id {
        *lease = fresh;
    }
    lease.review(status, conditions, cluster.now_ms())
}

/// The names of the processes on `host` that must be ready for the singletons to work, root causes first.
fn required_processes(application: &Application, host: &HostId) -> Vec<String> {
    let id = application.id();
    let mut names = vec!["gateway".to_owned()];
    if application.declared_volume().is_some() {
        names.push(format!("{id}-{MOUNT_PROCESS}"));
    }

    let Some(placement) = application.status.placement.get(host) else {
        return names;
    };
    let DataCenterInstances { serving, idle } = application.status.instances_in(&placement.dc);
    for set in idle.into_iter().chain([serving]) {
        let workers = application
            .workers(host, set)
            .into_iter()
            .map(|group| (group.name, group.numbers));

        for (process, numbers) in workers.chain([(WEB, application.web_numbers(host, set))]) {
            if application.status.is_singleton(set, process)
                && application.displaced_set(&placement.dc, process) != Some(set)
            {
                names.extend(numbers.map(|number| format!("{id}-{number}")));
            }
        }
    }

    names
}

/// The hosts that can take the lease, nearest to the database's primary first. Drained hosts are listed only if no
/// other host is left.
fn candidates(cluster: &Cluster, cache: &ResourceCache, application: &Application) -> Vec<HostId> {
    let unit = unit_of(cache, application);
    // The singletons could not start without their database, and would then have to move to its primary.
    if application.spec.database && unit.is_none() {
        return Vec::new();
    }

    let next = plan(cluster, cache, application, None);
    let home = unit.map(|unit| &unit.status.home);
    let primary = unit.and_then(|unit| unit.status.host_in(&unit.status.home));
    let region = |dc: &DcId| cache.datacenters.get(dc).map(|record| &record.spec.region);

    let mut ranked = Vec::new();
    for (id, placement) in &application.status.placement {
        let Some((host, dc)) = cache
            .hosts
            .get(id)
            .zip(cache.datacenters.get(&placement.dc))
        else {
            continue;
        };
        let can_run = placement.can_mount || application.declared_volume().is_none();
        if !can_run || !cluster.is_reporting(id) || !next.placement.contains_key(id) {
            continue;
        }

        let is_drained = dc.status.drained.is_some()
            || !host.status.phase.accepts_clients()
            || next.leaving.contains(id);
        let distance = (
            primary != Some(id),
            home != Some(&placement.dc),
            home.and_then(region) != Some(&dc.spec.region),
        );
        ranked.push((is_drained, distance, id.clone()));
    }
    ranked.sort();

    let are_all_drained = ranked.iter().all(|(is_drained, ..)| *is_drained);
    ranked.retain(|(is_drained, ..)| are_all_drained || !is_drained);
    ranked.into_iter().map(|(.., id)| id).collect()
}

/// Exports the metric, and forgets the leases of purged applications.
fn sweep(cluster: &Cluster) {
    let known: Vec<String> = cluster.singleton_leases().keys().cloned().collect();
    let cache = cluster.unguarded_snapshot();

    let uids: BTreeSet<&String> = cache
        .applications
        .values()
        .map(|application| &application.metadata.uid)
        .collect();
    for uid in known.iter().filter(|uid| !uids.contains(uid)) {
        cluster.singleton_leases().remove(uid);
    }

    let wanted = cache
        .applications
        .values()
        .filter(|application| is_wanted(application));
    let samples = wanted.map(|application| {
        let status = application.status.singleton.as_ref();
        let labels = vec![("application", application.id().to_owned())];
        (labels, f64::from(status.is_some_and(|status| status.ready)))
    });
    cluster.metrics.set_gauge(
        "singleton_ready",
        "Whether all singletons of the application are ready",
        samples.collect(),
    );
}
