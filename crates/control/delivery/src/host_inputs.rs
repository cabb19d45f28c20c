//! The endpoints from which an agent downloads build inputs and release packages, which are too large or too secret for
//! its assignment. A download is allowed only if the host's assignment refers to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Response};
use dujiang_access::Action;
use dujiang_assignment::Work;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::router::Routes;
use dujiang_hosts::assigned_work;
use dujiang_release::build::BuildRequest;
use dujiang_release::mirror::PackageMirrorSpec;
use dujiang_release::pipeline::{
    GIT_TOKEN, Pipeline, PipelineSpec, WEBHOOK_SECRET, is_implicit, selected_application,
    subject_id,
};
use dujiang_service::routes;
use dujiang_types::{Code, HostId};
use serde_json::json;

use crate::support::{LayerQuery, build_zone, send_package};
use crate::{artifacts, handlers, source, workspaces};

pub(crate) fn routes(all: &mut Routes) {
    all.add(Action::AgentsReport, routes!(get_task_input));
    all.add(Action::AgentsReport, routes!(download_task_source));
    all.add(Action::AgentsReport, routes!(download_assigned_release));
}

fn not_assigned(host: &HostId, id: &str) -> ApiError {
    ApiError::new(
        Code::Forbidden,
        format!("{id} is not in the assignment of {host}"),
    )
}

/// Returns the repository, secrets and standards for one of the host's pipeline tasks.
#[utoipa::path(get, path = "/v1/agents/{host}/tasks/{id}/input", tag = "agents",
    params(("host" = String, Path), ("id" = String, Path)), responses((status = 200, body = Object)))]
async fn get_task_input(
    State(cluster): State<Arc<Cluster>>,
    Path((host, id)): Path<(HostId, String)>,
) -> ApiResult<Response> {
    // The agent may watch a server that is ahead of this one.
    let cache = cluster.cache.linearizable().await?;

    match assigned_work(&cache, &host, &id) {
        Some(Work::ResolveBranch { pipeline }) => {
            let pipeline = cluster.require::<PipelineSpec>(pipeline.as_str()).await?;
            Ok(Json(source::repository(&cluster, &pipeline).await?).into_response())
        }
        Some(Work::Build {
            pipeline,
            commit,
            run,
        }) => {
            let pipeline = cluster.require::<PipelineSpec>(pipeline.as_str()).await?;
            Ok(
                Json(build_request(&cluster, pipeline, run.as_str(), commit).await?)
                    .into_response(),
            )
        }
        _ => Err(not_assigned(&host, &id)),
    }
}

async fn build_request(
    cluster: &Cluster,
    pipeline: Pipeline,
    run: &str,
    commit: String,
) -> ApiResult<BuildRequest> {
    let mut repository = None;
    let mut secrets = BTreeMap::new();
    let mut cache_owner = None;
    if is_implicit(&pipeline) {
        cache_owner = Some(workspaces::owner_of_cache(cluster, &pipeline, run).await?);
    } else {
        repository = Some(source::repository(cluster, &pipeline).await?);
        secrets = source::secrets(cluster, pipeline.id()).await?;
        secrets.retain(|name, _| ![GIT_TOKEN, WEBHOOK_SECRET].contains(&name.as_str()));
    }

    let mut mirrors = if cluster.unguarded_snapshot().settings().production {
        BTreeMap::new()
    } else {
        PackageMirrorSpec::public()
    };
    for mirror in cluster.unguarded_snapshot().list::<PackageMirrorSpec>() {
        mirrors.insert(mirror.name().to_owned(), mirror.spec.clone());
    }

    // The runner evaluates rules without a sandbox. A tenant's own rules run in this server's sandbox instead, before
    // the release is signed.
    let mut rulebook =
        dujiang_standards_service::rulebook(&cluster.cache.read().await?, pipeline.scope())?;
    rulebook.tenant_standards.clear();

    let environment = pipeline
        .spec
        .stages
        .last()
        .map(|stage| stage.scope(pipeline.scope()));
    Ok(BuildRequest {
        subject: subject_id(&pipeline).to_owned(),
        zone: build_zone(cluster, &pipeline).await?,
        pipeline_uid: pipeline.metadata.uid.clone(),
        cache_owner,
        repository,
        mirrors,
        commit,
        secrets,
        rulebook: json!(rulebook),
        environment,
        scope: pipeline.scope().clone(),
        application: selected_application(&pipeline).map(str::to_owned),
        workspace: workspaces::shared(cluster, &pipeline, run).await?,
        is_layered: true,
    })
}

/// Downloads the uploaded source for one of the host's builds. Only the server that received the upload has the source.
#[utoipa::path(get, path = "/v1/agents/{host}/tasks/{id}/content", tag = "agents",
    params(("host" = String, Path), ("id" = String, Path)),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_task_source(
    State(cluster): State<Arc<Cluster>>,
    Path((host, id)): Path<(HostId, String)>,
) -> ApiResult<Response> {
    let cache = cluster.cache.linearizable().await?;
    let Some(Work::Build { run, .. }) = assigned_work(&cache, &host, &id) else {
        return Err(not_assigned(&host, &id));
    };

    let source = artifacts::store(&cluster).source(run.as_str());
    if !source.exists() {
        return Err(rejected(
            "this server does not have the upload; deploy again",
        ));
    }
    send_package(source).await
}

/// Downloads the package of a release that one of the host's applications runs.
#[utoipa::path(get, path = "/v1/agents/{host}/releases/{id}/content", tag = "agents",
    params(("host" = String, Path), ("id" = String, Path), LayerQuery),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_assigned_release(
    State(cluster): State<Arc<Cluster>>,
    Path((host, id)): Path<(HostId, String)>,
    layer: Query<LayerQuery>,
) -> ApiResult<Response> {
    let cache = cluster.cache.linearizable().await?;
    let is_assigned = cache
        .applications
        .values()
        .filter(|application| application.runs_on(&host))
        .any(|application| {
            let running = application
                .status
                .revisions
                .iter()
                .filter_map(|revision| revision.template.release.as_ref());
            running
                .chain(&application.spec.release)
                .any(|release| release.name == id)
        });

    if !is_assigned {
        return Err(not_assigned(&host, &id));
    }
    handlers::download_release(State(cluster), Path(id), layer).await
}
