//! `/v1/routing`: serves and streams the routing table.

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use dujiang_routing::RoutingTable;
use dujiang_service::http::Disconnect;

use crate::error::ApiResult;
use crate::state::App;
use crate::stream::{Closed, respond};

/// Returns the current routing table.
#[utoipa::path(get, path = "/v1/routing", tag = "gateways", responses((status = 200, body = RoutingTable)))]
pub(super) async fn table(State(app): State<App>) -> axum::Json<RoutingTable> {
    let table = app.table.borrow().clone();
    axum::Json(RoutingTable::clone(&table))
}

/// Streams `table` events: one immediately, then one per change. A slow client skips intermediate versions.
#[utoipa::path(get, path = "/v1/routing/watch", tag = "gateways", responses(
    (status = 200, body = Object, content_type = "text/event-stream")))]
pub(super) async fn watch(
    State(app): State<App>,
    Extension(disconnect): Extension<Disconnect>,
) -> ApiResult<Response> {
    let mut tables = app.table.subscribe();
    respond(&app, disconnect, |sender| async move {
        loop {
            let table = tables.borrow_and_update().clone();
            sender.send_json("table", Some(table.version), &*table).await?;
            tokio::select! {
                changed = tables.changed() => changed.map_err(|_| Closed)?,
                () = sender.closed() => return Err(Closed),
            }
        }
    })
}
