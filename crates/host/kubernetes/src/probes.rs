//! Observes the readiness of Pods directly, without the Kubernetes API.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::member_set::MemberReport;
use dujiang_api::process::ProcessType;
use dujiang_api::report::InstanceReport;
use dujiang_service::process::HEADER_REPORT;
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

        report.member = response.as_ref().and_then(member_report);
        report.ready = response.is_some_and(|response| response.status().is_success());
        report.failure.take_if(|_| report.ready);

        let result = match &report.member {
            _ if report.ready => "ready",
            Some(member) if !member.health.reason.is_empty() => &member.health.reason,
            _ => "the readiness probe fails",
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

/// The reports while the Kubernetes API fails with `error`. An instance stays ready for as long as its Pod answers every
/// probe. Otherwise an outage of the API would make the control plane take a healthy singleton from its host.
pub(crate) async fn reports_without_cluster(
    client: &reqwest::Client,
    state: &DesiredState,
    mut previous: Reports,
    error: &ClusterError,
) -> Reports {
    let mut probes = Vec::new();
    for workload in &state.workloads {
        let revision = workload.set.revision;

        for name in workload.instance_names() {
            let last = previous
                .remove(&name)
                .filter(|last| last.ready && last.revision == revision);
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
