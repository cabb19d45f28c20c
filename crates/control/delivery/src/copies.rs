//! Keeps a copy of each release on every control server, so that releases survive the loss of a data center.
//!
//! A server pulls missing releases from its peers, and trusts only a release's signature. If another server is running,
//! a new release is recorded only after a second server has a copy.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use dujiang_access::Action as ApiAction;
use dujiang_api::host::Host;
use dujiang_artifact::{LayoutIndex, SignedImage};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::router::Routes;
use dujiang_control_core::{Cluster, proxy};
use dujiang_release::release::{Release, ReleaseSpec};
use dujiang_service::routes;
use dujiang_types::error::chain;
use dujiang_types::{Code, HostId, Scope};
use futures_util::future::select_ok;

use crate::artifacts;
use crate::support::{LayerQuery, send_layer};

/// The timeout for copying a release between control servers: enough for the largest package at 2 MB/s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(600);
const INDEX_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a copy is verified again, and replaced if it is damaged.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const PRUNE_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) fn routes(all: &mut Routes) {
    all.add(ApiAction::ArtifactsReplicate, routes!(get_artifact_index));
    all.add(
        ApiAction::ArtifactsReplicate,
        routes!(download_artifact, replicate_artifact),
    );
}

/// Parses an artifact id: the hexadecimal digest of the manifest, a hyphen, and the hexadecimal digest of the package.
fn image_of(id: &str) -> ApiResult<SignedImage> {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (manifest, package) = id
        .split_once('-')
        .filter(|(manifest, package)| is_hex(manifest) && is_hex(package))
        .ok_or_else(|| {
            ApiError::invalid("id: must be two hexadecimal digests, joined by a hyphen")
        })?;

    Ok(SignedImage {
        digest: format!("sha256:{manifest}"),
        package_sha256: package.to_owned(),
    })
}

/// Returns the index of this server's copy of a release: everything besides the package that another control server
/// needs to copy the release.
#[utoipa::path(get, path = "/v1/artifacts/{id}/index", tag = "delivery", params(("id" = String, Path,)),
    responses((status = 200, body = Object)))]
async fn get_artifact_index(
    State(cluster): State<Arc<Cluster>>,
    Path(id): Path<String>,
) -> ApiResult<Json<LayoutIndex>> {
    artifacts::index(&cluster, image_of(&id)?).await.map(Json)
}

/// Downloads the package of this server's copy of a release.
#[utoipa::path(get, path = "/v1/artifacts/{id}/content", tag = "delivery", params(("id" = String, Path,), LayerQuery),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_artifact(
    State(cluster): State<Arc<Cluster>>,
    Path(id): Path<String>,
    Query(layer): Query<LayerQuery>,
) -> ApiResult<Response> {
    send_layer(
        artifacts::open_local(&cluster, image_of(&id)?).await?,
        layer,
    )
    .await
}

/// Makes this server pull a release from its peers. Responds once its copy is verified and durable.
#[utoipa::path(post, path = "/v1/artifacts/{id}/content", tag = "delivery", params(("id" = String, Path,)),
    responses((status = 204)))]
