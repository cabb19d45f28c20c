//! The agent's endpoints for pipeline runs, which only control servers call.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use dujiang_api::{AppId, Code, OperationId, Problem};
use dujiang_release::build::{BuildRequest, Repository};
use dujiang_runner::Builds;
use dujiang_service::http::problem_response;
use serde::Serialize;
use tokio_util::io::ReaderStream;

use crate::options::Options;

/// A request carries all standards.
const REQUEST_BYTES_MAX: usize = 16 << 20;
const CHUNK_BYTES: usize = 256 << 10;

type Shared = State<Arc<Builds>>;
type Run = Path<(AppId, OperationId)>;

pub(crate) fn router<S>(options: &Options) -> Router<S> {
    let builds = Builds::new(
        options.dir().join("builds"),
        options.data.clone(),
        options.program.clone(),
        options.env(),
    );
    Router::new()
        .route("/v1/builds/{pipeline}", post(resolve))
        .route(
            "/v1/builds/{pipeline}/{run}",
            get(progress).put(start).delete(cancel),
        )
        .route("/v1/builds/{pipeline}/{run}/log/{offset}", get(log))
        .route("/v1/builds/{pipeline}/{run}/package", get(package))
        .layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX))
        .with_state(Arc::new(builds))
}

fn failed(error: &io::Error) -> Response {
    problem_response(&Problem::new(Code::EngineFailed, error.to_string()))
}

async fn blocking<T: Serialize + Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Response {
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::from)
        .flatten();
    result.map_or_else(|error| failed(&error), |value| Json(value).into_response())
}

async fn resolve(
    State(builds): Shared,
    Path(pipeline): Path<AppId>,
    Json(repository): Json<Repository>,
) -> Response {
    blocking(move || builds.resolve(&pipeline, repository)).await
}

async fn start(
    State(builds): Shared,
    Path((pipeline, run)): Run,
    Json(request): Json<BuildRequest>,
) -> Response {
    blocking(move || builds.start(&pipeline, &run, request)).await
}

async fn progress(State(builds): Shared, Path((pipeline, run)): Run) -> Response {
    blocking(move || builds.progress(&pipeline, &run)).await
}

async fn cancel(State(builds): Shared, Path((_, run)): Run) -> Response {
    blocking(move || {
        builds.cancel(&run);
        Ok(())
    })
    .await
}

async fn log(
    State(builds): Shared,
    Path((pipeline, run, offset)): Path<(AppId, OperationId, u64)>,
) -> Response {
    blocking(move || builds.log(&pipeline, &run, offset)).await
}

async fn package(State(builds): Shared, Path((pipeline, run)): Run) -> Response {
    let file = tokio::fs::File::open(builds.package(&pipeline, &run)).await;
    file.map_or_else(
        |error| failed(&error),
        |file| Body::from_stream(ReaderStream::with_capacity(file, CHUNK_BYTES)).into_response(),
    )
}
