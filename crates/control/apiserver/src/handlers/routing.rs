//! `/v1/routing`: serves and streams the routing table.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Extension;
use axum::extract::{Query, State};
use axum::response::Response;
use bytes::Bytes;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::stream::{Closed, encode, respond};
use dujiang_routing::RoutingTable;
use dujiang_service::http::Disconnect;
use dujiang_service::lock;
use dujiang_types::Revision;
use serde::Deserialize;
use serde_json::json;
use utoipa::IntoParams;

use crate::state::App;

/// The minimum time between routing events on one watch, multiplied by the number of gateways. Each gateway
/// acknowledges each table, so the spacing limits all gateways together to 1,000 acknowledgements per second.
const SPACING_PER_GATEWAY: Duration = Duration::from_millis(1);

/// Returns the current routing table, which tells the gateways where to forward requests.
#[utoipa::path(get, path = "/v1/routing", tag = "gateways", responses((status = 200, body = RoutingTable)))]
pub(super) async fn table(State(app): State<App>) -> axum::Json<RoutingTable> {
    let table = app.routing_tables().borrow().clone();
    axum::Json(RoutingTable::clone(&table))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// Sends a `patch` event instead of a table if only the routes of units have changed.
    #[serde(default)]
    patches: bool,
}

/// The encoded events for the latest routing table, by the version that the receiving gateway already has. Gateways at
/// the same version share one encoding.
#[derive(Debug, Clone, Default)]
pub(crate) struct RoutingEvents(Arc<Mutex<(Revision, EventsByBase)>>);

type EventsByBase = BTreeMap<Option<Revision>, Bytes>;

impl RoutingEvents {
    fn encode(&self, base: Option<&RoutingTable>, table: &RoutingTable) -> Bytes {
        let (version, events) = &mut *lock(&self.0);
        if std::mem::replace(version, table.version) != table.version {
            events.clear();
        }

        let event = || match base.and_then(|base| base.diff(table)) {
            Some(patch) => encode("patch", Some(table.version), &json!(patch).to_string()),
            None => encode("table", Some(table.version), &json!(table).to_string()),
        };
        events
            .entry(base.map(|base| base.version))
            .or_insert_with(event)
            .clone()
    }
}

/// Streams the routing table as server-sent events: the whole table immediately, then an event per change. With
/// `patches`, a change may arrive as a `patch` instead of a `table`. A slow client skips intermediate versions.
#[utoipa::path(get, path = "/v1/routing/watch", tag = "gateways", params(WatchQuery), responses(
    (status = 200, body = Object, content_type = "text/event-stream")))]
pub(super) async fn watch(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Extension(disconnect): Extension<Disconnect>,
    Query(query): Query<WatchQuery>,
) -> ApiResult<Response> {
    let mut tables = app.routing_tables();
    let events = app.extension::<RoutingEvents>().clone();
    respond(&app, &caller, disconnect, |sender| async move {
        let mut sent = None;
        loop {
            let table = tables.borrow_and_update().clone();
            sender.send(events.encode(sent.as_deref(), &table)).await?;

            let spacing = SPACING_PER_GATEWAY * u32::try_from(table.mesh.len()).unwrap_or(u32::MAX);
            sent = query.patches.then_some(table);

            let changed = async {
                tokio::time::sleep(spacing).await;
                tables.changed().await
            };
            tokio::select! {
                changed = changed => changed.map_err(|_| Closed)?,
                () = sender.closed() => return Err(Closed),
            }
        }
    })
}