async fn replicate_artifact(
    State(cluster): State<Arc<Cluster>>,
    Path(id): Path<String>,
) -> ApiResult<StatusCode> {
    pull(&cluster, &image_of(&id)?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the control hosts of the other data centers, with the reporting hosts first. Empty if the control plane has
/// only one server.
fn peers(cluster: &Cluster) -> Vec<Host> {
    let own = cluster.local_server().dc.as_ref();
    let mut hosts = cluster.hosts_nearest_first();
    hosts.retain(|host| host.spec.control && own.is_some_and(|dc| *dc != host.spec.dc));
    hosts
}

async fn call(
    cluster: &Cluster,
    peer: &Host,
    method: Method,
    image: &SignedImage,
    part: &str,
    timeout: Duration,
) -> ApiResult<reqwest::Response> {
    let manifest = image.digest.trim_start_matches("sha256:");
    let path = format!("/v1/artifacts/{manifest}-{}/{part}", image.package_sha256);
    let request = proxy::to_peer(cluster, &peer.spec, method, &path).timeout(timeout);

    let response = request.send().await;
    response
        .and_then(reqwest::Response::error_for_status)
        .map_err(|error| {
            let detail = format!(
                "cannot copy the release between control servers: {}: {}; see `dujiang logs control`",
                peer.name(),
                chain(&error)
            );
            ApiError::new(Code::EngineFailed, detail)
        })
}

/// Asks the other running control servers to copy a new release, and waits until one of them has it, so that the
/// release survives the loss of this server. Returns at once if no other server is running, and fails if none can make
/// the copy.
pub(crate) async fn replicate(cluster: &Cluster, release: &ReleaseSpec) -> ApiResult<()> {
    let image = SignedImage::from(release);
    let mut running = peers(cluster);
    running.retain(|host| {
        host.name()
            .parse::<HostId>()
            .is_ok_and(|name| cluster.is_reporting(&name))
    });
    if running.is_empty() {
        return Ok(());
    }

    let requests = running.iter().map(|peer| {
        Box::pin(call(
            cluster,
            peer,
            Method::POST,
            &image,
            "content",
            TRANSFER_TIMEOUT,
        ))
    });
    select_ok(requests).await.map(drop)
}

/// Replaces this server's copy of a release, if missing or damaged, by an intact copy from the first peer that has one.
async fn pull(cluster: &Cluster, image: &SignedImage) -> ApiResult<()> {
    let mut result = artifacts::open_local(cluster, image.clone())
        .await
        .map(drop);
    for peer in peers(cluster) {
        if result.is_err() {
            result = pull_from(cluster, &peer, image).await;
        }
    }

    result
}

async fn pull_from(cluster: &Cluster, peer: &Host, image: &SignedImage) -> ApiResult<()> {
    let response = call(cluster, peer, Method::GET, image, "index", INDEX_TIMEOUT).await?;
    let index = response.json().await.map_err(ApiError::internal)?;

    let response = call(
        cluster,
        peer,
        Method::GET,
        image,
        "content",
        TRANSFER_TIMEOUT,
    )
    .await?;
    let staging = artifacts::receive(cluster, response.bytes_stream()).await?;

    let layer = call(
        cluster,
        peer,
        Method::GET,
        image,
        "content?dependencies=true",
        TRANSFER_TIMEOUT,
    );
    artifacts::receive_dependencies(cluster, &staging, &Scope::PLATFORM, layer).await?;

    artifacts::import(cluster, staging, index, image.clone()).await
}

/// The controller that makes a server's artifact directory hold exactly the recorded releases. It runs on every control
/// server.
pub(crate) struct Copies;

impl Controller for Copies {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(
                cluster
                    .unguarded_snapshot()
                    .list::<ReleaseSpec>()
                    .map(Release::id),
            );
            queue.add_after(SINGLETON, PRUNE_INTERVAL);
        }
        queue.add_all(event.changed::<ReleaseSpec>());
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if key == SINGLETON {
            let releases = cluster.resources.list::<ReleaseSpec>().await?;
            let digests = releases.into_iter().map(|release| release.spec.digest);
            artifacts::retain(cluster, digests.collect()).await?;
            return Ok(Action::RequeueAfter(PRUNE_INTERVAL));
        }

        let Some(release) = cluster
            .unguarded_snapshot()
            .get::<ReleaseSpec>(key)
            .cloned()
        else {
            return Ok(Action::Done);
        };

        // Opening it also tries the registry.
        if !peers(cluster).is_empty() && artifacts::open(cluster, &release.spec).await.is_err() {
            pull(cluster, &SignedImage::from(&release.spec)).await?;
        }
        Ok(Action::RequeueAfter(SCRUB_INTERVAL))
    }
}
