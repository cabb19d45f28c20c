//! HTTP handlers for webhooks, packages, run logs, the control of rollouts and delivery metrics.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::{Extension, Path, Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use data_encoding::HEXLOWER_PERMISSIVE;
use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::state_of;
use dujiang_control_core::router::Routes;
use dujiang_control_core::scopes::RequestScope;
use dujiang_control_core::shares::Activity;
use dujiang_control_core::{Cluster, body, proxy};
use dujiang_release::build::{BuildLog, BuildProgress};
use dujiang_release::dora::DeliveryMetrics;
use dujiang_release::operation::{RunPipeline, rollout_of};
use dujiang_release::pipeline::{PipelineSpec, WEBHOOK_SECRET};
use dujiang_release::release::{Release, ReleaseOrigin, ReleaseSpec};
use dujiang_service::routes;
use dujiang_types::keys::KeyName;
use dujiang_types::{AppId, Code, Scope};
use ring::hmac;
use serde::Deserialize;
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use crate::support::{LayerQuery, is_trusted_uploader, send_layer};
use crate::{artifacts, copies, deploy, source};

/// The HTTP header in which Gitea and GitHub sign a webhook request. Its value is `sha256=` followed by the HMAC of the
/// body in hexadecimal.
const SIGNATURE_HEADER: &str = "x-hub-signature-256";
/// How many times a handler tries a write that conflicts with a running workflow.
const ATTEMPTS: usize = 8;

pub(crate) fn routes(all: &mut Routes) {
    all.add(Action::WebhooksReceive, routes!(receive_webhook));
    all.add(Action::ReleasesCreate, routes!(upload_release));
    all.add(Action::ResourcesWrite, routes!(upload_source));
    all.add(Action::ReleasesPromote, routes!(control_operation));
    all.add(Action::LogsRead, routes!(get_run_log));
    all.add(Action::ResourcesRead, routes!(get_delivery_metrics));
    all.add(Action::ResourcesRead, routes!(download_release));
    all.add(Action::DiscoveryRead, routes!(get_release_key));
}

/// Starts a pipeline run if the branch has a new commit. The server checks the body's signature but ignores its
/// content, so a replay or a forged commit has no effect.
#[utoipa::path(post, path = "/v1/pipelines/{name}/webhook", tag = "delivery",
    params(("name" = String, Path), ("X-Hub-Signature-256" = String, Header, description = "sha256= and the body's HMAC with WEBHOOK_SECRET")),
    request_body = Object, responses((status = 200, body = Object, description = "`run` names the new run, if there is one")))]
async fn receive_webhook(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
    request: Request,
) -> ApiResult<Response> {
    if cluster.leader.term().is_none() {
        return proxy::anonymously_to_leader(&cluster, request).await;
    }

    let (parts, content) = request.into_parts();
    let content = body::read(content).await?;
    let secret = source::secrets(&cluster, &name)
        .await
        .ok()
        .and_then(|mut all| all.remove(WEBHOOK_SECRET));
    let signature = parts.headers.get(SIGNATURE_HEADER).and_then(|value| {
        HEXLOWER_PERMISSIVE
            .decode(value.as_bytes().strip_prefix(b"sha256=")?)
            .ok()
    });

    let key = secret
        .filter(|secret| !secret.0.is_empty())
        .map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes()));
    if key
        .zip(signature)
        .is_none_or(|(key, signature)| hmac::verify(&key, &content, &signature).is_err())
    {
        return Err(ApiError::new(
            Code::Forbidden,
            format!(
                "X-Hub-Signature-256 is missing, or does not match the pipeline's secret {WEBHOOK_SECRET}"
            ),
        ));
    }

    // The slot bounds the processes that replayed webhooks can start.
    let pipeline = cluster.require::<PipelineSpec>(&name).await?;
    let _slot = Activity::Webhook.try_start(&cluster, pipeline.scope())?;
    Ok(Json(json!({"run": source::poll(&cluster, &name).await?})).into_response())
}

/// Creates an unverified release from a package, as `dujiang release create` builds it. The pipeline must allow uploads.
#[utoipa::path(put, path = "/v1/pipelines/{name}/content", tag = "delivery", params(("name" = String, Path,)),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 201, body = Release)))]
async fn upload_release(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    body: Body,
) -> ApiResult<Response> {
    let pipeline = cluster.require::<PipelineSpec>(&name).await?;
    if !pipeline.spec.allow_uploads {
        return Err(rejected(format!(
            "{} does not accept uploads; run the pipeline, or set `allow_uploads: true` in it",
            pipeline.name()
        )));
    }

    let staging = artifacts::receive(&cluster, body.into_data_stream()).await?;
    let release = artifacts::create(
        &cluster,
        &name,
        staging,
        ReleaseOrigin::UnverifiedUpload,
        caller.person(),
        is_trusted_uploader(&cluster, &caller),
    )
    .await?;
    copies::replicate(&cluster, &release).await?;

    let name = retry_conflicts(|| async {
        let (name, txn) = artifacts::number(&cluster, release.clone()).await?;
        cluster.commit(txn).await.map(|_| name)
    });

    Ok((
        StatusCode::CREATED,
        Json(cluster.require::<ReleaseSpec>(&name.await?).await?),
    )
        .into_response())
}

