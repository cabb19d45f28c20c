//! Receives the reports of agents and gateways.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_api::protocol::{AgentReply, AgentReport, GatewayReportRequest};
use dujiang_control_core::body::Json;
use dujiang_control_core::cluster::leases;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::{DcId, HostId};

use crate::state::App;

/// Maximum length of an agent's session identifier.
const SESSION_LEN_MAX: usize = 64;

/// Records an agent's report on the state of its host, and returns the leases that allow the host's primaries to keep
/// running.
#[utoipa::path(post, path = "/v1/agents/{host}/report", tag = "agents", params(("host" = String, Path,)),
    request_body = AgentReport, responses((status = 200, body = AgentReply)))]
pub(super) async fn agent(
    State(app): State<App>,
    Path(host): Path<String>,
    Json(report): Json<AgentReport>,
) -> ApiResult<axum::Json<AgentReply>> {
    let (host, dc) = known_host(&app, &host)?;
    if report.dc != dc {
        return Err(ApiError::invalid(format!(
            "dc: the report is about {}, not {dc}",
            report.dc
        )));
    }

    if report.session.is_empty() || report.session.len() > SESSION_LEN_MAX {
        return Err(ApiError::invalid(format!(
            "session: 1 to {SESSION_LEN_MAX} bytes"
        )));
    }

    leases::record_agent_report(&app, &host, report)
        .await
        .map(axum::Json)
}

/// Records the status report that a host's gateway sends to the control plane.
#[utoipa::path(post, path = "/v1/gateways/{host}/report", tag = "gateways", params(("host" = String, Path,)),
    request_body = GatewayReportRequest, responses((status = 204)))]
pub(super) async fn gateway(
    State(app): State<App>,
    Path(host): Path<String>,
    Json(request): Json<GatewayReportRequest>,
) -> ApiResult<StatusCode> {
    let (host, _) = known_host(&app, &host)?;
    app.record_gateway_report(&host, request.report);
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the ID and data center of the host `name`, or a "not found" error. Only existing hosts may send reports,
/// which bounds the memory that the reports occupy.
fn known_host(app: &App, name: &str) -> ApiResult<(HostId, DcId)> {
    let known = |host| {
        Some((
            app.unguarded_snapshot().hosts.get(&host)?.spec.dc.clone(),
            host,
        ))
    };
    let (dc, host) = HostId::new(name)
        .ok()
        .and_then(known)
        .ok_or_else(|| ApiError::not_found("Host", name))?;
    Ok((host, dc))
}
