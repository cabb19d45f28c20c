//! What the workflows of sessions share: the task on a host, and the relay between the requester and that host.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderName, StatusCode, header};
use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::session::{PROTOCOL, READY_EVENT, SessionRequest};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::wait;
use dujiang_control_core::router::Routes;
use dujiang_control_core::shares::Activity;
use dujiang_control_core::{Cluster, proxy};
use dujiang_service::routes;
use dujiang_types::{Code, HostId};
use dujiang_workflow::Progress;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional_with_sizes;

use crate::tasks;

const BUFFER_BYTES: usize = 64 << 10;

/// Adds the endpoint for the connections of sessions.
pub fn routes(all: &mut Routes) {
    // The request for the operation was authorized and audited, and only its requester gets further.
    all.add(Action::ResourcesRead, routes!(connect_session));
}

/// Starts or polls the task of a session. The session's end finishes the operation.
pub async fn poll(
    cluster: &Cluster,
    operation: &mut Operation,
    host: &HostId,
    request: SessionRequest,
) -> ApiResult<Progress> {
    let work = Work::Session(Box::new(request));
    let failure = match tasks::poll(cluster, operation, "session", host, work).await? {
        TaskState::Running(progress) => {
            let status = &mut operation.status;
            if progress == true && status.events.iter().all(|event| event.name != READY_EVENT) {
                status.log(
                    READY_EVENT,
                    format!("{host} waits for the requester"),
                    cluster.now(),
                );
            }
            return Ok(Progress::Waiting);
        }
        TaskState::Blocked(_) if tasks::is_lost(cluster, host) => {
            "the session's host is unreachable".to_owned()
        }
        TaskState::Blocked(reason) => return Ok(wait(operation, reason, cluster.now())),
        TaskState::Succeeded(code) if code == 0 => return Ok(Progress::Done),
        TaskState::Succeeded(code) => format!("the command exited with status {code}"),
        TaskState::Failed(cause) => cause,
    };

    // There is nothing to undo, and a repetition would lack its requester.
    operation.status.fail("failed", failure, cluster.now());
    Ok(Progress::Done)
}

/// Opens a connection of the caller's `session` or `service-session`, once the operation has the event `ready`.
///
/// The request needs `Upgrade: dujiang-session`. The session ends with its first connection.
#[utoipa::path(get, path = "/v1/applications/{name}/operations/{id}/connection", tag = "operations",
    params(("name" = String, Path), ("id" = String, Path)), responses((status = 101, description = "The connection is open")))]
async fn connect_session(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
    mut request: Request,
) -> ApiResult<(StatusCode, [(HeaderName, &'static str); 2])> {
    let cache = cluster.cache.linearizable().await?;
    let operation = cache.get::<OperationSpec>(&id);
    let operation = operation
        .filter(|operation| operation.spec.target.name == name)
        .ok_or_else(|| ApiError::not_found("Operation", &id))?;
    if !caller.is_requester_of(&cluster, operation) {
        return Err(ApiError::new(
            Code::Forbidden,
            "only the user who requested a session can connect to it",
        ));
    }

    // A browser cannot send this header, so no other site can use the session's cookie here.
    let is_session = request
        .headers()
        .get(header::UPGRADE)
        .is_some_and(|value| value == PROTOCOL);
    let upgrade = request
        .extensions_mut()
        .remove::<OnUpgrade>()
        .filter(|_| is_session);
    let upgrade = upgrade
        .ok_or_else(|| ApiError::invalid("this endpoint needs `Upgrade: dujiang-session`"))?;

    let task =
        tasks::current(&cluster, operation).filter(|task| matches!(task.work, Work::Session(_)));
    let task = task.filter(|_| !operation.status.state.is_finished());
    let place = task.and_then(|task| {
        Some((
            cache.get::<HostSpec>(task.hosts.first()?.as_str())?,
            task.id,
        ))
    });
    let (host, task) = place.ok_or_else(|| rejected("the session is not open"))?;

    let slot = Activity::Terminal.try_start(&cluster, operation.scope())?;
    let path = format!("/v1/sessions/{task}");
    let mut agent = proxy::upgrade_to_agent(&cluster, &host.spec, &path, PROTOCOL)
        .await
        .map_err(|cause| {
            ApiError::new(
                Code::EngineFailed,
                format!("cannot reach the session's host: {cause}"),
            )
        })?;

    let relay = async move {
        let mut user = TokioIo::new(upgrade.await.ok()?);
        copy_bidirectional_with_sizes(&mut user, &mut agent, BUFFER_BYTES, BUFFER_BYTES)
            .await
            .ok()
    };
    let ended = caller.access_ended(Arc::clone(&cluster));
    tokio::spawn(async move {
        tokio::select! {
            _ = relay => {}
            () = ended => {}
        }
        drop(slot);
    });

    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers))
}
