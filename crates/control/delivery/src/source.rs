//! A pipeline's Git repository: finds new commits through an agent, starts runs for them, and reports their outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::header;
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::host::{Host, HostRole, HostSpec};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::controller_operation;
use dujiang_control_core::{Cluster, proxy};
use dujiang_hosts::tasks;
use dujiang_pki::{anonymous_http_client, plain_http_client};
use dujiang_release::build::Repository;
use dujiang_release::operation::RunPipeline;
use dujiang_release::pipeline::{GIT_TOKEN, Pipeline, PipelineSecretSpec, PipelineSpec};
use dujiang_service::files::SYSTEM_ROOTS;
use dujiang_service::shares::charged_tenant;
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::{Code, HostId, Scope, Secret};
use serde_json::json;

use crate::support::{has_isolation, pipeline_key};

/// The maximum number of unfinished runs of one pipeline.
const QUEUED_RUNS_MAX: usize = 10;
/// The maximum number of unfinished runs of all pipelines of one tenant. Each run can keep an uploaded source tree on
/// the control host's disk.
const TENANT_RUNS_MAX: usize = 20;
const RETRY_AFTER_S: u32 = 30;
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn secrets(
    cluster: &Cluster,
    pipeline: &str,
) -> ApiResult<BTreeMap<String, Secret>> {
    let stored = cluster
        .resources
        .get::<PipelineSecretSpec>(pipeline)
        .await?
        .map_or_default(|secret| secret.spec);
    Ok(pipeline_key(cluster, pipeline)
        .await?
        .decrypt_all(&stored.secrets))
}

/// Returns a pipeline's Git repository with its access token. Fails if the pipeline is deleted, has no source, or would
/// run its steps without isolation and without permission to do so.
pub(crate) async fn repository(cluster: &Cluster, pipeline: &Pipeline) -> ApiResult<Repository> {
    if pipeline.metadata.deleted_at.is_some() {
        return Err(rejected(format!(
            "{} is deleted; `dujiang undelete` restores it",
            pipeline.name()
        )));
    }

    let name = pipeline.id();
    let source = pipeline.spec.source.clone().ok_or_else(|| {
        rejected(format!(
            "{name} has no source; use `dujiang release create`"
        ))
    })?;

    if !has_isolation() && !pipeline.spec.allow_unisolated {
        return Err(rejected(format!(
            "the agents are not root, so the steps of {name} would run as the platform's user; an operator can set `allow_unisolated: true`"
        )));
    }

    Ok(Repository {
        pipeline_uid: pipeline.metadata.uid.clone(),
        pipeline: name.to_owned(),
        source,
        token: secrets(cluster, name).await?.remove(GIT_TOKEN),
    })
}

/// Chooses a reporting host for a pipeline's runs. The same host is chosen each time, because that host has the
/// build cache. `workspace` is the pipeline's id, or identifies a workspace that several pipelines share.
///
/// A build runs unreviewed code, so the host must accept builds of the dev/test zone. If any such hosts explicitly name
/// their roles or zones, only those hosts are used.
pub(crate) fn build_host(cluster: &Cluster, workspace: &str) -> ApiResult<HostId> {
    let cache = cluster.unguarded_snapshot();
    let accepts = |host: &Host| host.spec.accepts(HostRole::Builds, DEV_TEST);
    let is_reserved =
        |host: &Host| accepts(host) && !(host.spec.roles.is_empty() && host.spec.zones.is_empty());
    let has_reserved = cache.hosts.values().any(is_reserved);
    let hosts = cache.hosts.iter().filter(|(id, host)| {
        accepts(host)
            && is_reserved(host) == has_reserved
            && host.status.phase.accepts_clients()
            && cluster.is_reporting(id)
    });

    let rank = |id: &HostId| {
        ring::digest::digest(
            &ring::digest::SHA256,
            format!("{workspace}/{id}").as_bytes(),
        )
        .as_ref()
        .to_vec()
    };
    hosts
        .map(|(id, _)| id.clone())
        .min_by_key(rank)
        .ok_or_else(|| ApiError::new(Code::UnitUnavailable, "no host for builds is reporting"))
}

/// Requests a pipeline run's log or package from the agent of `host`, which ran the build, and returns the response for
/// streaming. `path` is relative to the agent's `/v1/builds/`.
pub(crate) async fn download(
    cluster: &Cluster,
    host: &str,
    path: &str,
) -> ApiResult<reqwest::Response> {
    let spec = cluster.require::<HostSpec>(host).await?.spec;
    let response = proxy::from_agent(cluster, &spec, &format!("/v1/builds/{path}")).await;

    response.map_err(|cause| {
        ApiError::new(
            Code::EngineFailed,
            format!("cannot read the run's files on {host}: {cause}"),
        )
    })
}

/// Returns the ID of the commit at the head of the pipeline's branch, by having the pipeline's build host ask the Git
/// server. Fails if the server does not answer in time.
pub(crate) async fn resolve(cluster: &Cluster, pipeline: &Pipeline) -> ApiResult<String> {
    repository(cluster, pipeline).await?;

    let host = build_host(cluster, pipeline.id())?;
    let work = Work::ResolveBranch {
        pipeline: pipeline.id().parse().map_err(ApiError::internal)?,
    };

    match tasks::call(cluster, &pipeline.key(), &host, work).await? {
        TaskState::Succeeded(commit) => serde_json::from_value(commit).map_err(ApiError::internal),
        TaskState::Blocked(cause) | TaskState::Failed(cause) => Err(rejected(cause)),
        TaskState::Running(_) => Err(rejected("the Git server did not respond in time")),
    }
}

