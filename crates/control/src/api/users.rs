//! Who may sign in to the workbench, and as what.

use std::collections::BTreeSet;

use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use dujiang_access::audit::Entry;
use dujiang_access::{Grant, Role};
use dujiang_store::Txn;
use dujiang_types::operation::{OperationReply, Standing, UserChange, Work};
use dujiang_types::{Code, DcId, Kind, Problem, Revision};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::App;
use super::body::Json;
use super::caller::Caller;
use super::precondition::Precondition;
use super::two;
use crate::error::{ApiError, ApiResult};
use crate::workbench::users::{self, Stored};
use crate::workbench::{factors, passwords};

/// Users at most: everybody who works on a platform, many times over.
const USERS_MAX: usize = 1_000;
/// Longest name for people to read, in characters.
const DISPLAY_LEN_MAX: usize = 100;

/// Under which name the platform itself puts what its manifest says: nobody else is it, and nobody keeps it out.
const OF_PLATFORM: &str = "supervisor";

/// What is wanted of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserIntent {
    /// The name people read.
    #[serde(default)]
    pub display: String,
    /// What they may do is what any of these permits: `operator`, or `operator@chengdu-1` for one data center.
    pub roles: BTreeSet<Grant>,
    /// May not sign in, and is signed out.
    #[serde(default)]
    pub disabled: bool,
    /// A program: it has tokens and no password.
    #[serde(default)]
    pub service: bool,
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each says something of its own, and is a field of the API"
)]
pub struct User {
    /// The name they sign in with.
    pub name: String,
    /// That of their record: with `If-Match` a change is of who was read, and of nobody who has changed since.
    pub revision: Revision,
    /// The name people read.
    pub display: String,
    /// Their roles.
    pub roles: BTreeSet<Grant>,
    /// May not sign in.
    pub disabled: bool,
    /// A program, which has tokens and no password.
    #[serde(default)]
    pub service: bool,
    /// They have not set a password of their own yet.
    pub must_change_password: bool,
    /// Signing in as them takes a code of an authenticator.
    #[serde(default)]
    pub second_factor: bool,
    /// Since when there is such a user.
    #[schema(value_type = String, format = DateTime)]
    pub created_at: Timestamp,
    /// Until when nothing is tried, because of too many failures.
    #[schema(value_type = Option<String>, format = DateTime)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locked_until: Option<Timestamp>,
    /// A password that works until they have set their own. Told once, to who has made the user or reset the password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_time_password: Option<String>,
}

/// Every user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserList {
    /// By name.
    pub items: Vec<User>,
}

/// Lists users.
#[utoipa::path(get, path = "/v1/users", tag = "people", responses((status = 200, body = UserList)))]
pub(super) async fn list(State(app): State<App>) -> ApiResult<axum::Json<UserList>> {
    let listing = app.shared.store().list(users::PREFIX).await?;
    let mut items = Vec::new();
    for entry in &listing.entries {
        items.push(shown(&app, &entry.key[users::PREFIX.len()..], users::decode(entry)?).await?);
    }
    Ok(axum::Json(UserList { items }))
}

/// Reads a user.
#[utoipa::path(get, path = "/v1/users/{name}", tag = "people", params(("name" = String, Path,)),
    responses((status = 200, body = User), (status = 404, body = Problem)))]
pub(super) async fn get(State(app): State<App>, Path(name): Path<String>) -> ApiResult<axum::Json<User>> {
    Ok(axum::Json(shown(&app, &name, existing(&app, &name).await?).await?))
}

/// Makes a user, with a one-time password, or changes one.
#[utoipa::path(put, path = "/v1/users/{name}", tag = "people", params(("name" = String, Path,),
    ("If-Match" = Option<String>, Header, description = "the revision to change, in quotes, or *"),
    ("If-None-Match" = Option<String>, Header, description = "*: only create")), request_body = UserIntent, responses(
    (status = 200, body = User), (status = 201, body = User),
    (status = 202, body = OperationReply, description = "waits for the approval of a second person"),
    (status = 400, body = Problem), (status = 409, body = Problem), (status = 412, body = Problem)))]
