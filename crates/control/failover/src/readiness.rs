//! HTTP handlers for failover readiness and for the preflight checks that agents run.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_access::Action;
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::readiness::{PreflightCheck, PreflightRequest, PreflightStatus, Readiness};
use dujiang_api::{AuthzAttributes, Kind as _};
use dujiang_assignment::{Task, TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::authz::UnauthorizedBody;
use dujiang_control_core::caller::Operator;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_hosts::tasks;
use dujiang_service::routes;
use dujiang_types::Code;
use dujiang_unit::readiness::failover_readiness;
use serde_json::Value;

/// How long a failover preflight check may wait for an unreachable agent before it is reported as having no result.
const START_TIMEOUT: Duration = Duration::from_secs(15);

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
async fn get_readiness(State(cluster): State<Arc<Cluster>>) -> Json<Readiness> {
    let mut candidates = Vec::new();
    for (id, unit) in &cluster.unguarded_snapshot().units {
        let observed = ObservedState::of(&cluster, unit);
        let view = observed.view(unit, None);
        let lag = cluster.observed().progress(id);
        candidates.extend(
            unit.spec
                .replicas
                .iter()
                .map(|dc| failover_readiness(id, &view, &lag, dc)),
        );
    }

    Json(Readiness {
        at: cluster.now(),
        candidates,
    })
}

/// Has an agent check certificates and, optionally, test-promote a copy of its replica.
#[utoipa::path(post, path = "/v1/preflight-checks", tag = "platform", request_body = PreflightRequest,
    responses((status = 201, body = PreflightStatus), (status = 409, description = "The agent is running another check")))]
async fn create_preflight_check(
    State(cluster): State<Arc<Cluster>>,
    Operator(requested_by): Operator,
    body: UnauthorizedBody,
) -> ApiResult<(StatusCode, Json<PreflightStatus>)> {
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
    } = body.authorize_only_in(&cluster, scope).await?;

    let Some(host) = cluster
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

    tracing::info!(requested_by, %dc, %unit, test_promotion, "preflight check requested");
    let task = tasks::start_preflight(
        &cluster,
        &host,
        PreflightCheck {
            unit,
            test_promotion,
        },
    )
    .await?;

    Ok((StatusCode::CREATED, Json(status_of(&cluster, task)?)))
}

/// Returns the progress or result of a preflight check.
#[utoipa::path(get, path = "/v1/preflight-checks/{id}", tag = "platform", params(("id" = String, Path,)),
    responses((status = 200, body = PreflightStatus), (status = 404, description = "Expired, replaced by a later check, or interrupted")))]
async fn get_preflight_check(
    State(cluster): State<Arc<Cluster>>,
    Path(id): Path<String>,
) -> ApiResult<Json<PreflightStatus>> {
    let task = tasks::find_preflight(&cluster, &id).await?;
    let task = task.ok_or_else(|| ApiError::not_found("Preflight check", &id))?;

    status_of(&cluster, task).map(Json)
}

fn status_of(cluster: &Cluster, task: Task) -> ApiResult<PreflightStatus> {
    let (Work::Preflight(check), Some(host)) = (task.work, task.hosts.first()) else {
        return Err(ApiError::not_found("Preflight check", &task.id));
    };

    let mut findings = None;
    let progress = match tasks::state(cluster, host, &task.id) {
        TaskState::Running(Value::String(step)) => step,
        TaskState::Blocked(cause) if task.created_at + START_TIMEOUT < cluster.now() => {
            return Err(ApiError::new(
                Code::NotFound,
                format!("the preflight check has no result: {cause}"),
            ));
        }
        TaskState::Running(_) | TaskState::Blocked(_) => "waiting for the agent".to_owned(),
        TaskState::Succeeded(result) => {
            findings = serde_json::from_value(result).map_err(ApiError::internal)?;
            "done".to_owned()
        }
        TaskState::Failed(cause) => {
            return Err(ApiError::new(
                Code::NotFound,
                format!("the preflight check has no result: {cause}; start another"),
            ));
        }
    };

    Ok(PreflightStatus {
        id: task.id,
        unit: check.unit,
        progress,
        findings,
    })
}
