//! Receives the reports of agents and gateways, and grants leases to primaries.

use std::collections::BTreeMap;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_api::protocol::{AgentReply, AgentReport, GatewayReportRequest, Lease};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{DcId, Epoch, HostId, Revision, UnitId};
use futures_util::future::join_all;

use crate::body::Json;
use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Maximum length of an agent's session identifier.
const SESSION_LEN_MAX: usize = 64;

/// Records an agent's report and returns the granted leases.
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

    let renew = report.renew.clone();
    let term = app.leader.term();
    let needs_work_report = app.observed().work_sessions.get(&host) != Some(&report.session);

    // A reordered report is stale and renews no lease.
    let current = {
        let mut observed = app.observed();
        let current = observed.agent(&host, report, app.clock.instant());
        if current {
            observed.update_progress(&host, &app.cache(), app.now_ms());
        }
        current
    };

    let mut leases = BTreeMap::new();
    if current {
        app.events.agent_reported(&host);
        // Followers record reports but grant nothing. Grants run concurrently, so that no unit delays
        // another.
        let renewals = renew.into_iter().filter(|_| term.is_some());
        let grants = renewals.map(|(unit, epoch)| grant(&app, term, &host, &dc, unit, epoch));
        for granted in join_all(grants).await {
            leases.extend(granted?);
        }
    }

    let revision = app.cache().revision;
    Ok(axum::Json(AgentReply {
        is_leader: term.is_some(),
        leases,
        revision,
        needs_work_report,
    }))
}

/// Grants a lease if the committed unit allows it. The grant is recorded before the response, so that no
/// other replica is promoted until it expires.
///
/// Only the first grant of a term reads the store: afterwards only this server changes the lease holder, and
/// a slow store must not cost a lease.
async fn grant(
    app: &App,
    term: Option<Revision>,
    host: &HostId,
    dc: &DcId,
    unit: UnitId,
    epoch: Epoch,
) -> ApiResult<Option<(UnitId, Lease)>> {
    let cache = app.cache();
    let Some(watched) = cache
        .units
        .get(&unit)
        .filter(|unit| unit.status.host_in(dc) == Some(host))
    else {
        return Ok(None);
    };

    let cell = app.unit(&unit);
    if let Some(token) = cell.start_read() {
        let read = app.resources.get::<UnitSpec>(unit.as_str()).await?;
        let Some(record) = read else { return Ok(None) };
        cell.finish_read(&record, token);
    }

    cell.follow(watched);
    // Recheck after the store read: the next leader does not account for leases granted after this term.
    if app.leader.term() != term {
        return Ok(None);
    }

    let Some(lease_ms) = cell.grant(dc, epoch, app.now_ms()) else {
        return Ok(None);
    };

    app.metrics.leases_granted.inc();
    Ok(Some((
        unit,
        Lease {
            epoch,
            ttl_ms: app.leader.lease_ms(dc, lease_ms),
        },
    )))
}

/// Records a gateway's report.
#[utoipa::path(post, path = "/v1/gateways/{host}/report", tag = "gateways", params(("host" = String, Path,)),
    request_body = GatewayReportRequest, responses((status = 204)))]
pub(super) async fn gateway(
    State(app): State<App>,
    Path(host): Path<String>,
    Json(request): Json<GatewayReportRequest>,
) -> ApiResult<StatusCode> {
    let (host, _) = known_host(&app, &host)?;
    app.observed()
        .gateway(host.clone(), request.report, app.clock.instant());
    app.events.gateway_reported(&host);
    Ok(StatusCode::NO_CONTENT)
}

/// A host's name and data center. Only existing hosts may report, which bounds the observed state.
fn known_host(app: &App, name: &str) -> ApiResult<(HostId, DcId)> {
    let known = |host| Some((app.cache().hosts.get(&host)?.spec.dc.clone(), host));
    let (dc, host) = HostId::new(name)
        .ok()
        .and_then(known)
        .ok_or_else(|| ApiError::not_found("Host", name))?;
    Ok((host, dc))
}