pub(super) async fn put(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(UserIntent { display, roles, disabled, service }): Json<UserIntent>,
) -> ApiResult<Response> {
    DcId::new(&*name).map_err(|error| ApiError::invalid(format!("name: {error}")))?;
    if name == OF_PLATFORM {
        return Err(ApiError::invalid(format!("name: {OF_PLATFORM} is the platform itself")));
    }
    if display.chars().count() > DISPLAY_LEN_MAX {
        return Err(ApiError::invalid(format!("display: at most {DISPLAY_LEN_MAX} characters")));
    }
    if roles.is_empty() {
        return Err(ApiError::invalid("roles: name at least one; `disabled` keeps somebody out"));
    }
    if service && roles.iter().any(|grant| grant.role == Role::Approver) {
        return Err(ApiError::invalid("roles: who approves is a person, not a program"));
    }
    let precondition = Precondition::of(&headers)?;
    // One change after the other: whoever was looked at is who is changed.
    let _turn = app.shared.admission.lock().await;
    let old = users::get(&**app.shared.store(), &name).await?;
    if let Err(refused) = precondition.check(old.as_ref().map(|old| old.revision)) {
        let is_changed = old.is_some() && refused.0.code == Code::RevisionConflict;
        return Err(if is_changed { changed(&app, &name).await? } else { refused });
    }
    if old.as_ref().is_some_and(|old| old.value.service != service) {
        return Err(ApiError::invalid("service: a program does not become a person, nor a person a program"));
    }
    // Who has to be kept out is kept out at once.
    let keeps_out = |old: &users::User| disabled && old.display == display && old.roles == roles;
    let at_once = old.as_ref().is_some_and(|old| keeps_out(&old.value));
    let new = old.is_none();
    let was = old.as_ref().map(|old| standing(&old.value));
    let roles = roles.iter().map(ToString::to_string).collect();
    let change = UserChange::Set { new, display, roles, disabled, service, was };
    let status = if new { StatusCode::CREATED } else { StatusCode::OK };
    change_or_ask(&app, &caller, name, change, at_once, status).await
}

/// Gives a user a one-time password, and ends their sessions, their tokens and what too many failures have cost.
#[utoipa::path(post, path = "/v1/users/{name}/reset", tag = "people", params(("name" = String, Path,)), responses(
    (status = 200, body = User),
    (status = 202, body = OperationReply, description = "waits for the approval of a second person"),
    (status = 404, body = Problem), (status = 409, body = Problem), (status = 412, body = Problem)))]
pub(super) async fn reset(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    change_or_ask(&app, &caller, name, UserChange::Reset, false, StatusCode::OK).await
}

/// Deletes a user and ends their sessions. What they did stays in the audit.
#[utoipa::path(delete, path = "/v1/users/{name}", tag = "people", params(("name" = String, Path,)), responses(
    (status = 202, body = OperationReply, description = "waits for the approval of a second person"),
    (status = 204), (status = 404, body = Problem), (status = 409, body = Problem), (status = 412, body = Problem)))]
pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    change_or_ask(&app, &caller, name, UserChange::Delete, false, StatusCode::NO_CONTENT).await
}

/// Does it, or has it wait for the approval that it takes.
async fn change_or_ask(
    app: &App,
    caller: &Caller,
    name: String,
    change: UserChange,
    at_once: bool,
    status: StatusCode,
) -> ApiResult<Response> {
    let planned = plan(app, &name, &change, None).await?;
    if !at_once && two::needed(app, caller).await? {
        let (work, what) = (Work::ChangeUser { user: name, change }, planned.what);
        return two::ask(app, caller, work, &what, planned.password.is_some()).await;
    }
    two::commit(app, planned.txn).await?;
    if change == UserChange::Delete {
        return Ok(status.into_response());
    }
    let user = shown(app, &name, existing(app, &name).await?).await?;
    Ok((status, axum::Json(User { one_time_password: planned.password, ..user })).into_response())
}

/// A change that is ready to be written.
pub(super) struct Planned {
    pub(super) txn: Txn,
    /// The user's one-time password, if they get one; its other half if one half is known to who asked.
    pub(super) password: Option<String>,
    /// What will have happened, in one sentence.
    pub(super) what: String,
}

/// Works out what is to be written so that a user becomes what is wanted. `half` is what who asked knows of a one-time
/// password.
pub(super) async fn plan(
    app: &App,
    name: &str,
    change: &UserChange,
    half: Option<&str>,
) -> ApiResult<Planned> {
    let UserChange::Set { display, roles, disabled, service, was, .. } = change else {
        let Stored { value: user, revision } = existing(app, name).await?;
        if *change == UserChange::Delete {
            let key = users::key(name);
            let what = format!("{name} is deleted, who was {}", listed(&user.roles));
            let txn = Txn::new().check(&*key, revision).delete(key).delete(factors::key(name));
            return Ok(Planned { txn, password: None, what });
        }
        let what = format!("everything {name} signs in with is replaced");
        let (password, hash) = one_time(app, user.service, half).await?;
        let settled = user.settled || !user.must_change;
        let must_change = !user.service;
        let user = users::User {
            password: hash,
            must_change,
            settled,
            subject: None,
            generation: Uuid::new_v4(),
            ..user
        };
        return Ok(Planned { txn: save(name, revision, &user)?.delete(factors::key(name)), password, what });
    };
    let roles: BTreeSet<Grant> =
        roles.iter().map(|role| role.parse()).collect::<Result<_, _>>().map_err(ApiError::invalid)?;
    let becomes = format!("{}{}", listed(&roles), if *disabled { ", and may not sign in" } else { "" });
    let old = users::get(&**app.shared.store(), name).await?;
    if old.as_ref().map(|old| standing(&old.value)) != *was {
        return Err(changed(app, name).await?);
    }
    check_places(app, &roles, old.as_ref().map(|old| &old.value.roles)).await?;
    if let Some(Stored { value: user, revision }) = old {
        let kept_out = if user.disabled { ", who may not sign in," } else { "" };
        let what = format!("{name}{kept_out} was {} and becomes {becomes}", listed(&user.roles));
        // Who is let in again signs in anew.
        let generation = if *disabled { Uuid::new_v4() } else { user.generation };
        let user = users::User { display: display.clone(), roles, disabled: *disabled, generation, ..user };
        return Ok(Planned { txn: save(name, revision, &user)?, password: None, what });
    }
    if app.shared.store().list(users::PREFIX).await?.entries.len() >= USERS_MAX {
        return Err(ApiError::new(Code::Refused, format!("there are {USERS_MAX} users already")));
    }
    let (password, hash) = one_time(app, *service, half).await?;
    let user = users::User {
        display: display.clone(),
        roles,
        disabled: *disabled,
        service: *service,
        password: hash,
        must_change: !service,
        settled: false,
        subject: None,
        generation: Uuid::new_v4(),
        created_at: Timestamp::now(),
    };
    let what = format!("{name} is a new {} and becomes {becomes}", if *service { "program" } else { "user" });
    Ok(Planned { txn: save(name, Revision(0), &user)?, password, what })
}

