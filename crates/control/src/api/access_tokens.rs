//! Tokens by which programs ask: of people for themselves, and of users that are programs. A token permits at most what its
//! user's roles do, and is told once.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use dujiang_access::Grant;
use dujiang_store::Txn;
use dujiang_types::{Code, Problem};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::App;
use super::body::Json;
use super::caller::Caller;
use super::{two, users};
use crate::error::{ApiError, ApiResult};
use crate::workbench::sessions::{self, Scope, Token};

/// Longest time a program's token holds: once a year somebody looks whether it is still needed.
const TTL_S_MAX: u32 = 366 * 24 * 60 * 60;
/// The same for a person's, who can sign in again.
const TTL_S_MAX_OF_PEOPLE: u32 = 30 * 24 * 60 * 60;
/// Tokens of one user at once.
const TOKENS_MAX: usize = 50;
/// Longest word about what a token is for, in characters.
const LABEL_LEN_MAX: usize = 100;

/// Asks for a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessTokenRequest {
    /// What it is for.
    #[serde(default)]
    pub label: String,
    /// What of its user's roles it has; all of them if none is named.
    #[serde(default)]
    pub roles: BTreeSet<Grant>,
    /// Seconds it holds: at most 366 days for a program, 30 for a person.
    pub ttl_s: u32,
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessToken {
    /// Its name.
    pub id: String,
    /// What it is for.
    pub label: String,
    /// What may be done with it is what any of these permits, as far as its user still has them.
    pub roles: BTreeSet<Grant>,
    /// Who made it.
    pub created_by: String,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// Until when it holds.
    #[schema(value_type = String, format = DateTime)]
    pub expires_at: Timestamp,
    /// When it was used last, to a minute; when it was made if it never was.
    #[schema(value_type = String, format = DateTime)]
    pub used_at: Timestamp,
}

/// A token as its maker gets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessTokenReply {
    /// What is kept of it.
    pub token: AccessToken,
    /// To be sent as `Authorization: Bearer`. Told once.
    pub secret: String,
}

/// Every token of a user that holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AccessTokenList {
    /// The one that ends first comes first.
    pub items: Vec<AccessToken>,
}

/// Lists tokens of a user that hold.
#[utoipa::path(get, path = "/v1/users/{name}/tokens", tag = "people", params(("name" = String, Path,)),
    responses((status = 200, body = AccessTokenList), (status = 404, body = Problem)))]
pub(super) async fn list(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<AccessTokenList>> {
    let items = tokens(&app, &name).await?.into_iter().filter_map(shown).collect();
    Ok(axum::Json(AccessTokenList { items }))
}

/// Makes a token: for oneself, or for a program.
#[utoipa::path(post, path = "/v1/users/{name}/tokens", tag = "people", params(("name" = String, Path,)),
    request_body = AccessTokenRequest, responses((status = 201, body = AccessTokenReply),
    (status = 400, body = Problem), (status = 403, body = Problem), (status = 404, body = Problem),
    (status = 409, body = Problem, description = "too many")))]
pub(super) async fn create(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    Json(AccessTokenRequest { label, roles, ttl_s }): Json<AccessTokenRequest>,
) -> ApiResult<Response> {
    let user = users::existing(&app, &name).await?.value;
    let is_own =
        caller.session.as_ref().is_some_and(|live| live.name == name && live.session.scope.is_none());
    if !(is_own || user.service && !caller.is_program()) {
        let why = "people make tokens for themselves, signed in with their password, and administrators for programs";
        return Err(ApiError::new(Code::Forbidden, why));
    }
    let ttl_s_max = if user.service { TTL_S_MAX } else { TTL_S_MAX_OF_PEOPLE };
    if !(1..=ttl_s_max).contains(&ttl_s) {
        return Err(ApiError::invalid(format!("ttl_s: 1 to {ttl_s_max}")));
    }
    if label.chars().count() > LABEL_LEN_MAX {
        return Err(ApiError::invalid(format!("label: at most {LABEL_LEN_MAX} characters")));
    }
    if let Some(role) = roles.iter().find(|role| !role.is_within(&user.roles)) {
        return Err(ApiError::invalid(format!("roles: {name} is no {role}")));
    }
    if tokens(&app, &name).await?.len() >= TOKENS_MAX {
        return Err(ApiError::new(Code::Refused, format!("{name} has {TOKENS_MAX} tokens already")));
    }
    let roles = if roles.is_empty() { user.roles.clone() } else { roles };
    let scope = Scope { label, roles, created_by: caller.name, created_at: Timestamp::now() };
    let lifetime = Duration::from_secs(ttl_s.into());
    let (txn, secret, token) = sessions::issue(&**app.shared.store(), &name, &user, scope, lifetime).await?;
    two::commit(&app, txn).await?;
    let token = shown(token).ok_or_else(|| ApiError::new(Code::Internal, "the token has no scope"))?;
    Ok((StatusCode::CREATED, axum::Json(AccessTokenReply { token, secret })).into_response())
}

/// Makes a token useless at once.
#[utoipa::path(delete, path = "/v1/users/{name}/tokens/{id}", tag = "people",
    params(("name" = String, Path,), ("id" = String, Path,)), responses((status = 204), (status = 404, body = Problem)))]
pub(super) async fn delete(
    State(app): State<App>,
    Path((name, id)): Path<(String, String)>,
) -> ApiResult<StatusCode> {
    let token = tokens(&app, &name).await?.into_iter().find(|token| token.id == id);
    let token = token.ok_or_else(|| ApiError::new(Code::NotFound, format!("{name} has no token {id:?}")))?;
    two::commit(&app, Txn::new().delete(token.key)).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn tokens(app: &App, name: &str) -> ApiResult<Vec<Token>> {
    let user = users::existing(app, name).await?.value;
    Ok(sessions::tokens(&**app.shared.store(), name, &user, Timestamp::now()).await?)
}

fn shown(Token { id, session, .. }: Token) -> Option<AccessToken> {
    let Scope { label, roles, created_by, created_at } = session.scope?;
    let (expires_at, used_at) = (session.expires_at, session.seen_at);
    Some(AccessToken { id, label, roles, created_by, created_at, expires_at, used_at })
}
