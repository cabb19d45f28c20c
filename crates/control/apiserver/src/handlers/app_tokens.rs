//! The platform as the issuer of access tokens for applications. It is disabled in production.

use axum::extract::{Path, State};
use dujiang_api::platform::Application;
use dujiang_types::Code;
use dujiang_types::auth::{AppToken, AppTokenRequest, Jwks};

use crate::body::Json;
use crate::deletion::require_live;
use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Returns the public keys that verify the platform's access tokens. The set is empty in production.
#[utoipa::path(get, path = "/v1/jwks", tag = "identities", responses((status = 200, body = Jwks)))]
pub(super) async fn jwks(State(app): State<App>) -> ApiResult<axum::Json<Jwks>> {
    // On an error, agents keep their keys. An empty set would make applications reject every token.
    let cache = app.cache();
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
    let access_token = issue(&app, &app.require(&name).await?, &request)?;
    Ok(axum::Json(AppToken {
        access_token,
        token_type: "Bearer".to_owned(),
        expires_in: request.ttl_s,
    }))
}

/// Signs a token if the platform is the application's issuer.
pub fn issue(app: &App, application: &Application, request: &AppTokenRequest) -> ApiResult<String> {
    require_live(&application.metadata)?;
    let name = application.id();
    if let Some(auth) = &application.spec.auth {
        let detail = format!(
            "{name} only accepts tokens from {}; request one there",
            auth.issuer
        );
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    if app.cache().settings().production {
        let detail = format!(
            "the platform issues no tokens in production; set spec.auth of {name} to an OIDC provider"
        );
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    let issuer = app.trust.keys.current().token_issuer();
    let token = issuer.and_then(|issuer| issuer.issue(name, request));
    token.map_err(ApiError::internal)
}