/// The refusal of what was asked about a user who has changed since: it says who has changed them, as the audit knows it.
async fn changed(app: &App, name: &str) -> ApiResult<ApiError> {
    let key = users::key(name);
    let is_about = |entry: &Entry| [&entry.before, &entry.after].iter().any(|told| told.get(&key).is_some());
    let last = app.shared.journal.read(None, 1, is_about).await?;
    // What takes two is the wish of who has asked for it.
    let by = last.first().map_or("somebody", |entry| entry.approval.as_deref().unwrap_or(&entry.user));
    let detail = format!("{name} was changed by {by} meanwhile; look again before you ask again");
    Ok(ApiError::new(Code::RevisionConflict, detail))
}

fn standing(user: &users::User) -> Standing {
    Standing { roles: user.roles.iter().map(ToString::to_string).collect(), disabled: user.disabled }
}

fn listed(roles: &BTreeSet<Grant>) -> String {
    roles.iter().map(Grant::to_string).collect::<Vec<_>>().join(", ")
}

/// A new role is for a data center that exists. One that somebody has already does not keep them from being changed.
async fn check_places(app: &App, roles: &BTreeSet<Grant>, had: Option<&BTreeSet<Grant>>) -> ApiResult<()> {
    let new = roles.iter().filter(|role| !had.is_some_and(|had| had.contains(role)));
    for dc in new.filter_map(|role| role.at.as_ref()) {
        if app.shared.store().get(&Kind::DataCenter.key(dc.as_str())).await?.is_none() {
            return Err(ApiError::invalid(format!("roles: there is no data center {dc}")));
        }
    }
    Ok(())
}

pub(super) async fn existing(app: &App, name: &str) -> ApiResult<Stored<users::User>> {
    let missing = || ApiError::new(Code::NotFound, format!("there is no user {name:?}"));
    DcId::new(name).map_err(|_| missing())?;
    users::get(&**app.shared.store(), name).await?.ok_or_else(missing)
}

/// A one-time password as it is to be told, and the hash of the whole. Programs have none.
async fn one_time(app: &App, service: bool, half: Option<&str>) -> ApiResult<(Option<String>, String)> {
    if service {
        return Ok((None, String::new()));
    }
    let rest = passwords::random();
    let first = half.map_or_else(passwords::random, str::to_owned);
    let secret = format!("{first}-{rest}");
    let hash = app.shared.hashing.turn().await?.hash(secret.clone()).await?;
    Ok((Some(if half.is_some() { rest } else { secret }), hash))
}

/// Writes a user, and forgets failures: whoever does this has looked.
fn save(name: &str, revision: Revision, user: &users::User) -> ApiResult<Txn> {
    let key = users::key(name);
    let txn = Txn::new().check(&*key, revision).put(key, users::encode(user)?);
    Ok(txn.delete(users::failures_key(name, false)).delete(users::failures_key(name, true)))
}

async fn shown(app: &App, name: &str, user: Stored<users::User>) -> ApiResult<User> {
    let (store, now) = (&**app.shared.store(), Timestamp::now());
    let elsewhere = users::failures(store, name, false).await?.value.locked_until(now);
    let at_home = users::failures(store, name, true).await?.value.locked_until(now);
    let Stored { value: user, revision } = user;
    let users::User { display, roles, disabled, service, must_change, created_at, .. } = user;
    Ok(User {
        name: name.to_owned(),
        revision,
        display,
        roles,
        disabled,
        service,
        must_change_password: must_change,
        second_factor: factors::exists(store, name).await?,
        created_at,
        locked_until: elsewhere.max(at_home),
        one_time_password: None,
    })
}