/// Builds a release of an application from a tar archive of its source, as `dujiang app deploy` sends it. Returns the run.
#[utoipa::path(put, path = "/v1/applications/{name}/content", tag = "delivery", params(("name" = String, Path,)),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 201, body = Operation)))]
async fn upload_source(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Extension(RequestScope(scope)): Extension<RequestScope>,
    Path(name): Path<AppId>,
    body: Body,
) -> ApiResult<(StatusCode, Json<Operation>)> {
    let environment = scope.unwrap_or_else(Scope::built_in);
    let run = deploy::start(&cluster, &caller, &name, &environment, body).await?;

    Ok((StatusCode::CREATED, Json(run)))
}

async fn retry_conflicts<T, F: Future<Output = ApiResult<T>>>(
    attempt: impl Fn() -> F,
) -> ApiResult<T> {
    for _ in 1..ATTEMPTS {
        match attempt().await {
            Err(error) if error.0.code == Code::RevisionConflict => {}
            result => return result,
        }
    }
    attempt().await
}

/// Downloads a release's package, after verifying its signature.
#[utoipa::path(get, path = "/v1/releases/{name}/content", tag = "delivery", params(("name" = String, Path,), LayerQuery),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
pub(crate) async fn download_release(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
    Query(layer): Query<LayerQuery>,
) -> ApiResult<Response> {
    let package =
        artifacts::open(&cluster, &cluster.require::<ReleaseSpec>(&name).await?.spec).await?;
    send_layer(package, layer).await
}

/// Returns the public key that verifies new releases, in PEM. `GET /v1/keys` also has the earlier keys.
#[utoipa::path(get, path = "/v1/release-key", tag = "delivery", responses((status = 200, body = String, content_type = "text/plain")))]
async fn get_release_key(State(cluster): State<Arc<Cluster>>) -> String {
    let keys = cluster.public_keys();
    keys.active(KeyName::ReleaseSigning).public.clone()
}

/// Returns the operation `name` if it is a run or a rollout of this pipeline, and fails with 404 otherwise.
async fn own_operation(cluster: &Cluster, pipeline: &str, name: &str) -> ApiResult<Operation> {
    let operation = cluster.require::<OperationSpec>(name).await?;
    let is_own = operation.spec.target.name == pipeline
        && (operation.spec.is::<RunPipeline>() || rollout_of(&operation.spec).is_some());
    if !is_own {
        return Err(ApiError::not_found(OperationSpec::KIND, name));
    }
    Ok(operation)
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct LogRange {
    /// The position in the log from which to read. Pass the `next` value of the previous response, or omit it to start
    /// at the beginning.
    offset: Option<u64>,
}

/// Returns a part of a run's log, from the host that ran it.
#[utoipa::path(get, path = "/v1/pipelines/{name}/operations/{id}/log", tag = "delivery",
    params(("name" = String, Path), ("id" = String, Path), LogRange), responses((status = 200, body = BuildLog)))]
async fn get_run_log(
    State(cluster): State<Arc<Cluster>>,
    Path((name, id)): Path<(String, String)>,
    Query(range): Query<LogRange>,
) -> ApiResult<Json<BuildLog>> {
    let BuildProgress { host, .. } = state_of(&own_operation(&cluster, &name, &id).await?)?;
    let offset = range.offset.unwrap_or_default();
    if host.is_empty() {
        return Ok(Json(BuildLog {
            text: String::new(),
            next: offset,
        }));
    }

    let response = source::download(&cluster, &host, &format!("{name}/{id}/log/{offset}")).await?;
    response.json().await.map(Json).map_err(ApiError::internal)
}

/// Whether to pause, resume or cancel a pipeline run or a rollout.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ControlVerb {
    Pause,
    Resume,
    Cancel,
}

/// The body of a request that pauses, resumes or cancels a pipeline run or a rollout.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct OperationControl {
    verb: ControlVerb,
}

/// Pauses, resumes or cancels a pipeline run or a rollout. Unlike the generic endpoints for operations, this endpoint
/// is open to application teams.
#[utoipa::path(post, path = "/v1/pipelines/{name}/operations/{id}", tag = "delivery", params(("name" = String, Path), ("id" = String, Path)),
    request_body = OperationControl, responses((status = 200, body = Operation)))]
async fn control_operation(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
    body::Json(OperationControl { verb }): body::Json<OperationControl>,
) -> ApiResult<Json<Operation>> {
    let transition = match verb {
        ControlVerb::Pause => dujiang_workflow::pause,
        ControlVerb::Resume => dujiang_workflow::resume,
        ControlVerb::Cancel => dujiang_workflow::cancel,
    };
    let updated = retry_conflicts(|| async {
        let mut operation = own_operation(&cluster, &name, &id).await?;
        transition(&mut operation, &caller.name, cluster.now())?;
        cluster.save(operation).await
    });

    updated.await.map(Json)
}

/// Returns the four DORA metrics of a pipeline's last stage over 30 days.
#[utoipa::path(get, path = "/v1/pipelines/{name}/metrics", tag = "delivery", params(("name" = String, Path,)),
    responses((status = 200, body = DeliveryMetrics)))]
async fn get_delivery_metrics(
    State(cluster): State<Arc<Cluster>>,
    Path(name): Path<String>,
) -> ApiResult<Json<DeliveryMetrics>> {
    Ok(Json(DeliveryMetrics::of(
        &cluster
            .require::<PipelineSpec>(&name)
            .await?
            .status
            .deployments,
        cluster.now(),
    )))
}
