//! The platform as the issuer of access tokens for applications. It is disabled in production.

use axum::extract::{Path, State};
use dujiang_control_core::application_tokens;
use dujiang_control_core::body::Json;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::Code;
use dujiang_types::auth::{AppToken, AppTokenRequest, Jwks};

use crate::state::App;

/// Returns the public keys that verify the platform's access tokens. The set is empty in production.
#[utoipa::path(get, path = "/v1/jwks", tag = "identities", responses((status = 200, body = Jwks)))]
pub(super) async fn jwks(State(app): State<App>) -> ApiResult<axum::Json<Jwks>> {
    // On an error, agents keep their keys. An empty set would make applications reject every token.
    let cache = app.unguarded_snapshot();
    if cache.has_corrupt_settings() {
        return Err(ApiError::new(
            Code::Internal,
            "the platform's settings are corrupt",
        ));
    }

    let keys = if cache.settings().production {
        Jwks::default()
    } else {
        app.trust.keys.current().token_keys(app.now())
    };
    Ok(axum::Json(keys))
}

/// Issues an access token for a client of the application. Denied in production, and if the application has `spec.auth`.
#[utoipa::path(post, path = "/v1/applications/{name}/tokens", tag = "identities", request_body = AppTokenRequest,
    params(("name" = String, Path,)),
    responses((status = 200, body = AppToken)))]
pub(super) async fn issue_app_token(
    State(app): State<App>,
    Path(name): Path<String>,
    Json(request): Json<AppTokenRequest>,
) -> ApiResult<axum::Json<AppToken>> {
    request
        .validate()
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    let access_token =
        application_tokens::issue(&app, &app.trust.keys, &app.require(&name).await?, &request)?;
    Ok(axum::Json(AppToken {
        access_token,
        token_type: "Bearer".to_owned(),
        expires_in: request.ttl_s,
    }))
}
