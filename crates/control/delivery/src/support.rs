//! Helpers that the handlers, the controller and the workflows share.

use std::path::PathBuf;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_artifact::read_metadata;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::{Cluster, approval};
use dujiang_pki::ApplicationKeys;
use dujiang_release::pipeline::{Pipeline, PipelineSpec, is_implicit};
use dujiang_standards_service::team_and_zone;
use dujiang_types::Scope;
use serde::Deserialize;
use tokio_util::io::ReaderStream;
use utoipa::IntoParams;

use crate::keys::DeliveryKeys;

/// Whether agents run each program under a separate operating system user, which needs root. This server checks its own
/// user, because all agents of an installation run as root, or none does.
pub(crate) fn has_isolation() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Whether a release that the caller uploads may have privileges, such as hooks. That needs an operator certificate. Nobody
/// approves an upload, so a [supervised](approval::is_supervised) caller needs a pipeline instead.
pub(crate) fn is_trusted_uploader(cluster: &Cluster, caller: &Caller) -> bool {
    caller.has_certificate() && !approval::is_supervised(cluster, caller)
}

/// Whether an environment counts as production for delivery: its zone is not dev/test, or its zone requires approval.
pub(crate) fn is_production(reader: &Reader, environment: &Scope) -> ApiResult<bool> {
    let (_, zone) = team_and_zone(reader, environment, None)?;
    Ok(zone != DEV_TEST || approval::zone_has_approval(reader, &zone))
}

/// Returns the zone whose standards a build must meet: the environment's zone for an implicit pipeline. Returns `None`
/// for other pipelines, whose builds must meet the standards of the strictest zone.
pub(crate) async fn build_zone(
    cluster: &Cluster,
    pipeline: &Pipeline,
) -> ApiResult<Option<String>> {
    if !is_implicit(pipeline) {
        return Ok(None);
    }

    let (_, zone) = team_and_zone(&cluster.cache.read().await?, pipeline.scope(), None)?;
    Ok(Some(zone))
}

/// Reads the pipeline `id`, and derives the keys that encrypt and decrypt its secrets.
pub(crate) async fn pipeline_key(cluster: &Cluster, id: &str) -> ApiResult<ApplicationKeys> {
    let pipeline = cluster.require::<PipelineSpec>(id).await?;
    Ok(DeliveryKeys::of(cluster).pipeline_keys(&pipeline))
}

/// Selects the layer of a release to download.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct LayerQuery {
    /// Downloads the layer with the release's dependencies instead of the package.
    #[serde(default)]
    dependencies: bool,
}

/// Returns an HTTP response that streams one layer of a verified release, whose package is at the path `package`.
pub(crate) async fn send_layer(package: PathBuf, layer: LayerQuery) -> ApiResult<Response> {
    if !layer.dependencies {
        return send_package(package).await;
    }

    let path = package.clone();
    let metadata = tokio::task::spawn_blocking(move || read_metadata(&path)).await;
    let metadata = metadata.map_err(ApiError::internal)?.map_err(rejected)?;
    match metadata.dependencies().map_err(rejected)? {
        Some(sha256) => send_package(package.with_file_name(sha256)).await,
        None => Err(rejected(
            "the release has no dependency layer; its package contains all files",
        )),
    }
}

/// Returns an HTTP response that streams the package file at the path `package` as binary data.
pub(crate) async fn send_package(package: PathBuf) -> ApiResult<Response> {
    const CHUNK_BYTES: usize = 256 << 10;

    let file = tokio::fs::File::open(package)
        .await
        .map_err(ApiError::internal)?;
    Ok((
        [("content-type", "application/octet-stream")],
        Body::from_stream(ReaderStream::with_capacity(file, CHUNK_BYTES)),
    )
        .into_response())
}
