//! Health probes and the platform status.

use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Response;
use dujiang_api::Kind as _;
use dujiang_api::operation::OperationSpec;
use dujiang_api::status::Status;
use dujiang_control_core::authz;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::controller::SINGLETON;
use dujiang_control_core::error::{ApiError, ApiResult, store_unreachable};
use dujiang_control_core::stream::{Closed, encode, respond};
use dujiang_control_core::visibility::Visibility;
use dujiang_service::http::Disconnect;
use dujiang_types::Code;
use serde::Deserialize;

use crate::state::App;
use crate::status;

/// How long the readiness probe waits for the control store before it reports that the server is not ready.
const READY_TIME_MAX: Duration = Duration::from_secs(1);

/// The key that the readiness probe reads. It need not exist.
const READY_KEY: &str = "readyz";

/// Answers the liveness probe. The response is always `ok`, and shows only that the server handles requests.
#[utoipa::path(get, path = "/healthz", tag = "platform", responses((status = 200, body = String)))]
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// The readiness probe of a control server. It succeeds if the control store answers a read within one second.
#[utoipa::path(get, path = "/readyz", tag = "platform",
    responses((status = 200, body = String)))]
pub(super) async fn readyz(State(app): State<App>) -> ApiResult<&'static str> {
    match tokio::time::timeout(READY_TIME_MAX, app.store().get(READY_KEY)).await {
        Ok(response) => response.map(|_| "ready\n").map_err(ApiError::from),
        Err(_) => Err(ApiError::new(
            Code::StoreUnavailable,
            "the store did not respond within 1 s",
        )),
    }
}

/// Query parameters of `GET /v1/status`.
#[derive(Debug, Deserialize)]
pub(super) struct StatusQuery {
    /// Whether to return the last known status, which may be stale, instead of 503 when the server cannot reach the
    /// control store.
    #[serde(default)]
    last: bool,
}

/// Returns the platform status. A server that has lost its store responds with 503, unless `last` is set.
#[utoipa::path(get, path = "/v1/status", tag = "platform", params(("last" = Option<bool>, Query)),
    responses((status = 200, body = Status)))]
pub(super) async fn status(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<StatusQuery>,
) -> ApiResult<axum::Json<Status>> {
    if !query.last && !app.leader.is_store_reachable() {
        return Err(store_unreachable());
    }
    Ok(axum::Json(status_for(
        &app,
        &visibility(&app, &caller).await,
    )))
}

async fn visibility(app: &App, caller: &Caller) -> Visibility {
    authz::visibility(app, caller, OperationSpec::PLURAL)
        .await
        .unwrap_or(Visibility::Scopes(Vec::new()))
}

fn status_for(app: &App, visibility: &Visibility) -> Status {
    visibility.filter_status(&app.unguarded_snapshot(), status::status(app))
}

/// Streams the platform status as server-sent `status` events: one immediately, then about one per second.
#[utoipa::path(get, path = "/v1/status/watch", tag = "platform", responses(
    (status = 200, body = Object, content_type = "text/event-stream")))]
pub(super) async fn watch_status(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(disconnect): Extension<Disconnect>,
) -> ApiResult<Response> {
    let visibility = visibility(&app, &caller).await;
    let server = app.clone();
    let mut snapshots = app.extension::<status::StatusFeed>().0.subscribe();
    app.events.trigger(status::PUBLISHER, SINGLETON);
    respond(&app, &caller, disconnect, |sender| async move {
        loop {
            tokio::select! {
                changed = snapshots.changed() => changed.map_err(|_| Closed)?,
                () = sender.closed() => return Err(Closed),
            }

            let text = snapshots.borrow_and_update().clone();
            if visibility == Visibility::All {
                sender.send(encode("status", None, &text)).await?;
            } else {
                sender
                    .send_json("status", None, &status_for(&server, &visibility))
                    .await?;
            }
        }
    })
}
