//! HTTP handlers for failover readiness and for the preflight checks that agents run.

use std::time::Instant;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_access::Action;
use dujiang_api::readiness::{PreflightCheck, PreflightRequest, PreflightStatus, Readiness};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{AuthzAttributes, Code, Kind as _};
use dujiang_apiserver::authz::UnauthorizedBody;
use dujiang_apiserver::caller::Operator;
use dujiang_apiserver::error::{ApiError, ApiResult, not_leader};
use dujiang_apiserver::router::Routes;
use dujiang_apiserver::state::App;
use dujiang_apiserver::unit_state::ObservedState;
use dujiang_unit::readiness::failover_readiness;
use jiff::Timestamp;
use utoipa_axum::routes;
use uuid::Uuid;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(Action::ReadinessRead, routes!(get_readiness));
    routes.add(Action::ReadinessRead, routes!(get_preflight_check));
    routes.add_deferred(
        Action::PreflightChecksCreate,
        routes!(create_preflight_check),
    );
}

/// Reports for every replica whether its unit could fail over to it now.
#[utoipa::path(get, path = "/v1/readiness", tag = "platform", responses((status = 200, body = Readiness)))]
async fn get_readiness(State(app): State<App>) -> Json<Readiness> {
    let mut candidates = Vec::new();
    for (id, unit) in &app.cache().units {
        let observed = ObservedState::of(&app, unit);
        let view = observed.view(unit, None);
        let lag = app.observed().progress(id);
        candidates.extend(
            unit.spec
                .replicas
                .iter()
                .map(|dc| failover_readiness(id, &view, &lag, dc)),
        );
    }

    Json(Readiness {
        at: Timestamp::now(),
        candidates,
    })
}

/// Has an agent check certificates and, optionally, test-promote a copy of its replica.
#[utoipa::path(post, path = "/v1/preflight-checks", tag = "platform", request_body = PreflightRequest,
    responses((status = 201, body = PreflightStatus), (status = 409, description = "The agent is running another check")))]
async fn create_preflight_check(
    State(app): State<App>,
    Operator(requested_by): Operator,
    body: UnauthorizedBody,
) -> ApiResult<(StatusCode, Json<Option<PreflightStatus>>)> {
    let scope = |request: &PreflightRequest| {
        let target = Some(UnitSpec::key(request.unit.as_str()));
        Ok(AuthzAttributes {
            target,
            data_centers: [request.dc.clone()].into(),
            ..AuthzAttributes::default()
        })
    };
    let PreflightRequest {
        unit,
        dc,
        test_promotion,
    } = body.authorize_only_in(&app, scope).await?;

    let Some(host) = app
        .require::<UnitSpec>(unit.as_str())
        .await?
        .status
        .host_in(&dc)
        .cloned()
    else {
        return Err(ApiError::new(
            Code::NotFound,
            format!("{dc} has no replica of {unit}"),
        ));
    };

    let check = PreflightCheck {
        id: format!("preflight-{}", Uuid::new_v4().simple()),
        unit,
        test_promotion,
    };
    let latest = app
        .observed()
        .agents
        .get(&host)
        .and_then(|agent| agent.report.preflight.clone());

    let mut queue = app.preflight();
    let now = Instant::now();
    queue
        .enqueue(&host, check.clone(), latest.as_ref(), now)
        .map_err(|reason| ApiError::new(Code::Rejected, reason))?;
    tracing::info!(requested_by, %dc, unit = %check.unit, test_promotion, id = check.id, "preflight check requested");
    Ok((StatusCode::CREATED, Json(queue.waiting(&check.id, now))))
}

/// Returns the progress or result of a preflight check.
#[utoipa::path(get, path = "/v1/preflight-checks/{id}", tag = "platform", params(("id" = String, Path,)),
    responses((status = 200, body = PreflightStatus), (status = 404, description = "Never started, or the agent restarted")))]
async fn get_preflight_check(
    State(app): State<App>,
    Path(id): Path<String>,
) -> ApiResult<Json<PreflightStatus>> {
    let reported = app.observed().agents.values().find_map(|agent| {
        agent
            .report
            .preflight
            .clone()
            .filter(|check| check.id == id)
    });
    match reported.or_else(|| app.preflight().waiting(&id, Instant::now())) {
        Some(status) => Ok(Json(status)),
        // Only the leader has the queue.
        None if app.leader.term().is_none() => Err(not_leader()),
        None => Err(ApiError::new(
            Code::NotFound,
            format!("preflight check {id:?} was not found"),
        )),
    }
}
