//! `POST /v1/units/{name}/rebuild`: stores a rebuild request in the unit's record, where the standby's agent finds it.

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::Response;
use dujiang_types::unit::{UnitSpec, UnitStatus};
use dujiang_types::{Code, DcId, Problem, Resource};
use dujiang_unit::controller::request_rebuild;
use serde::Deserialize;
use utoipa::ToSchema;

use super::caller::Operator;
use super::concern::{Concern, Names};
use super::operations::{unit_of, unit_record};
use super::undecided::Undecided;
use super::{App, resources};
use crate::controller::Sight;
use crate::error::{ApiError, ApiResult};

/// The standby to rebuild.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RebuildTarget {
    /// Its data center.
    dc: DcId,
}

/// A rebuild reads the whole primary and replaces the standby, so it needs the permission in both data centers.
impl Names for RebuildTarget {
    async fn concern(&self, _app: &App, _name: &str, unit: &Concern) -> ApiResult<Concern> {
        let mut concern = unit.clone();
        concern.data_centers.insert(self.dc.clone());
        Ok(concern)
    }
}

/// Replaces a standby by a copy of the primary and sets its files aside. The response contains the request as
/// `status.rebuild`; `GET /v1/status` shows the outcome as the replica's `report.health.last_request`.
#[utoipa::path(post, path = "/v1/units/{name}/rebuild", tag = "operations",
    params(("name" = String, Path,)), request_body = RebuildTarget,
    responses((status = 202, body = Resource<UnitSpec, UnitStatus>), (status = 400, body = Problem),
    (status = 404, body = Problem), (status = 409, body = Problem, description = "Rejected by a safety rule")))]
pub(super) async fn rebuild(
    State(app): State<App>,
    Operator(requested_by): Operator,
    Path(name): Path<String>,
    body: Undecided,
) -> ApiResult<Response> {
    let RebuildTarget { dc } = body.decide(&app).await?;
    let unit = unit_of(&name)?;
    if !unit_record(&app, &unit).await?.spec.replicas.contains(&dc) {
        let detail = format!("{unit} has no replica in {dc}; `dujiang status` lists its replicas");
        return Err(ApiError::new(Code::NotFound, detail));
    }
    let cell = app.shared.unit(&unit);
    let _lock = cell.turn().await;
    let mut record = unit_record(&app, &unit).await?;
    let request = request_rebuild(&Sight::of(&app.shared, &unit).view(&record, None), &dc)
        .map_err(|rejection| ApiError::new(Code::Refused, rejection.to_string()))?;
    record.status.rebuild = Some(request);
    tracing::info!(%unit, %dc, requested_by, "replica rebuild requested");
    resources::save(&app, StatusCode::ACCEPTED, record).await
}
