//! Writes the audit entry for `dujiang store resume`. That command runs while the store is down, so the host's agent
//! reports the command afterwards.

use dujiang_access::audit::{AuditEvent, AuthMethod};
use dujiang_api::host::Host;
use dujiang_api::host::etcd_member::Resumption;
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::ApiResult;
use dujiang_types::HostId;

use crate::audit::{self, AuditContext};

const ACTION: &str = "store.resume";

/// The controller that audits each `dujiang store resume` that an agent reports. Its queue keys are host names.
pub(crate) struct ResumptionAudit;

/// Returns a control host with the store resumption that its agent reports, if that resumption has no audit entry yet.
fn unaudited(cluster: &Cluster, id: &HostId) -> Option<(Host, Resumption)> {
    let resumed = cluster
        .observed()
        .agents
        .get(id)?
        .report
        .member
        .as_ref()?
        .resumed
        .clone()?;
    let cache = cluster.unguarded_snapshot();
    let host = cache.hosts.get(id)?;

    let is_new = host.spec.control && host.status.store_resumed_at != Some(resumed.at);
    is_new.then(|| (host.clone(), resumed))
}

impl Controller for ResumptionAudit {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if let Event::AgentReport(id) = event
            && unaudited(cluster, id).is_some()
        {
            queue.add(id.as_str());
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let found = HostId::new(id).ok().and_then(|id| unaudited(cluster, &id));
        let Some((mut host, resumed)) = found else {
            return Ok(Action::Done);
        };

        let event = AuditEvent {
            action: ACTION.to_owned(),
            ..audit::event(
                &resumed.operator,
                AuthMethod::Certificate,
                host.spec.address,
                dujiang_access::Action::AgentsReport,
                &host.key(),
            )
        };
        host.status.store_resumed_at = Some(resumed.at);

        let (result, _) = AuditContext::scope(event, Box::pin(cluster.save(host))).await;
        result.map(|_| Action::Done)
    }
}
