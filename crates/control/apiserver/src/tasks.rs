//! Background loops of every server: cache synchronization, leader election, policy reload and audit summaries.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{sleep, timeout};

use crate::cache::ResourceCache;
use crate::error::chain;
use crate::state::App;

/// A leader resigns if its controllers cannot run for this long. Its heartbeats would otherwise prevent every failover.
const WORKER_STALL_MAX: Duration = Duration::from_secs(10);
const WORKER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const POLICY_RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the cache and the routing table current. Returns only after a lasting store failure.
pub(crate) async fn sync_cache(app: App) -> dujiang_store::Error {
    let update_routes = |_: &ResourceCache, new: &ResourceCache| app.update_routes(new);
    let wake_controller = async {
        let mut snapshots = app.cache.watch();
        while snapshots.changed().await.is_ok() {
            app.wake.notify_one();
        }
        dujiang_store::Error::Closed
    };

    tokio::select! {
        error = app.cache.follow(&update_routes) => error,
        error = wake_controller => error,
    }
}

/// Campaigns whenever the leader times out. Runs on the lease thread.
pub(crate) async fn run_election(app: App) {
    if !app.store().is_shared() {
        return std::future::pending().await;
    }
    loop {
        let record = app.leader.vacancy().await;
        if !workers_respond(&app).await {
            continue;
        }

        // Before the campaign, so that the first decision already accounts for outstanding leases.
        app.reset_units();
        if app.leader.campaign(record).await {
            app.wake.notify_one();
            tokio::select! {
                () = app.leader.send_heartbeats() => {}
                () = workers_stalled(&app) => app.leader.resign(),
            }
        }
    }
}

async fn workers_respond(app: &App) -> bool {
    matches!(
        timeout(WORKER_STALL_MAX, app.workers.spawn(async {})).await,
        Ok(Ok(()))
    )
}

async fn workers_stalled(app: &App) {
    while workers_respond(app).await {
        sleep(WORKER_CHECK_INTERVAL).await;
    }
}

pub(crate) async fn reload_policies(app: App) {
    loop {
        sleep(POLICY_RELOAD_INTERVAL).await;
        let app = app.clone();
        if let Err(error) = tokio::task::spawn_blocking(move || app.policies.reload()).await {
            tracing::error!(%error, "cannot reload the policies");
        }
    }
}

pub(crate) async fn flush_audit_summaries(app: App) {
    loop {
        sleep(AUDIT_SUMMARY_INTERVAL).await;
        if let Err(error) = app.audit_log.flush_summaries(Timestamp::now()).await {
            tracing::error!(error = chain(&error), "cannot write audit summaries");
        }
    }
}
