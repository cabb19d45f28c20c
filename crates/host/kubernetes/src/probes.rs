//! Observes the readiness of Pods directly, without the Kubernetes API.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_api::application::member_set::MemberReport;
use dujiang_api::application::process::ProcessType;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_service::process::{HEADER_REPORT, unready_reason};
use dujiang_types::tolerant;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::cluster::ClusterError;
use crate::containers::POD_PORT;
use crate::manifests::DesiredState;
use crate::pods;
use crate::workload::Workload;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a Pod that has stopped being ready is still probed without the Kubernetes API. Later, its address may belong
/// to another Pod.
const ADDRESS_TTL: Duration = Duration::from_secs(30);

/// The report of each instance, by its name.
pub(crate) type Reports = BTreeMap<String, InstanceReport>;

/// Calls a Pod's `/readyz` and records the result in `report`. The agent probes Pods itself, because the kubelet has no
/// client certificate. With a `refusal` of its objects, the instance is not ready in any case.
pub(crate) async fn probe(
    client: &reqwest::Client,
    name: String,
    mut report: InstanceReport,
    refusal: Option<ClusterError>,
) -> (String, InstanceReport) {
    if !report.address.ip().is_unspecified() && report.address.port() != 0 {
        let response = client
            .get(format!("https://{}/readyz", report.address))
            .timeout(PROBE_TIMEOUT)
            .send()
            .await
            .ok();

        let reason = response.as_ref().and_then(unready_reason);
        report.member = response.as_ref().and_then(member_report);
        report.ready = response.is_some_and(|response| response.status().is_success());
        report.failure.take_if(|_| report.ready);

        let result = match &report.member {
            _ if report.ready => "ready",
            Some(member) if !member.health.reason.is_empty() => &member.health.reason,
            _ => reason.as_deref().unwrap_or("the readiness probe fails"),
        };
        report.note = format!("{}, {result}", report.note);
    }

    if let Some(refusal) = refusal {
        report.ready = false;
        report.failure = Some(refusal.to_string());
    }
    (name, report)
}

fn member_report(response: &reqwest::Response) -> Option<Box<MemberReport>> {
    tolerant::from_slice(response.headers().get(HEADER_REPORT)?.as_bytes()).ok()
}

/// The last report of each instance that was ready recently, and the time of that report.
#[derive(Debug, Default)]
pub(crate) struct RecentlyReady(BTreeMap<String, (InstanceReport, Instant)>);

impl RecentlyReady {
    pub(crate) fn record(&mut self, reports: &Reports) {
        self.0.retain(|_, (_, at)| at.elapsed() < ADDRESS_TTL);

        for (name, report) in reports.iter().filter(|(_, report)| report.ready) {
            self.0
                .insert(name.clone(), (report.clone(), Instant::now()));
        }
    }
}

/// The reports while the Kubernetes API fails with `error`. An instance stays ready for as long as its Pod answers
/// probes. Otherwise an outage of the API would make the control plane take a healthy singleton from its host.
pub(crate) async fn reports_without_cluster(
    client: &reqwest::Client,
    state: &DesiredState,
    recent: &RecentlyReady,
    error: &ClusterError,
) -> Reports {
    let mut probes = Vec::new();
    for workload in &state.workloads {
        let revision = workload.set.revision;

        for name in workload.instance_names() {
            let last = recent
                .0
                .get(&name)
                .map(|(last, _)| last.clone())
                .filter(|last| last.revision == revision);
            probes.push(async move {
                let confirmed = match last {
                    Some(last) => confirm(client, workload, last, error).await,
                    None => None,
                };
                let unknown = || pods::without_pod(format!("unknown: {error}"), revision);
                (name, confirmed.unwrap_or_else(unknown))
            });
        }
    }

    join_all(probes).await.into_iter().collect()
}

/// Returns a new report if the Pod that was ready in the report `last` is still ready.
async fn confirm(
    client: &reqwest::Client,
    workload: &Workload,
    mut last: InstanceReport,
    error: &ClusterError,
) -> Option<InstanceReport> {
    last.note = error.to_string();
    if workload.process_type != ProcessType::Worker {
        let (_, report) = probe(client, String::new(), last, None).await;
        return report.ready.then_some(report);
    }

    // A sidecar with a launcher listens only while its program runs. Another worker's sidecar outlasts the program.
    let connect = timeout(
        PROBE_TIMEOUT,
        TcpStream::connect((last.address.ip(), POD_PORT)),
    );
    let is_running = workload.has_launcher() && matches!(connect.await, Ok(Ok(_)));
    is_running.then_some(last)
}
