//! The endpoints through which an agent watches its assignment and reports its work. An agent may call these endpoints
//! only for its own host.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dujiang_access::Action;
use dujiang_api::host::etcd_member::MemberReport;
use dujiang_api::status::HostView;
use dujiang_assignment::{PATCH_EVENT, SNAPSHOT_EVENT, WorkReport};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::stream::{Closed, respond};
use dujiang_control_core::{Cluster, body};
use dujiang_service::http::Disconnect;
use dujiang_service::routes;
use dujiang_types::{HostId, tolerant};

use crate::feed::AssignmentFeed;
use crate::reports::WorkReports;

pub(crate) fn routes(all: &mut Routes) {
    all.add(Action::AgentsReport, routes!(watch_assignment));
    all.add(Action::AgentsReport, routes!(report_work));
    all.add(Action::AgentsReport, routes!(get_agent_status));
}

/// Streams the host's assignment: a `snapshot` event, then a `patch` with the entries that each change has replaced or removed.
#[utoipa::path(get, path = "/v1/agents/{host}/watch", tag = "agents", params(("host" = String, Path,)),
    responses((status = 200, body = Object, content_type = "text/event-stream")))]
async fn watch_assignment(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Extension(disconnect): Extension<Disconnect>,
    Path(host): Path<HostId>,
) -> ApiResult<Response> {
    let mut patches = cluster
        .extension::<AssignmentFeed>()
        .subscribe(&cluster, host)
        .await?;

    respond(&cluster, &caller, disconnect, |sender| async move {
        let mut event = SNAPSHOT_EVENT;
        loop {
            let patch = tokio::select! {
                patch = patches.recv() => patch.ok_or(Closed)?,
                () = sender.closed() => return Err(Closed),
            };

            sender.send_json(event, None, &patch).await?;
            event = PATCH_EVENT;
        }
    })
}

/// Records the state of the host's tasks and databases. Unlike the report that renews leases, this report is sent only
/// when the state changes.
#[utoipa::path(post, path = "/v1/agents/{host}/assignment/report", tag = "agents", params(("host" = String, Path,)),
    request_body = Object, responses((status = 204)))]
async fn report_work(
    State(cluster): State<Arc<Cluster>>,
    Path(host): Path<HostId>,
    content: Body,
) -> ApiResult<StatusCode> {
    // Only existing hosts may report, which bounds the memory.
    if !cluster.unguarded_snapshot().hosts.contains_key(&host) {
        return Err(ApiError::not_found("Host", host.as_str()));
    }

    // Decoding a large outcome must not delay a failover.
    let json = body::read_up_to(content, WorkReport::BYTES_MAX).await?;
    let decoded = tokio::task::spawn_blocking(move || tolerant::from_slice(&json))
        .await
        .map_err(ApiError::internal)?;
    let report =
        decoded.map_err(|error| ApiError::invalid(format!("not a work report: {error}")))?;

    cluster
        .extension::<WorkReports>()
        .record(&cluster, &host, report);
    Ok(StatusCode::NO_CONTENT)
}

/// Returns whether this server receives the host's reports. `dujiang join` waits for that.
#[utoipa::path(get, path = "/v1/agents/{host}/status", tag = "agents", params(("host" = String, Path,)),
    responses((status = 200, body = HostView)))]
async fn get_agent_status(
    State(cluster): State<Arc<Cluster>>,
    Path(host): Path<HostId>,
) -> ApiResult<Json<HostView>> {
    let cache = cluster.unguarded_snapshot();
    let record = cache
        .hosts
        .get(&host)
        .ok_or_else(|| ApiError::not_found("Host", host.as_str()))?;
    let reporting = cluster.is_reporting(&host);
    let observed = cluster.observed();
    let seen = observed.agents.get(&host);
    let member = seen.and_then(|seen| seen.report.member.as_ref());

    Ok(Json(HostView {
        dc: record.spec.dc.clone(),
        phase: record.status.phase,
        credential_problem: None,
        unknown_units: Vec::new(),
        missing_ipv6_address: record.missing_ipv6_address(),
        disk_weights_not_enforced: seen
            .and_then(|seen| seen.report.disk_weights_not_enforced.clone()),
        version: observed.version_of(&host),
        member: MemberReport::of(&record.spec, if reporting { member } else { None }),
        reporting,
        age_ms: seen.map(|seen| cluster.age_ms(seen.at)),
    }))
}
