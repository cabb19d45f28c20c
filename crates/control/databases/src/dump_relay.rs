//! Relays a database dump between the requester of an operation and the host that imports or exports the dump. The dump
//! is never stored on a control server.
//!
//! The requester connects to any control server, and the host tries each server until it finds the requester's
//! connection. A broken relay looks like a dump that ends early, so the receiving side always verifies the dump's
//! digest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use dujiang_access::Action;
use dujiang_api::operation::{OperationSpec, OperationState, Params as _};
use dujiang_assignment::Work;
use dujiang_assignment::member_task::MemberAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::router::Routes;
use dujiang_database::import::{ExportDatabase, ImportDump};
use dujiang_hosts::assigned_work;
use dujiang_service::lock;
use dujiang_service::routes;
use dujiang_types::{Code, HostId};
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;

/// The maximum number of chunks of one dump that a server buffers in memory.
const FRAMES_MAX: usize = 8;
/// How long either side may stall once the dump is being sent.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The host's end of the in-memory channel through which this server relays a database dump between a user and a host.
/// The host receives from it for an import, and sends into it for an export.
enum HostEnd {
    Import(Receiver<Bytes>),
    Export(Sender<Bytes>),
}

/// The dump relays that wait for their host to connect. The key is the operation's id. An entry is dropped after its
/// operation has finished.
#[derive(Clone, Default)]
pub(crate) struct DumpRelays(Arc<Mutex<BTreeMap<String, HostEnd>>>);

pub(crate) fn routes(routes: &mut Routes) {
    routes.add(
        Action::DatabasesTransfer,
        routes!(upload_dump, download_dump),
    );
    routes.add(
        Action::AgentsReport,
        routes!(download_task_dump, upload_task_dump),
    );
}

/// Registers the channel through which a dump will be relayed, so that a host can connect to `end`.
/// Fails unless the operation `id` of the type `kind` is running on `target`, and the caller is its requester.
async fn open(
    cluster: &Cluster,
    caller: &Caller,
    kind: &str,
    target: &str,
    id: String,
    end: HostEnd,
) -> ApiResult<()> {
    let cache = cluster.cache.linearizable().await?;
    let operation = cache
        .get::<OperationSpec>(&id)
        .filter(|operation| operation.spec.kind == kind && operation.spec.target.name == target)
        .ok_or_else(|| ApiError::not_found("Operation", &id))?;

    if !caller.is_requester_of(cluster, operation) {
        let detail = format!("only the requester of {id} can transfer its dump");
        return Err(ApiError::new(Code::Forbidden, detail));
    }
    if operation.status.state != OperationState::Running {
        return Err(rejected(format!("{id} is not running")));
    }

    let mut relays = lock(&cluster.extension::<DumpRelays>().0);
    relays.retain(|other, _| {
        let current = cluster.unguarded_snapshot();
        current
            .get::<OperationSpec>(other)
            .is_some_and(|other| !other.status.state.is_finished())
    });
    relays.insert(id, end);
    Ok(())
}

/// Removes and returns the relay for the host's dump task `id`. Returns `None` if the requester has not connected to
/// this server.
async fn take(cluster: &Cluster, host: &HostId, id: &str) -> ApiResult<Option<HostEnd>> {
    let cache = cluster.cache.linearizable().await?;
    let operation = match assigned_work(&cache, host, id) {
        Some(Work::Dump(task)) => Some(task.operation),
        Some(Work::Member(task)) => match task.action {
            MemberAction::Import { operation, .. } => Some(operation),
            _ => None,
        },
        _ => None,
    };
    let Some(operation) = operation else {
        let detail = format!("{id} is not in the assignment of {host}");
        return Err(ApiError::new(Code::Forbidden, detail));
    };

    Ok(lock(&cluster.extension::<DumpRelays>().0).remove(operation.as_str()))
}

/// Relays `body` to the host that imports it for the caller's running operation `id`, which has the type `kind` and acts
/// on the resource with the id `target`.
///
/// # Errors
/// 404 if there is no such operation, 403 for another user's operation, and 409 unless the operation is running.
pub async fn upload(
    cluster: &Cluster,
    caller: &Caller,
    kind: &str,
    target: &str,
    id: String,
    body: Body,
) -> ApiResult<StatusCode> {
    let (sender, receiver) = channel(FRAMES_MAX);
    open(cluster, caller, kind, target, id, HostEnd::Import(receiver)).await?;
    forward(body, sender).await
}

