//! `/v1/users`: manages users and service accounts.

use std::collections::BTreeSet;

use axum::extract::{Extension, Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use dujiang_access::api::{User, UserList, UserRequest};
use dujiang_access::person::SUPERVISOR;
use dujiang_access::{Role, member};
use dujiang_api::operation::{ChangeUser, OperationResponse, UserChange};
use dujiang_control_core::accounts::users;
use dujiang_control_core::approval::works_alone;
use dujiang_control_core::body::Json;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::Code;
use jiff::Timestamp;

use crate::authn::credentials::active_session;
use crate::authn::factors;
use crate::precondition::Precondition;
use crate::state::App;
use crate::user_changes::{access_of, conflict_error, plan, require_user};
use crate::{operations, tenant_administrators};

/// The maximum length of a user's display name, in characters.
const DISPLAY_LEN_MAX: usize = 100;

/// Lists all user accounts, including service accounts and the members of tenants.
#[utoipa::path(get, path = "/v1/users", tag = "users", responses((status = 200, body = UserList)))]
pub(super) async fn list(State(app): State<App>) -> ApiResult<axum::Json<UserList>> {
    list_of(&app, None).await
}

/// Lists the members of `tenant`, or all users if `tenant` is `None`.
pub(super) async fn list_of(app: &App, tenant: Option<&str>) -> ApiResult<axum::Json<UserList>> {
    let listing = app.store().list(users::PREFIX).await?;
    let mut items = Vec::new();
    for entry in &listing.entries {
        let name = &entry.key[users::PREFIX.len()..];
        if tenant.is_none() || member::tenant_of(name) == tenant {
            items.push(to_response(app, name, codec::decode(entry)?).await?);
        }
    }

    Ok(axum::Json(UserList { items }))
}

/// Returns a user's account, with its roles and any current lockout.
#[utoipa::path(get, path = "/v1/users/{name}", tag = "users", params(("name" = String, Path,)),
    responses((status = 200, body = User)))]
pub(super) async fn get(
    State(app): State<App>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<User>> {
    Ok(axum::Json(
        to_response(&app, &name, require_user(&app, &name).await?).await?,
    ))
}

/// Creates a user with a one-time password, or updates a user.
#[utoipa::path(put, path = "/v1/users/{name}", tag = "users", params(("name" = String, Path,),
    ("If-Match" = Option<String>, Header, description = "the revision to change, in quotes, or *"),
    ("If-None-Match" = Option<String>, Header, description = "*: only create")), request_body = UserRequest, responses(
    (status = 200, body = User), (status = 201, body = User),
    (status = 202, body = OperationResponse, description = "Awaiting approval")))]
pub(super) async fn put(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(UserRequest {
        display,
        roles,
        disabled,
        service,
        provider_name,
    }): Json<UserRequest>,
) -> ApiResult<Response> {
    member::check_user_name(&name).map_err(|error| ApiError::invalid(format!("name: {error}")))?;
    // An account with this name could impersonate the supervisor, or lock it out.
    if name == SUPERVISOR {
        return Err(ApiError::invalid(format!(
            "name: {SUPERVISOR} is reserved for the platform"
        )));
    }

    if display.chars().count() > DISPLAY_LEN_MAX {
        return Err(ApiError::invalid(format!(
            "display: at most {DISPLAY_LEN_MAX} characters"
        )));
    }

    if roles.is_empty() {
        return Err(ApiError::invalid(
            "roles: must not be empty; use `disabled` to block a user",
        ));
    }

    if service && roles.iter().any(|grant| grant.role == Role::Approver) {
        return Err(ApiError::invalid(
            "roles: a service account cannot be an approver",
        ));
    }

    let precondition = Precondition::of(&headers)?;
    transaction(|| async {
        let old = users::get(&**app.store(), &name).await?;
        if let Err(conflict) = precondition.check(old.as_ref().map(|old| old.revision)) {
            let is_changed = old.is_some() && conflict.0.code == Code::RevisionConflict;
            return Err(if is_changed {
                conflict_error(&app, &name).await?
            } else {
                conflict
            });
        }

        if old.as_ref().is_some_and(|old| old.value.service != service) {
            return Err(ApiError::invalid(
                "service: is immutable; create another user",
            ));
        }

        if let Some(old) = &old
            && disabled
            && caller.tenant().is_some()
        {
            let no_roles = BTreeSet::new();
            tenant_administrators::check_remaining(&app, &name, &old.value, &no_roles).await?;
        }

        let old_name = old
            .as_ref()
            .and_then(|old| old.value.provider_name.as_deref());
        let provider_name = provider_name.as_deref().map(str::trim);
        let provider_name = provider_name.filter(|name| *name != old_name.unwrap_or_default());

        // Disabling a user is urgent and needs no approval.
        let only_disables = |old: &users::User| {
            disabled && old.display == display && old.roles == roles && provider_name.is_none()
        };
        let immediate = old.as_ref().is_some_and(|old| only_disables(&old.value));
        let new = old.is_none();
        let was = old.as_ref().map(|old| access_of(&old.value));
        let roles = roles.iter().map(ToString::to_string).collect();
        let change = UserChange::Set {
            new,
            display: display.clone(),
            roles,
            disabled,
            service,
            provider_name: provider_name.map(str::to_owned),
            was,
        };

        let status = if new {
            StatusCode::CREATED
        } else {
            StatusCode::OK
        };
        apply_or_submit(&app, &caller, name.clone(), change, immediate, status).await
    })
    .await
}

