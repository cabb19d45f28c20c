//! `/v1/users/{name}/tokens`: API tokens of users and service accounts. A token never grants more than its
//! user's roles.

use std::time::Duration;

use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dujiang_access::Role;
use dujiang_access::api::{AccessToken, AccessTokenList, AccessTokenRequest, AccessTokenResponse};
use dujiang_control_core::accounts::users::User;
use dujiang_control_core::approval::works_alone;
use dujiang_control_core::body::Json;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_store::Txn;
use dujiang_types::Code;
use jiff::Timestamp;

use super::users::is_self_service;
use crate::authn::credentials::active_session;
use crate::authn::sessions::{self, Token};
use crate::operations::{self, IssueToken};
use crate::state::App;
use crate::user_changes::require_user;

/// The maximum lifetime of a service account's API token, in seconds. The limit forces a yearly review.
const SERVICE_TTL_S_MAX: u32 = 366 * 24 * 60 * 60;
/// The maximum lifetime of a person's API token, in seconds: 30 days.
const PERSONAL_TTL_S_MAX: u32 = 30 * 24 * 60 * 60;
/// The maximum length of an API token's label, in characters.
const LABEL_LEN_MAX: usize = 100;

/// Lists a user's tokens that have not expired.
#[utoipa::path(get, path = "/v1/users/{name}/tokens", tag = "users", params(("name" = String, Path,)),
    responses((status = 200, body = AccessTokenList)))]
pub(super) async fn list(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<AccessTokenList>> {
    let user = require_user(&app, &name).await?.value;
    let mut items = Vec::new();
    for token in tokens(&app, &name, &user).await? {
        items.push(to_response(&app, &user, token).await?);
    }

    Ok(axum::Json(AccessTokenList { items }))
}

/// Creates a token for the caller or for a service account. A service account's token needs four-eyes approval, unless a
/// tenant's administrator creates it for a service account of the tenant.
#[utoipa::path(post, path = "/v1/users/{name}/tokens", tag = "users", params(("name" = String, Path,)),
    request_body = AccessTokenRequest, responses((status = 201, body = AccessTokenResponse),
    (status = 202, body = AccessTokenResponse, description = "The token works once it is approved"),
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
    let is_own = active_session(&caller)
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

    let secret = sessions::new_api_secret();
    let params = IssueToken {
        user: name,
        label,
        roles: if roles.is_empty() {
            user.roles.clone()
        } else {
            roles
        },
        expires_at: Timestamp::now() + Duration::from_secs(ttl_s.into()),
        digest: sessions::digest(&secret),
    };
    let (token, pending_approval) =
        transaction(|| issue_or_submit(&app, &caller, &user, &params)).await?;

    let status = if pending_approval.is_some() {
        StatusCode::ACCEPTED
    } else {
        StatusCode::CREATED
    };
    let response = AccessTokenResponse {
        token: to_response(&app, &user, token).await?,
        secret,
        pending_approval,
    };
    Ok((status, axum::Json(response)).into_response())
}

/// Stores an API token, or submits the token for approval. Returns the token, and the name of the operation that awaits
/// approval, if any.
async fn issue_or_submit(
    app: &App,
    caller: &Caller,
    user: &User,
    params: &IssueToken,
) -> ApiResult<(Token, Option<String>)> {
    let sign_in = active_session(caller).map(|active| active.session.sign_in);
    let now = Timestamp::now();
    let (txn, token) = params
        .plan(app, &caller.name, now, sign_in.unwrap_or_default())
        .await?;

    if !user.service || is_self_service(caller, &params.user) || works_alone(app, caller).await? {
        app.commit(txn).await?;
        return Ok((token, None));
    }

    let submitted = operations::submit(app, caller, params).await?;
    let operation = submitted.commit(app).await?.operation;
    Ok((token, Some(operation.metadata.name)))
}

/// Revokes a token immediately.
#[utoipa::path(delete, path = "/v1/users/{name}/tokens/{id}", tag = "users",
    params(("name" = String, Path,), ("id" = String, Path,)), responses((status = 204)))]
pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    let user = require_user(&app, &name).await?.value;
    let token = tokens(&app, &name, &user)
        .await?
        .into_iter()
        .find(|token| token.id == id);
    let token = token
        .ok_or_else(|| ApiError::new(Code::NotFound, format!("{name} has no token {id:?}")))?;
    check_revocation(&app, &caller, &token)?;
    app.commit(Txn::new().delete(token.key)).await?;

    Ok(StatusCode::NO_CONTENT)
}

/// With separate duties, the administrator revokes only the tokens that the administrator has created. The administrator
/// could otherwise stop the auditor's programs.
fn check_revocation(app: &App, caller: &Caller, token: &Token) -> ApiResult<()> {
    let scope = token.session.scope.as_ref();
    let is_creator = scope.is_some_and(|scope| scope.created_by == caller.name);
    let cache = app.unguarded_snapshot();

    let is_limited = caller.is_administrator() && !caller.holds(Role::SecurityAdministrator);
    if cache.settings().security.separates_duties() && is_limited && !is_creator {
        let reason = "the duties are separated, so only a security administrator can revoke another person's token";
        return Err(ApiError::new(Code::Forbidden, reason));
    }

    Ok(())
}

async fn tokens(app: &App, name: &str, user: &User) -> ApiResult<Vec<Token>> {
    Ok(sessions::tokens(&**app.store(), name, user, Timestamp::now()).await?)
}

async fn to_response(app: &App, user: &User, token: Token) -> ApiResult<AccessToken> {
    let Token { id, session, .. } = token;
    let scope = session
        .scope
        .ok_or_else(|| ApiError::new(Code::Internal, "the token has no scope"))?;
    let cache = app.unguarded_snapshot();
    let security = &cache.settings().security;
    let refusal = scope.refusal(&**app.store(), user, security).await?;

    Ok(AccessToken {
        id,
        label: scope.label,
        roles: scope.roles,
        created_by: scope.created_by,
        created_at: scope.created_at,
        expires_at: session.expires_at,
        used_at: session.seen_at,
        refusal,
    })
}