/// Fails with 400 unless the parameter `sha256` of an import is a SHA-256 in hexadecimal.
pub fn check_digest(sha256: &str) -> ApiResult<()> {
    const SHA256_DIGITS: usize = 64;

    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    if sha256.len() != SHA256_DIGITS || !sha256.bytes().all(is_digit) {
        return Err(ApiError::invalid(format!(
            "params.sha256: must be {SHA256_DIGITS} lowercase hexadecimal digits"
        )));
    }
    Ok(())
}

fn not_connected() -> ApiError {
    rejected("the requester is not connected; run the command again, and keep it running")
}

async fn forward(body: Body, frames: Sender<Bytes>) -> ApiResult<StatusCode> {
    let interrupted = || {
        ApiError::new(
            Code::RequestIncomplete,
            "the transfer of the dump was interrupted",
        )
    };

    let mut body = body.into_data_stream();
    while let Some(frame) = timeout(STALL_TIMEOUT, body.next())
        .await
        .map_err(|_| interrupted())?
    {
        let frame = frame.map_err(|_| interrupted())?;
        frames
            .send_timeout(frame, STALL_TIMEOUT)
            .await
            .map_err(|_| interrupted())?;
    }

    Ok(StatusCode::NO_CONTENT)
}

fn respond(mut frames: Receiver<Bytes>) -> Response {
    let body = stream::poll_fn(move |context| frames.poll_recv(context)).map(Ok::<_, !>);
    (
        [(header::CONTENT_TYPE, "application/octet-stream")],
        Body::from_stream(body),
    )
        .into_response()
}

/// Uploads the plain dump of the caller's running `import-dump` operation.
#[utoipa::path(put, path = "/v1/units/{name}/dumps/{id}/content", tag = "databases",
    params(("name" = String, Path,), ("id" = String, Path,)),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 204)))]
async fn upload_dump(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
    body: Body,
) -> ApiResult<StatusCode> {
    upload(&cluster, &caller, ImportDump::TYPE, &name, id, body).await
}

/// Downloads the dump of the caller's running `export-database` operation. The download is complete if its SHA-256
/// equals the digest in the operation's result.
#[utoipa::path(get, path = "/v1/units/{name}/dumps/{id}/content", tag = "databases",
    params(("name" = String, Path,), ("id" = String, Path,)),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_dump(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<Response> {
    let (sender, receiver) = channel(FRAMES_MAX);
    open(
        &cluster,
        &caller,
        ExportDatabase::TYPE,
        &name,
        id,
        HostEnd::Export(sender),
    )
    .await?;
    Ok(respond(receiver))
}

/// Downloads the dump that one of the host's tasks imports.
#[utoipa::path(get, path = "/v1/agents/{host}/dumps/{id}/content", tag = "agents",
    params(("host" = String, Path,), ("id" = String, Path,)),
    responses((status = 200, body = String, content_type = "application/octet-stream")))]
async fn download_task_dump(
    State(cluster): State<Arc<Cluster>>,
    Path((host, id)): Path<(HostId, String)>,
) -> ApiResult<Response> {
    match take(&cluster, &host, &id).await? {
        Some(HostEnd::Import(frames)) => Ok(respond(frames)),
        _ => Err(not_connected()),
    }
}

/// Uploads the dump that one of the host's tasks has exported.
#[utoipa::path(put, path = "/v1/agents/{host}/dumps/{id}/content", tag = "agents",
    params(("host" = String, Path,), ("id" = String, Path,)),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 204)))]
async fn upload_task_dump(
    State(cluster): State<Arc<Cluster>>,
    Path((host, id)): Path<(HostId, String)>,
    body: Body,
) -> ApiResult<StatusCode> {
    match take(&cluster, &host, &id).await? {
        Some(HostEnd::Export(frames)) => forward(body, frames).await,
        _ => Err(not_connected()),
    }
}
