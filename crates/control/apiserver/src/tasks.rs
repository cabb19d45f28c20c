//! Periodic jobs of every server: audit summaries.

use std::time::Duration;

use dujiang_cluster::controller::Periodic;
use jiff::Timestamp;

use crate::state::App;

const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn flush_audit_summaries(app: &App) -> Periodic {
    let audit_log = app.audit_log.clone();
    Periodic::new(AUDIT_SUMMARY_INTERVAL, move || {
        let audit_log = audit_log.clone();
        Box::pin(async move { Ok(audit_log.flush_summaries(Timestamp::now()).await?) })
    })
}
