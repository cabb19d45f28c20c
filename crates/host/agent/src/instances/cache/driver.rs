//! The task that drives the host's server of one durable cache, and publishes the server's report.
//!
//! The task watches the assignment itself, because fencing must not wait for the agent's main loop.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::storage::cache::CacheReport;
use dujiang_pki::ApplicationKey;
use dujiang_redis::{Directive, Error, Server};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_service::retry::LastError;
use dujiang_types::AppId;
use dujiang_unit::Timing;
use jiff::Timestamp;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::backup::CacheAccess;
use crate::assignment::ResourceCache;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time limit for one reconciliation of a cache server, which an unresponsive server could otherwise block forever.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const SEAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for sidecars to read their refusals before a sealed server closes their connections.
const STOP_DELAY: Duration = Duration::from_millis(250);

/// The servers of the host's durable caches, as the rest of the agent sees them.
#[derive(Debug, Default)]
pub(crate) struct DurableCaches {
    pub(crate) reports: Mutex<BTreeMap<AppId, CacheReport>>,
    /// How tasks reach the servers, as the main loop has last described them.
    pub(crate) access: Mutex<BTreeMap<AppId, CacheAccess>>,
}

/// What the drivers of the host's durable cache servers share.
#[derive(Debug, Clone)]
pub(crate) struct CacheContext {
    pub(crate) caches: Arc<DurableCaches>,
    /// When the last report that the leader accepted was sent, in milliseconds of `CLOCK_BOOTTIME`.
    pub(crate) leader_seen_ms: Arc<AtomicU64>,
    pub(crate) resources: watch::Receiver<ResourceCache>,
    pub(crate) report_now: Arc<Notify>,
}

/// The versions of an application's key that its durable cache server should accept, and the versions that the server
/// has loaded.
#[derive(Debug)]
struct DriverKeys {
    desired: Vec<ApplicationKey>,
    /// The key versions that the cache server has loaded, or will load before it admits any client.
    loaded: Vec<ApplicationKey>,
}

#[derive(Debug)]
pub(super) struct CacheDriver {
    keys: Arc<Mutex<DriverKeys>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl CacheDriver {
    /// Starts the task. `discarded_at` is the time at which the server's damaged data was set aside, for the reports.
    pub(super) fn start(
        mut context: CacheContext,
        id: AppId,
        mut server: Server,
        desired: Vec<ApplicationKey>,
        discarded_at: Option<Timestamp>,
    ) -> Self {
        let keys = Arc::new(Mutex::new(DriverKeys {
            desired,
            loaded: Vec::new(),
        }));
        let task_keys = Arc::clone(&keys);
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(context.drive(&id, &mut server, &task_keys, discarded_at)) => {}
                _ = stopped => {}
            }

            // Withdraw the report, so that this server is not elected again.
            context.publish(&id, None);
            let _ = timeout(SEAL_TIMEOUT, Box::pin(server.seal())).await;
            sleep(STOP_DELAY).await;
        });

        Self { keys, stop, task }
    }

    /// Sets the versions of the application's key that the cache server should accept. Returns whether the server has
    /// already loaded exactly those versions.
    pub(super) fn set_keys(&self, desired: &[ApplicationKey]) -> bool {
        let mut keys = lock(&self.keys);
        keys.desired = desired.to_vec();
        keys.loaded == desired
    }

    /// Ends the task that drives a durable cache server. The task withdraws the server's report, and seals the server
    /// against further writes if it is the primary. Call this before the server's process is stopped.
    pub(super) async fn stop(self) {
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

impl CacheContext {
    /// Tells the agent's tasks how to reach the servers of the durable caches.
    pub(super) fn publish_access(&self, access: BTreeMap<AppId, CacheAccess>) {
        *lock(&self.caches.access) = access;
    }

    /// Whether the application's cache server has answered the driver's last request.
    pub(super) fn is_reporting(&self, id: &AppId) -> bool {
        lock(&self.caches.reports).contains_key(id)
    }

    async fn drive(
        &mut self,
        id: &AppId,
        server: &mut Server,
        keys: &Mutex<DriverKeys>,
        discarded_at: Option<Timestamp>,
    ) {
        let mut last_error = LastError::default();
        loop {
            let resources = self.resources.borrow_and_update().clone();
            let desired = lock(keys).desired.clone();
            if let Some(directive) = self.directive(&resources, id, &desired) {
                let step = timeout(STEP_TIMEOUT, server.reconcile(directive)).await;
                let result = step.unwrap_or_else(|elapsed| Err(elapsed.into()));

                let is_down = matches!(&result, Err(Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused);
                if result.is_ok() || is_down {
                    lock(keys).loaded.clone_from(&desired);
                }

                match &result {
                    Ok(_) => last_error.clear(),
                    Err(error) if last_error.is_new(&error.to_string()) => {
                        tracing::info!(application = %id, %error, "the cache server is not available");
                    }
                    Err(_) => {}
                }
                let report = result.ok().map(|report| CacheReport {
                    discarded_at,
                    ..report
                });
                self.publish(id, report);
            }

            let changed = self
                .resources
                .wait_for(|new| new.caches.get(id) != resources.caches.get(id));
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, changed).await {
                return;
            }
        }
    }

    fn directive<'a>(
        &self,
        resources: &'a ResourceCache,
        id: &AppId,
        keys: &'a [ApplicationKey],
    ) -> Option<Directive<'a>> {
        let profile = resources.platform.timing;
        let spec = resources.applications.get(id)?.spec.cache?;

        Some(Directive {
            status: resources.caches.get(id)?.as_ref(),
            is_current: resources.synced,
            keys,
            memory_mib: spec.memory_mib,
            keyspace_events: spec.keyspace_events.unwrap_or_default(),
            eviction: spec.eviction.unwrap_or_default(),
            now_ms: boottime_ms(),
            leader_seen_ms: self.leader_seen_ms.load(Ordering::Relaxed),
            lease_ms: Timing::of(profile).lease_ms,
        })
    }

    /// Stores or removes the report of an application's cache server. If the report's marker or sync set has changed, the agent
    /// reports at once, because an election may be waiting.
    fn publish(&self, id: &AppId, report: Option<CacheReport>) {
        let marks = |report: &CacheReport| (report.marker, report.sync_version);
        let current = report.as_ref().map(marks);
        let mut reports = lock(&self.caches.reports);
        let previous = match report {
            Some(report) => reports.insert(id.clone(), report),
            None => reports.remove(id),
        };

        if previous.as_ref().map(marks) != current {
            self.report_now.notify_one();
        }
    }
}
