//! `GET /v1/hosts/{name}/diagnosis`: a host's part of `dujiang doctor`.
//!
//! The handler calls the host's agent directly. A task would need a writable store, which a troubled platform may lack.

use axum::Json;
use axum::extract::{Path, State};
use dujiang_api::host::HostSpec;
use dujiang_api::status::diagnosis::HostDiagnosis;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::proxy::{self, AgentError};
use dujiang_types::Code;

use crate::state::App;

/// Has the host's agent examine its clock, disk, programs, certificates and connections to other hosts.
#[utoipa::path(get, path = "/v1/hosts/{name}/diagnosis", tag = "platform", params(("name" = String, Path,)),
    responses((status = 200, body = HostDiagnosis), (status = 409, description = "The agent did not respond")))]
pub(super) async fn diagnose_host(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<Json<HostDiagnosis>> {
    let host = app
        .unguarded_snapshot()
        .get::<HostSpec>(&name)
        .map(|host| host.spec.clone());
    let host = host.ok_or_else(|| ApiError::not_found("Host", &name))?;
    let rejected = |cause: AgentError| ApiError::new(Code::Rejected, format!("{name}: {cause}"));

    let sent_at = app.now();
    let response = proxy::from_agent(&app, &host, "/v1/diagnosis")
        .await
        .map_err(rejected)?;
    let received_at = app.now();

    let mut diagnosis: HostDiagnosis = response
        .json()
        .await
        .map_err(AgentError::InvalidResponse)
        .map_err(rejected)?;
    let clock_offset = diagnosis.clock_offset(sent_at, received_at);
    diagnosis.findings.push(clock_offset);

    Ok(Json(diagnosis))
}
