//! The controller of durable caches: creates their records, and feeds the reports of agents to the state machine.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::storage::cache::{CacheReport, DurableCacheSpec, READY, REPLICATED};
use dujiang_assignment::cache_failover::{CacheHost, CacheView, ElectionTimer, stopped};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::new_object;
use dujiang_control_core::cache::Transaction;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON, Settings};
use dujiang_control_core::error::ApiResult;
use dujiang_service::lock;
use dujiang_types::{AppId, HostId};

use crate::placement::plan;

/// How often the controller examines the agents' reports about a durable cache, to decide whether its primary must
/// change.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often the reports about a durable cache are examined during a switchover. The interval is short because sidecars
/// hold commands meanwhile.
const SWITCHOVER_INTERVAL: Duration = Duration::from_millis(50);
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The controller of durable caches. Its queue keys are application ids, and [`SINGLETON`] for the metrics.
#[derive(Debug, Default)]
pub(crate) struct CacheController {
    timers: Mutex<BTreeMap<String, ElectionTimer>>,
}

impl CacheController {
    pub(crate) const SETTINGS: Settings =
        Settings::new("caches").backoff_max(Duration::from_secs(2));
}

impl Controller for CacheController {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
            queue.add_all(cluster.unguarded_snapshot().applications.keys());
        }

        let durable = event
            .written::<ApplicationSpec>()
            .filter(|application| application.spec.has_durable_cache());
        queue.add_all(durable.map(Application::id));
        queue.add_all(event.changed::<DurableCacheSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        if id == SINGLETON {
            export_metrics(cluster);
            return Ok(Action::RequeueAfter(METRICS_INTERVAL));
        }

        let mut timer = lock(&self.timers).remove(id).unwrap_or_default();
        let resources = cluster.unguarded_snapshot();
        let Some(application) = resources
            .get::<ApplicationSpec>(id)
            .filter(|application| application.spec.has_durable_cache())
        else {
            return Ok(Action::Done);
        };
        let Some(stored) = resources.get::<DurableCacheSpec>(id) else {
            return Transaction::new().run(create(cluster, id)).await;
        };

        let mut cache = stored.clone();
        let action = if application.runs_cache() {
            cache.status = observe(cluster, application).decide(&stored.status, &mut timer);
            lock(&self.timers).insert(id.to_owned(), timer);
            Action::RequeueAfter(if cache.status.sealing {
                SWITCHOVER_INTERVAL
            } else {
                CHECK_INTERVAL
            })
        } else {
            cache.status = stopped(&stored.status, cluster.now());
            Action::Done
        };

        if cache.status != stored.status {
            let status = cluster.save(cache).await?.status;
            if status.epoch != stored.status.epoch {
                let primary = status.primary.as_ref().map(HostId::as_str);
                tracing::info!(application = id, epoch = %status.epoch, primary, "elected the primary of a cache");
            }
        }

        Ok(action)
    }
}

/// Creates the record of an application's durable cache. The surrounding transaction makes the creation conflict with a
/// concurrent deletion of the application.
async fn create(cluster: &Cluster, id: &str) -> ApiResult<Action> {
    let reader = cluster.cache.read().await?;
    let Some(application) = reader.get::<ApplicationSpec>(id) else {
        return Ok(Action::Done);
    };

    if application.is_active() && application.spec.has_durable_cache() {
        let spec = DurableCacheSpec {
            application_uid: application.metadata.uid.clone(),
        };
        let cache = new_object(application.name(), spec).in_scope(application.scope());
        cluster.save(cache).await?;
    }

    Ok(Action::Done)
}

fn fresh_report(cluster: &Cluster, application: &str, host: &HostId) -> Option<CacheReport> {
    if !cluster.is_reporting(host) {
        return None;
    }

    let id = AppId::new(application).ok()?;
    cluster
        .observed()
        .agents
        .get(host)?
        .report
        .caches
        .get(&id)
        .cloned()
}

fn observe(cluster: &Cluster, application: &Application) -> CacheView {
    let resources = cluster.unguarded_snapshot();
    let next = plan(cluster, &resources, application, None);
    let hosts = application
        .status
        .placement
        .iter()
        .filter_map(|(id, placement)| {
            let host = resources.hosts.get(id)?;
            let dc = resources.datacenters.get(&placement.dc)?;
            let state = CacheHost {
                dc: placement.dc.clone(),
                address: host.spec.socket(placement.cache_port),
                is_leaving: next.leaving.contains(id) || !next.placement.contains_key(id),
                is_drained: dc.status.drained.is_some() || !host.status.phase.accepts_clients(),
                report: fresh_report(cluster, application.id(), id),
            };

            Some((id.clone(), state))
        });

    let timing = cluster.timing();
    CacheView {
        data_centers: application.spec.data_centers.clone(),
        hosts: hosts.collect(),
        unclean_failover: application
            .spec
            .cache
            .is_some_and(|cache| cache.unclean_failover),
        failover_after_ms: timing.lease_ms + timing.margin_ms,
        now_ms: cluster.now_ms(),
        now: cluster.now(),
    }
}

fn export_metrics(cluster: &Cluster) {
    let resources = cluster.unguarded_snapshot();
    let mut ready = Vec::new();
    let mut replicated = Vec::new();
    let mut lag = Vec::new();
    let mut memory = Vec::new();

    for cache in resources.caches.values() {
        let application = resources.get::<ApplicationSpec>(cache.id());
        let Some(application) = application.filter(|application| application.is_active()) else {
            continue;
        };

        let status = &cache.status;
        let label = || ("application", cache.id().to_owned());
        ready.push((vec![label()], f64::from(status.meets(READY))));
        if application.spec.data_centers.len() > 1 {
            replicated.push((vec![label()], f64::from(status.meets(REPLICATED))));
        }

        let primary = status.primary.as_ref();
        if let Some(report) = primary.and_then(|host| fresh_report(cluster, cache.id(), host)) {
            memory.push((vec![label()], f64::from(report.used_kib) * 1024.0));
            for (host, lag_ms) in report.lag_ms {
                let labels = vec![label(), ("replica", host.to_string())];
                lag.push((labels, Duration::from_millis(lag_ms).as_secs_f64()));
            }
        }
    }

    let metrics = &cluster.metrics;
    metrics.set_gauge(
        "durable_cache_ready",
        "Whether the primary accepts commands",
        ready,
    );
    metrics.set_gauge(
        "durable_cache_replicated",
        "Whether a replica in another data center is in sync",
        replicated,
    );
    metrics.set_gauge(
        "durable_cache_replication_lag_seconds",
        "Age of the oldest write that a replica has not acknowledged",
        lag,
    );
    metrics.set_gauge(
        "durable_cache_memory_bytes",
        "Memory that the primary uses",
        memory,
    );
}
