//! Periodic jobs of every server: audit summaries.

use std::sync::Arc;
use std::time::Duration;

use dujiang_control_core::Cluster;
use dujiang_control_core::controller::Periodic;
use jiff::Timestamp;

use crate::audit::AuditLog;

const AUDIT_SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) fn flush_audit_summaries(cluster: &Cluster) -> Periodic {
    let audit_log = cluster.extension::<Arc<AuditLog>>().clone();
    Periodic::new(AUDIT_SUMMARY_INTERVAL, move || {
        let audit_log = audit_log.clone();
        Box::pin(async move { Ok(audit_log.flush_summaries(Timestamp::now()).await?) })
    })
}
