//! `/v1/users/{name}/tokens`: API tokens of users and service accounts. A token never grants more than its
//! user's roles.

use std::time::Duration;

use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dujiang_access::api::{AccessToken, AccessTokenList, AccessTokenRequest, AccessTokenResponse};
use dujiang_api::Code;
use dujiang_store::Txn;
use jiff::Timestamp;

use crate::authn::sessions::{self, Scope, Token};
use crate::body::Json;
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::state::App;
use crate::user_changes::require_user;

/// Maximum lifetime of a service account's token, which forces a yearly review.
const SERVICE_TTL_S_MAX: u32 = 366 * 24 * 60 * 60;
/// Maximum lifetime of a personal token.
const PERSONAL_TTL_S_MAX: u32 = 30 * 24 * 60 * 60;
/// Maximum number of valid tokens per user.
const TOKENS_MAX: usize = 50;
/// Maximum length of a label, in characters.
const LABEL_LEN_MAX: usize = 100;

/// Lists a user's valid tokens.
#[utoipa::path(get, path = "/v1/users/{name}/tokens", tag = "users", params(("name" = String, Path,)),
    responses((status = 200, body = AccessTokenList)))]
pub(super) async fn list(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<AccessTokenList>> {
    let items = tokens(&app, &name)
        .await?
        .into_iter()
        .filter_map(to_response)
        .collect();
    Ok(axum::Json(AccessTokenList { items }))
}

/// Creates a token for the caller or for a service account.
#[utoipa::path(post, path = "/v1/users/{name}/tokens", tag = "users", params(("name" = String, Path,)),
    request_body = AccessTokenRequest, responses((status = 201, body = AccessTokenResponse),
    (status = 409, description = "too many")))]
pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Json(AccessTokenRequest {
        label,
        roles,
        ttl_s,
    }): Json<AccessTokenRequest>,
) -> ApiResult<Response> {
    let user = require_user(&app, &name).await?.value;
    let is_own = caller
        .session
        .as_ref()
        .is_some_and(|active| active.name == name && active.session.scope.is_none());
    if !(is_own || user.service && !caller.is_service_account()) {
        let reason = "a token can only be created by its own user in a login session, or by an administrator for a service account";
        return Err(ApiError::new(Code::Forbidden, reason));
    }

    let ttl_s_max = if user.service {
        SERVICE_TTL_S_MAX
    } else {
        PERSONAL_TTL_S_MAX
    };
    if !(1..=ttl_s_max).contains(&ttl_s) {
        return Err(ApiError::invalid(format!(
            "ttl_s: must be between 1 and {ttl_s_max}"
        )));
    }

    if label.chars().count() > LABEL_LEN_MAX {
        return Err(ApiError::invalid(format!(
            "label: at most {LABEL_LEN_MAX} characters"
        )));
    }

    if let Some(role) = roles.iter().find(|role| !role.is_implied_by(&user.roles)) {
        return Err(ApiError::invalid(format!(
            "roles: {name} does not have the role {role}"
        )));
    }

    if tokens(&app, &name).await?.len() >= TOKENS_MAX {
        return Err(ApiError::new(
            Code::Rejected,
            format!("{name} already has {TOKENS_MAX} tokens; revoke one first"),
        ));
    }

    let roles = if roles.is_empty() {
        user.roles.clone()
    } else {
        roles
    };
    let scope = Scope {
        label,
        roles,
        created_by: caller.name,
        created_at: Timestamp::now(),
    };

    let lifetime = Duration::from_secs(ttl_s.into());
    let (txn, secret, token) =
        sessions::issue(&**app.store(), &name, &user, scope, lifetime).await?;
    app.commit(txn).await?;

    let token = to_response(token)
        .ok_or_else(|| ApiError::new(Code::Internal, "the token has no scope"))?;
    Ok((
        StatusCode::CREATED,
        axum::Json(AccessTokenResponse { token, secret }),
    )
        .into_response())
}

/// Revokes a token immediately.
#[utoipa::path(delete, path = "/v1/users/{name}/tokens/{id}", tag = "users",
    params(("name" = String, Path,), ("id" = String, Path,)), responses((status = 204)))]
pub(super) async fn delete(
    State(app): State<App>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    let token = tokens(&app, &name)
        .await?
        .into_iter()
        .find(|token| token.id == id);
    let token = token
        .ok_or_else(|| ApiError::new(Code::NotFound, format!("{name} has no token {id:?}")))?;
    app.commit(Txn::new().delete(token.key)).await?;

    Ok(StatusCode::NO_CONTENT)
}

async fn tokens(app: &App, name: &str) -> ApiResult<Vec<Token>> {
    let user = require_user(app, name).await?.value;
    Ok(sessions::tokens(&**app.store(), name, &user, Timestamp::now()).await?)
}

fn to_response(Token { id, session, .. }: Token) -> Option<AccessToken> {
    let Scope {
        label,
        roles,
        created_by,
        created_at,
    } = session.scope?;
    let expires_at = session.expires_at;
    let used_at = session.seen_at;

    Some(AccessToken {
        id,
        label,
        roles,
        created_by,
        created_at,
        expires_at,
        used_at,
    })
}