/// Fails if the pipeline, which is in `scope`, or its tenant has too many unfinished runs.
pub(crate) fn check_queue(cluster: &Cluster, pipeline: &str, scope: &Scope) -> ApiResult<()> {
    if let Some(tenant) = charged_tenant(scope) {
        let owner = tenant.to_owned();
        let is_tenants_run = move |operation: &Operation| {
            operation.spec.is::<RunPipeline>()
                && charged_tenant(operation.scope()) == Some(owner.as_str())
        };

        let queued = cluster.cache.reader().unfinished(is_tenants_run).len();
        if queued >= TENANT_RUNS_MAX {
            return Err(ApiError::retry_after(
                RETRY_AFTER_S,
                Code::TooManyRequests,
                format!("{tenant} has {queued} unfinished runs; wait for them, or cancel some"),
            ));
        }
    }

    let target = pipeline.to_owned();
    let is_run = move |operation: &Operation| {
        operation.spec.is::<RunPipeline>() && operation.spec.target.name == target
    };
    let queued = cluster.cache.reader().unfinished(is_run).len();
    if queued < QUEUED_RUNS_MAX {
        Ok(())
    } else {
        Err(rejected(format!(
            "{pipeline} has {queued} unfinished runs; wait for them, or cancel some"
        )))
    }
}

/// Checks the pipeline's Git branch, and starts a run if its head is a new commit. Returns the run's name, or `None` if
/// there is nothing new. A failure is returned, and also recorded in the pipeline's status.
pub(crate) async fn poll(cluster: &Cluster, name: &str) -> ApiResult<Option<String>> {
    let seen = cluster.require::<PipelineSpec>(name).await?;
    let head = resolve(cluster, &seen).await.and_then(|commit| {
        // Only a new commit starts a run, so a full queue is no error for an idle pipeline.
        if seen.status.commit.as_ref() != Some(&commit) {
            check_queue(cluster, name, seen.scope())?;
        }
        Ok(commit)
    });

    transaction(|| async {
        let mut pipeline = cluster.require::<PipelineSpec>(name).await?;
        let mut txn = Txn::new();
        let mut run = None;
        let before = pipeline.status.clone();
        pipeline.status.poll_error = head.as_ref().err().map(|error| error.0.detail.clone());

        if let Some(commit) = head.as_ref().ok().filter(|commit| {
            before.commit.as_ref() != Some(commit) && pipeline.spec.source == seen.spec.source
        }) {
            pipeline.status.commit = Some(commit.clone());
            let spec = OperationSpec::new(&RunPipeline {
                pipeline: name.to_owned(),
                commit: Some(commit.clone()),
                trusted_upload: false,
                shares_workspace: false,
            });
            txn.save(run.insert(controller_operation(
                spec,
                &format!("build the new commit {commit:.12}"),
                pipeline.scope(),
                cluster.now(),
            )))?;
        }

        if pipeline.status != before {
            txn.save(&pipeline)?;
            cluster.commit(txn).await?;
        }

        head.clone().map(|_| run.map(|run| run.metadata.name))
    })
    .await
}

/// Reports a pipeline run's `state` for `commit` to the pipeline's `status_url`, in the format of Gitea and GitHub.
/// `state` is `pending`, `success` or `failure`. Does nothing if there is no such URL, and only logs a failure.
pub(crate) async fn report_status(
    cluster: &Cluster,
    pipeline: &str,
    commit: &str,
    state: &str,
    description: &str,
) {
    let post = async {
        let source = cluster.require::<PipelineSpec>(pipeline).await?.spec.source;
        if commit.is_empty() {
            return Ok(());
        }
        let Some(url) = source.and_then(|source| source.status_url) else {
            return Ok(());
        };

        let builder = std::fs::read_to_string(SYSTEM_ROOTS)
            .ok()
            .and_then(|roots| anonymous_http_client(&roots).ok())
            .unwrap_or_else(plain_http_client);
        let client = builder
            .https_only(false)
            .timeout(STATUS_TIMEOUT)
            .build()
            .map_err(ApiError::internal)?;

        let token = secrets(cluster, pipeline)
            .await?
            .remove(GIT_TOKEN)
            .map_or_default(|token| token.0);
        let body = json!({"state": state, "context": format!("dujiang/{}", name_of(pipeline)), "description": format!("{description:.140}")});
        let request = client
            .post(format!("{}/{commit}", url.trim_end_matches('/')))
            .header(header::AUTHORIZATION, format!("token {token}"));

        request
            .json(&body)
            .send()
            .await
            .and_then(reqwest::Response::error_for_status)
            .map(drop)
            .map_err(ApiError::internal)
    };
    if let Err::<(), ApiError>(error) = post.await {
        tracing::warn!(
            pipeline,
            commit,
            error = error.0.detail,
            "cannot report a commit status"
        );
    }
}
