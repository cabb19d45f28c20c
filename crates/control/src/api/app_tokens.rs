//! The platform as the issuer of access tokens for applications. It is disabled in production.

use axum::extract::{Path, State};
use dujiang_types::auth::{AppToken, AppTokenRequest, Jwks};
use dujiang_types::{AppId, Code, Problem};

use super::App;
use super::body::Json;
use crate::error::{ApiError, ApiResult, chain};
use crate::state::Shared;

/// Returns the public keys that verify the platform's access tokens. The set is empty in production.
#[utoipa::path(get, path = "/v1/jwks", tag = "identities", responses((status = 200, body = Jwks)))]
pub(super) async fn jwks(State(app): State<App>) -> ApiResult<axum::Json<Jwks>> {
    let keys =
        if is_production(&app.shared)? { Jwks::default() } else { app.shared.trust.token_issuer.jwks() };
    Ok(axum::Json(keys))
}

/// Issues an access token for a client of the application. Denied in production, and if the application has `spec.auth`.
#[utoipa::path(post, path = "/v1/applications/{name}/tokens", tag = "identities", request_body = AppTokenRequest,
    params(("name" = String, Path,)),
    responses((status = 200, body = AppToken), (status = 400, body = Problem), (status = 403, body = Problem),
    (status = 404, body = Problem)))]
pub(super) async fn issue_app_token(
    State(app): State<App>,
    Path(name): Path<String>,
    Json(request): Json<AppTokenRequest>,
) -> ApiResult<axum::Json<AppToken>> {
    request.validate().map_err(ApiError::invalid)?;
    let name = AppId::new(&name).map_err(|error| ApiError::invalid(format!("name: {error}")))?;
    let access_token = issue(&app.shared, &name, &request)?;
    Ok(axum::Json(AppToken { access_token, token_type: "Bearer".to_owned(), expires_in: request.ttl_s }))
}

/// Signs a token if the platform is the application's issuer.
pub(super) fn issue(shared: &Shared, name: &AppId, request: &AppTokenRequest) -> ApiResult<String> {
    let records = shared.records();
    let Some(application) = records.applications.get(name) else {
        let detail = format!("application {name} does not exist; see `dujiang get applications`");
        return Err(ApiError::new(Code::NotFound, detail));
    };
    if let Some(auth) = &application.spec.auth {
        let detail = format!("{name} only accepts tokens from {}; request one there", auth.issuer);
        return Err(ApiError::new(Code::Forbidden, detail));
    }
    if is_production(shared)? {
        let detail = format!(
            "the platform issues no tokens in production; set spec.auth of {name} to an OIDC provider"
        );
        return Err(ApiError::new(Code::Forbidden, detail));
    }
    let token = shared.trust.token_issuer.issue(name.as_str(), request);
    token.map_err(|error| ApiError::new(Code::Internal, chain(&error)))
}

fn is_production(shared: &Shared) -> ApiResult<bool> {
    let unknown = |cause| ApiError::new(Code::Internal, format!("cannot read the access settings: {cause}"));
    shared.policies.is_production().map_err(unknown)
}
