//! Periodic jobs of every server: policy reload and audit summaries.

use std::time::Duration;

use dujiang_cluster::controller::Periodic;
use jiff::Timestamp;

use crate::error::ApiError;
use crate::state::App;

const POLICY_RELOAD_INTERVAL: Duration = Duration::from_secs(2);
const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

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
