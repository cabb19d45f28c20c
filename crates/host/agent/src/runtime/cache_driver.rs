//! The task that drives the host's server of one durable cache, and publishes its report.
//!
//! It follows the assignment itself, because fencing must not wait for the agent's main loop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_api::AppId;
use dujiang_api::cache::CacheReport;
use dujiang_api::platform::TimingProfile;
use dujiang_redis::{Directive, Server};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_unit::Timing;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::cache::ResourceCache;
use crate::shared::Shared;
use crate::task::TaskContext;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Bounds one reconciliation, which a server could prolong at will.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
const SEAL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time for sidecars to read their refusals before a sealed server closes their connections.
const STOP_DELAY: Duration = Duration::from_millis(250);

/// What all drivers of a host share.
#[derive(Debug, Clone)]
pub(crate) struct DriverContext {
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
    report_now: Arc<Notify>,
}

#[derive(Debug)]
pub(super) struct CacheDriver {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl CacheDriver {
    pub(super) fn start(mut context: DriverContext, id: AppId, mut server: Server) -> Self {
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            tokio::select! {
                () = Box::pin(context.drive(&id, &mut server)) => {}
                _ = stopped => {}
            }

            // Without a report, it is not elected again.
            context.publish(&id, None);
            let _ = timeout(SEAL_TIMEOUT, Box::pin(server.seal())).await;
            sleep(STOP_DELAY).await;
        });

        Self { stop, task }
    }

    /// Seals the server if it is the primary. Call it before the process is stopped.
    pub(super) async fn stop(self) {
        let _ = self.stop.send(());
        let _ = self.task.await;
    }
}

impl DriverContext {
    pub(crate) fn new(shared: &Arc<Shared>, context: &TaskContext) -> Self {
        Self {
            shared: Arc::clone(shared),
            resources: context.resources.clone(),
            report_now: Arc::clone(&context.report_now),
        }
    }

    async fn drive(&mut self, id: &AppId, server: &mut Server) {
        let mut last_error = String::new();
        loop {
            let resources = self.resources.borrow_and_update().clone();
            if let Some(directive) = self.directive(&resources, id) {
                let step = timeout(STEP_TIMEOUT, server.reconcile(directive)).await;
                let result = step.unwrap_or_else(|elapsed| Err(elapsed.into()));

                match &result {
                    Ok(_) => last_error.clear(),
                    Err(error) if error.to_string() != last_error => {
                        tracing::info!(application = %id, %error, "the cache server is not available");
                        last_error = error.to_string();
                    }
                    Err(_) => {}
                }
                self.publish(id, result.ok());
            }

            let changed = self
                .resources
                .wait_for(|new| new.caches.get(id) != resources.caches.get(id));
            if let Ok(Err(_)) = timeout(POLL_INTERVAL, changed).await {
                return;
            }
        }
    }

    fn directive<'a>(&self, resources: &'a ResourceCache, id: &AppId) -> Option<Directive<'a>> {
        let profile = TimingProfile::of(resources.data_centers.values().map(AsRef::as_ref));

        Some(Directive {
            status: resources.caches.get(id)?.as_ref(),
            is_current: resources.synced,
            memory_mib: resources.applications.get(id)?.spec.cache?.memory_mib,
            now_ms: boottime_ms(),
            leader_seen_ms: self.shared.leader_seen_ms.load(Ordering::Relaxed),
            lease_ms: Timing::of(profile).lease_ms,
        })
    }

    /// Stores the report, and has it sent at once if an election may be waiting for it.
    fn publish(&self, id: &AppId, report: Option<CacheReport>) {
        let marker = report.as_ref().map(|report| report.marker);
        let mut reports = lock(&self.shared.caches);
        let previous = match report {
            Some(report) => reports.insert(id.clone(), report),
            None => reports.remove(id),
        };

        if previous.map(|report| report.marker) != marker {
            self.report_now.notify_one();
        }
    }
}