/// Resets a user's credentials to a one-time password, and ends sessions, tokens, certificates, requests and lockouts.
#[utoipa::path(post, path = "/v1/users/{name}/reset", tag = "users", params(("name" = String, Path,)), responses(
    (status = 200, body = User),
    (status = 202, body = OperationResponse, description = "Awaiting approval")))]
pub(super) async fn reset(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    transaction(|| async {
        apply_or_submit(
            &app,
            &caller,
            name.clone(),
            UserChange::Reset,
            false,
            StatusCode::OK,
        )
        .await
    })
    .await
}

/// Deletes a user and ends the user's credentials and requests. Audit entries remain.
#[utoipa::path(delete, path = "/v1/users/{name}", tag = "users", params(("name" = String, Path,)), responses(
    (status = 202, body = OperationResponse, description = "Awaiting approval"),
    (status = 204)))]
pub(super) async fn delete(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    transaction(|| async {
        apply_or_submit(
            &app,
            &caller,
            name.clone(),
            UserChange::Delete,
            false,
            StatusCode::NO_CONTENT,
        )
        .await
    })
    .await
}

/// Commits a change of the user `name` and responds with `status`, or submits the change for four-eyes approval and
/// responds with 202. `immediate` skips the approval, as for a change that only disables the user.
async fn apply_or_submit(
    app: &App,
    caller: &Caller,
    name: String,
    change: UserChange,
    immediate: bool,
    status: StatusCode,
) -> ApiResult<Response> {
    let immediate = immediate || is_self_service(caller, &name);

    if !immediate && !works_alone(app, caller).await? {
        let submitted = operations::submit(app, caller, &ChangeUser { user: name, change }).await?;
        return Ok((
            StatusCode::ACCEPTED,
            axum::Json(submitted.commit(app).await?),
        )
            .into_response());
    }

    let planned = plan(app, &name, &change, None).await?;
    app.commit(planned.txn).await?;
    if change == UserChange::Delete {
        return Ok(status.into_response());
    }

    let user = to_response(app, &name, require_user(app, &name).await?).await?;
    Ok((
        status,
        axum::Json(User {
            one_time_password: planned.password,
            ..user
        }),
    )
        .into_response())
}

/// Whether the caller is a tenant's user who changes a member account, which needs no approval.
///
/// A caller with any role beyond the member roles does need approval, because an approver could otherwise create the
/// requester of a change. The roles of the caller's account count, not the roles of the token in use. A service account
/// never qualifies, because an administrator holds its token.
pub(super) fn is_self_service(caller: &Caller, name: &str) -> bool {
    let Some(active) = active_session(caller) else {
        return false;
    };

    let mut grants = active.user.value.roles.iter();
    member::tenant_of(name).is_some()
        && !caller.is_service_account()
        && grants.all(|grant| member::ROLES.contains(&grant.role))
}

async fn to_response(app: &App, name: &str, user: Stored<users::User>) -> ApiResult<User> {
    let store = &**app.store();
    let now = Timestamp::now();
    let unknown_device = users::failures(store, name, false)
        .await?
        .value
        .locked_until(now);
    let known_device = users::failures(store, name, true)
        .await?
        .value
        .locked_until(now);

    let Stored {
        value: user,
        revision,
    } = user;
    let users::User {
        display,
        roles,
        disabled,
        service,
        provider_name,
        must_change,
        created_at,
        ..
    } = user;

    Ok(User {
        name: name.to_owned(),
        revision,
        display,
        roles,
        disabled,
        service,
        provider_name,
        must_change_password: must_change,
        second_factor: factors::exists(store, name).await?,
        created_at,
        locked_until: unknown_device.max(known_device),
        one_time_password: None,
    })
}
