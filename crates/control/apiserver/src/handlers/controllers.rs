//! `GET /v1/controllers`: the load and the last results of the controllers.

use axum::Json;
use axum::extract::State;
use dujiang_api::status::controller::ControllerView;
use dujiang_control_core::controller::Statistics;

use crate::state::App;

/// Lists the leader's controllers with their last results. Like a write, the request must reach the leader.
#[utoipa::path(get, path = "/v1/controllers", tag = "platform", responses((status = 200, body = Vec<ControllerView>)))]
pub(super) async fn list_controllers(State(app): State<App>) -> Json<Vec<ControllerView>> {
    Json(app.extension::<Statistics>().views())
}
