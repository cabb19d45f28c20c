//! Pipeline runs: their tasks, and the endpoints from which control servers download their logs and packages.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_release::build::BuildRequest;
use dujiang_release::job::DEPENDENCIES_FILE;
use dujiang_service::files;
use dujiang_service::http::problem_response;
use dujiang_types::error::chain;
use dujiang_types::{AppId, Code, OperationId, Problem, tolerant};
use serde_json::{Value, to_value};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::io::ReaderStream;

use crate::control_plane::download::download;
use crate::runners::Builds;
use crate::shared::Shared;

const CHUNK_BYTES: usize = 256 << 10;
/// How often the agent reads the progress file of a pipeline run. A run that waits for a build slot updates its status
/// at the same interval.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const INPUT_RETRY: Duration = Duration::from_millis(500);

/// Fetches a task's secrets and standards, which the control plane hands out only while the task is assigned.
async fn input(shared: &Shared, task: &TaskHandle) -> Result<Value, TaskError> {
    let path = format!(
        "/v1/agents/{}/tasks/{}/input",
        shared.options.host,
        task.id()
    );
    loop {
        match shared.control.get(&path).await {
            Err(error)
                if task.is_assigned() && error.status().is_none_or(|status| status >= 500) =>
            {
                task.set_blocked(chain(&error));
            }
            result => return Ok(result?),
        }

        sleep(INPUT_RETRY).await;
    }
}

/// Returns the commit at the head of the pipeline's branch.
pub(crate) async fn resolve(
    shared: &Shared,
    pipeline: &AppId,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let repository = tolerant::from_value(&input(shared, task).await?)?;
    let builds = Arc::clone(&shared.builds);
    let pipeline = pipeline.clone();

    let commit = spawn_blocking(move || builds.resolve(&pipeline, repository)).await??;
    Ok(commit.into())
}

/// Runs a pipeline's build on this host, and returns the build's final progress. The build is killed if the control
/// plane withdraws the task.
pub(crate) async fn build(
    shared: &Shared,
    pipeline: &AppId,
    run: &OperationId,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let request: BuildRequest = tolerant::from_value(&input(shared, task).await?)?;

    // Download the source only after getting a build slot, so that waiting runs take no disk space.
    let scope = request.scope.clone();
    let mut turn = pin!(shared.builds.wait_for_slot(pipeline, run, &scope));
    let _slot = loop {
        match timeout(PROGRESS_INTERVAL, &mut turn).await {
            Ok(slot) => break slot,
            Err(_) if task.is_assigned() => task.set_blocked(
                "the run waits for a build slot; each tenant runs one build at a time on a host"
                    .to_owned(),
            ),
            Err(_) => return Err("the run was cancelled".into()),
        }
    };

    if request.repository.is_some() {
        return supervise(shared, pipeline, run, task, request, None).await;
    }

    let source = shared.builds.source_path(run);
    let path = format!(
        "/v1/agents/{}/tasks/{}/content",
        shared.options.host,
        task.id()
    );
    let result = match download(&shared.control, &path, &request.commit, &source).await {
        Ok(()) => supervise(shared, pipeline, run, task, request, Some(source.clone())).await,
        Err(error) => Err(error.into()),
    };

    files::remove_file(&source)?;
    result
}

async fn supervise(
    shared: &Shared,
    pipeline: &AppId,
    run: &OperationId,
    task: &TaskHandle,
    request: BuildRequest,
    source: Option<PathBuf>,
) -> Result<Value, TaskError> {
    let mut pending = Some(request);

    while task.is_assigned() {
        let builds = Arc::clone(&shared.builds);
        let pipeline = pipeline.clone();
        let run = run.clone();
        let request = pending.clone();
        let source = source.clone();
        let progress = spawn_blocking(move || {
            if let Some(request) = request
                && !builds.start(&pipeline, &run, request, source.as_deref())?
            {
                return Ok(None);
            }
            builds.progress(&pipeline, &run).map(Some)
        });

        match progress.await?? {
            None => task.set_blocked("the host is busy with other runs".to_owned()),
            Some(progress) if progress.is_packaged || progress.error.is_some() => {
                return Ok(to_value(progress)?);
            }
            Some(progress) => {
                pending = None;
                task.set_progress(to_value(progress)?);
            }
        }

        sleep(PROGRESS_INTERVAL).await;
    }

    shared.builds.cancel(run);
    Err("the run was cancelled".into())
}

pub(crate) fn router<S>(builds: Arc<Builds>) -> Router<S> {
    Router::new()
        .route("/v1/builds/{pipeline}/{run}/log/{offset}", get(log))
        .route("/v1/builds/{pipeline}/{run}/package", get(package))
        .route(
            "/v1/builds/{pipeline}/{run}/dependencies",
            get(dependencies),
        )
        .with_state(builds)
}

fn failed(error: &io::Error) -> Response {
    problem_response(&Problem::new(Code::EngineFailed, error.to_string()))
}

async fn log(
    State(builds): State<Arc<Builds>>,
    Path((pipeline, run, offset)): Path<(AppId, OperationId, u64)>,
) -> Response {
    let log = spawn_blocking(move || builds.log(&pipeline, &run, offset)).await;

    match log.map_err(io::Error::from).flatten() {
        Ok(log) => Json(log).into_response(),
        Err(error) => failed(&error),
    }
}

async fn package(
    State(builds): State<Arc<Builds>>,
    Path((pipeline, run)): Path<(AppId, OperationId)>,
) -> Response {
    send_file(builds.package(&pipeline, &run)).await
}

async fn dependencies(
    State(builds): State<Arc<Builds>>,
    Path((pipeline, run)): Path<(AppId, OperationId)>,
) -> Response {
    send_file(
        builds
            .package(&pipeline, &run)
            .with_file_name(DEPENDENCIES_FILE),
    )
    .await
}

async fn send_file(path: PathBuf) -> Response {
    match tokio::fs::File::open(path).await {
        Ok(file) => {
            Body::from_stream(ReaderStream::with_capacity(file, CHUNK_BYTES)).into_response()
        }
        Err(error) => failed(&error),
    }
}
