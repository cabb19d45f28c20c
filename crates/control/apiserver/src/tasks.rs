//! Background loops of every server: cache synchronization, leader election, policy reload and audit summaries.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{sleep, timeout};

use crate::cache::ResourceCache;
use crate::controller::Periodic;
use crate::error::ApiError;
use crate::state::App;

/// A leader resigns if its controllers cannot run for this long. Its heartbeats would otherwise prevent every failover.
const WORKER_STALL_MAX: Duration = Duration::from_secs(10);
const WORKER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const POLICY_RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps the cache and the routing table current. Returns only after a lasting store failure.
pub(crate) async fn sync_cache(app: App) -> dujiang_store::Error {
    let update_routes = |old: &ResourceCache, new: &ResourceCache| {
        if crate::routing::may_differ(old, new) {
            app.update_routes(new);
        }
    };
    app.cache.follow(&update_routes).await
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

pub(crate) fn reload_policies(app: &App) -> Periodic {
    let app = app.clone();
    Periodic::new(POLICY_RELOAD_INTERVAL, move || {
        let app = app.clone();
        let reload = tokio::task::spawn_blocking(move || app.policies.reload());
        Box::pin(async { reload.await.map_err(ApiError::internal) })
    })
}

pub(crate) fn flush_audit_summaries(app: &App) -> Periodic {
    let audit_log = app.audit_log.clone();
    Periodic::new(AUDIT_SUMMARY_INTERVAL, move || {
        let audit_log = audit_log.clone();
        Box::pin(async move { Ok(audit_log.flush_summaries(Timestamp::now()).await?) })
    })
}
