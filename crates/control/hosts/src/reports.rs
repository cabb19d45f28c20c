//! The latest work report of each host. Like all reports, work reports are in memory only, and hosts send them again
//! after a server restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_assignment::WorkReport;
use dujiang_control_core::Cluster;
use dujiang_types::HostId;
use tokio::sync::watch;

type ByHost = BTreeMap<HostId, Arc<WorkReport>>;

/// The latest work report of each host, held as an extension of the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkReports(watch::Sender<ByHost>);

impl WorkReports {
    /// Keeps a host's work report in memory, and notifies the controllers. The report is ignored if a later report from
    /// the same run of the agent has already arrived.
    pub(crate) fn record(&self, cluster: &Cluster, host: &HostId, report: WorkReport) {
        self.0.send_if_modified(|reports| {
            let is_newer = reports.get(host).is_none_or(|last| {
                last.session != report.session || last.sequence < report.sequence
            });
            if is_newer {
                cluster
                    .observed()
                    .work_sessions
                    .insert(host.clone(), report.session.clone());
                reports.insert(host.clone(), Arc::new(report));
            }
            is_newer
        });

        cluster.events.agent_reported(host);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<ByHost> {
        self.0.subscribe()
    }

    pub(crate) fn forget(&self, host: &str) {
        self.0
            .send_modify(|reports| reports.retain(|id, _| id.as_str() != host));
    }

    /// Returns a host's latest work report, however old, or `None` if this server has received none. The outcome of a
    /// finished task in that report remains true.
    pub(crate) fn last(&self, host: &HostId) -> Option<Arc<WorkReport>> {
        self.0.borrow().get(host).cloned()
    }
}

/// The host's latest report on its tasks, databases and storage; `None` unless the agent process that sent the report
/// is still reporting.
pub fn work_report(cluster: &Cluster, host: &HostId) -> Option<Arc<WorkReport>> {
    let report = cluster.extension::<WorkReports>().last(host)?;
    let is_same_agent = cluster.observed().agents.get(host)?.report.session == report.session;

    (is_same_agent && cluster.is_reporting(host)).then_some(report)
}

/// The reason why the process `name` is not ready according to the host's last report; `None` if the process is ready.
pub(crate) fn instance_fault(cluster: &Cluster, host: &HostId, name: &str) -> Option<String> {
    let observed = cluster.observed();
    let report = observed
        .agents
        .get(host)
        .and_then(|seen| seen.report.instances.get(name));

    let cause = match report {
        Some(report) if report.ready => return None,
        Some(InstanceReport {
            failure: Some(failure),
            ..
        }) => failure,
        Some(report) if report.waiting => &report.note,
        // The note of a starting process changes too often to be stored.
        Some(_) => "not ready",
        None => "it has not started",
    };
    Some(format!("{name}: {cause}"))
}
