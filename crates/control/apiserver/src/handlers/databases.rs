//! What operators need to verify data from their own machines: read-only credentials, loss manifests and response journals.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::postgres::access::{DatabaseCredentials, DatabaseCredentialsRequest};
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::body::Json;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::require_live;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{database_certificates, proxy};
use dujiang_pki::{READ_ONLY_DATABASE_ROLE, SpiffeId};
use dujiang_types::Code;
use dujiang_types::loss::{LossManifest, UnitLosses};
use futures_util::future::join_all;

use crate::state::App;

/// The lifetime of read-only database credentials: enough for the longest drill and its verification.
const CREDENTIALS_LIFETIME: Duration = Duration::from_secs(3 * 3600);

/// Issues credentials that can read, but not write, the application's databases for three hours.
#[utoipa::path(post, path = "/v1/applications/{name}/database-credentials", tag = "identities",
    params(("name" = String, Path,)), request_body = DatabaseCredentialsRequest,
    responses((status = 200, body = DatabaseCredentials)))]
pub(super) async fn credentials(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Json(body): Json<DatabaseCredentialsRequest>,
) -> ApiResult<axum::Json<DatabaseCredentials>> {
    require_live(&app.require::<ApplicationSpec>(&name).await?.metadata)?;
    let ca = app.trust.ca();
    let keyring = app.trust.keys.current().keyring();
    let cache = app.unguarded_snapshot();

    let units = cache
        .units
        .iter()
        .filter(|(_, unit)| unit.spec.application.as_str() == name);
    let number = body
        .secret_version
        .unwrap_or_else(|| keyring.secret_version());
    let unknown = || {
        ApiError::invalid(format!(
            "secret_version: the platform secret has no version {number}"
        ))
    };
    let mut passwords = BTreeMap::new();
    for (id, _) in units {
        let versions = keyring.passwords(id, READ_ONLY_DATABASE_ROLE);
        passwords.insert(
            id.clone(),
            versions.get(number).ok_or_else(unknown)?.value.clone(),
        );
    }

    let reader = SpiffeId::read_only(ca.platform());
    let certificate = database_certificates::issue(
        &app,
        &ca,
        &caller,
        &body.request,
        &reader,
        CREDENTIALS_LIFETIME,
    )
    .await?;
    Ok(axum::Json(DatabaseCredentials {
        certificate,
        ca_certificate: ca.certificate().to_owned(),
        passwords,
    }))
}

/// Returns the unit's loss manifests: the transactions that only a former primary had. All hosts except witnesses are
/// asked, because a replica may have left the host that has a manifest. Hosts that do not answer are listed as
/// unreachable.
#[utoipa::path(get, path = "/v1/units/{name}/losses", tag = "platform", params(("name" = String, Path,)),
    responses((status = 200, body = Object)))]
pub(super) async fn losses(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<UnitLosses>> {
    app.require::<UnitSpec>(&name).await?;
    let cache = app.unguarded_snapshot();
    let path = format!("/v1/units/{name}/losses");
    let read = async |host: &HostSpec| {
        let response = proxy::from_agent(&app, host, &path).await?;
        response
            .json::<BTreeMap<String, LossManifest>>()
            .await
            .map_err(proxy::AgentError::InvalidResponse)
    };

    let mut hosts = Vec::from_iter(&cache.hosts);
    hosts.retain(|(_, host)| !host.spec.witness);
    let results = join_all(
        hosts
            .iter()
            .map(|(_, host)| read(&host.spec))
            .collect::<Vec<_>>(),
    )
    .await;
    let mut losses = UnitLosses::default();

    for ((host, _), result) in hosts.into_iter().zip(results) {
        match result {
            Ok(found) => {
                losses.manifests.extend(
                    found
                        .into_iter()
                        .map(|(path, manifest)| (format!("{host}:{path}"), manifest)),
                );
            }
            Err(cause) => drop(losses.unreachable.insert(host.clone(), cause.to_string())),
        }
    }

    Ok(axum::Json(losses))
}

/// Collects the unit's loss manifests without their rows: the time of each lost transaction and the tables it changed.
#[utoipa::path(get, path = "/v1/units/{name}/lost-transactions", tag = "platform", params(("name" = String, Path,)),
    responses((status = 200, body = Object)))]
pub(super) async fn lost_transactions(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<UnitLosses>> {
    let axum::Json(mut found) = losses(State(app), Path(name)).await?;
    for manifest in found.manifests.values_mut() {
        manifest.rows.clear();
    }
    // The causes contain the addresses of hosts.
    for cause in found.unreachable.values_mut() {
        "it cannot be searched".clone_into(cause);
    }

    Ok(axum::Json(found))
}

/// Streams the response journal of the host's gateway, as JSON lines.
#[utoipa::path(get, path = "/v1/hosts/{name}/responses", tag = "platform", params(("name" = String, Path,)),
    responses((status = 200, body = String, content_type = "application/jsonl")))]
pub(super) async fn responses(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    let host = app.require::<HostSpec>(&name).await?;
    let response = proxy::from_agent(&app, &host.spec, "/v1/responses").await;
    let response =
        response.map_err(|cause| ApiError::new(Code::Rejected, format!("{name}: {cause}")))?;
    Ok((
        [(header::CONTENT_TYPE, "application/jsonl")],
        Body::from_stream(response.bytes_stream()),
    )
        .into_response())
}
