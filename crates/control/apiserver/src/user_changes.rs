//! Transactions that create, update, reset and delete users.

use std::collections::BTreeSet;
use std::sync::Arc;

use dujiang_access::audit::Entry;
use dujiang_access::{Grant, duty, member};
use dujiang_api::operation::{UserAccess, UserChange};
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::{persons, users};
use dujiang_control_core::codec::{self, Stored};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_store::Txn;
use dujiang_types::validation::join;
use dujiang_types::version::Feature;
use dujiang_types::{Code, Revision};
use uuid::Uuid;

use crate::audit::AuditLog;
use crate::authn::{factors, passwords};
use crate::tenant_administrators;

/// The maximum number of user accounts that one tenant may own.
const MEMBERS_MAX: usize = 200;
/// Maximum number of users that belong to no tenant.
const USERS_MAX: usize = 1_000;
/// The maximum length of a user's name at the OIDC provider, which is the limit of the claim `sub` (OpenID Connect Core,
/// section 2).
const PROVIDER_NAME_LEN_MAX: usize = 255;

/// A change of a user account that has been validated, and takes effect when its transaction commits.
pub(crate) struct Planned {
    pub(crate) txn: Txn,
    /// The new one-time password, or only the approver's share of that password if the change was approved. `None` if
    /// the change sets no password.
    pub(crate) password: Option<String>,
    /// A one-sentence description of the change for its approver, such as "reset the credentials of alice".
    pub(crate) summary: String,
}

/// Validates the creation, update, reset or deletion of the user `name`, and builds its transaction without committing
/// it. If the change needed approval and sets a one-time password, `share` is the half of that password that the
/// requester has received.
pub(crate) async fn plan(
    cluster: &Cluster,
    name: &str,
    change: &UserChange,
    share: Option<&str>,
) -> ApiResult<Planned> {
    let UserChange::Set {
        display,
        roles,
        disabled,
        service,
        provider_name,
        was,
        ..
    } = change
    else {
        return plan_revocation(cluster, name, change, share).await;
    };

    let roles = parse_roles(name, roles)?;
    let new_roles = describe_access(&roles, *disabled, provider_name.as_deref());

    let now = cluster.now();
    let old = users::get(&**cluster.store(), name).await?;
    if old.as_ref().map(|old| access_of(&old.value)) != *was {
        return Err(conflict_error(cluster, name).await?);
    }

    let old_roles = old.as_ref().map(|old| &old.value.roles);
    check_duties(cluster, &roles, *disabled)?;
    check_scopes(cluster, &roles, old_roles).await?;
    let provider_name = match provider_name {
        Some(new) => check_provider_name(cluster, name, new).await?,
        None => old.as_ref().and_then(|old| old.value.provider_name.clone()),
    };

    if let Some(Stored {
        value: user,
        revision,
    }) = old
    {
        // The platform's staff must be able to disable any account at once.
        if !disabled {
            tenant_administrators::check_remaining(cluster, name, &user, &roles).await?;
        }

        let disabled_note = if user.disabled { " (disabled)" } else { "" };
        let summary = format!(
            "change {name}{disabled_note} from {} to {new_roles}",
            join(&user.roles)
        );

        // A new generation keeps old sessions invalid after the user is enabled again.
        let generation = if *disabled {
            Uuid::new_v4()
        } else {
            user.generation
        };
        // Enabling counts too, so that nothing that was issued to a disabled user starts to work.
        let is_revoked = *disabled || user.disabled;
        let is_demoted = user.roles.iter().any(|role| !role.is_implied_by(&roles));
        let user = users::User {
            display: display.clone(),
            roles,
            disabled: *disabled,
            provider_name,
            generation,
            revoked_at: is_revoked.then_some(now).or(user.revoked_at),
            demoted_at: is_demoted.then_some(now).or(user.demoted_at),
            ..user
        };

        return Ok(Planned {
            txn: save(name, revision, &user)?,
            password: None,
            summary,
        });
    }

    check_user_limit(cluster, name).await?;

    let (password, hash) = one_time_password(cluster, *service, share).await?;
    let user = users::User {
        display: display.clone(),
        roles,
        disabled: *disabled,
        service: *service,
        password: hash,
        password_changed_at: None,
        previous_passwords: Vec::new(),
        must_change: !service,
        activated: false,
        provider_name,
        subject: None,
        generation: Uuid::new_v4(),
        created_at: now,
        revoked_at: None,
        demoted_at: None,
    };

    let summary = format!(
        "create {} {name} as {new_roles}",
        if *service { "service account" } else { "user" }
    );
    Ok(Planned {
        txn: save(name, Revision(0), &user)?,
        password,
        summary,
    })
}

/// Describes a user's access after a change, for the approver.
fn describe_access(
    roles: &BTreeSet<Grant>,
    is_disabled: bool,
    provider_name: Option<&str>,
) -> String {
    let access = format!(
        "{}{}",
        join(roles),
        if is_disabled { ", disabled" } else { "" }
    );
    match provider_name {
        Some(provider_name) => format!("{access}, provider_name={provider_name:?}"),
        None => access,
    }
}

/// Checks that the user `name` may have this name at the OIDC provider. Returns the value to store, which is `None` for an
/// empty name.
async fn check_provider_name(
    cluster: &Cluster,
    name: &str,
    provider_name: &str,
) -> ApiResult<Option<String>> {
    cluster.check_feature(Feature::ProviderName)?;
    if provider_name.is_empty() {
        return Ok(None);
    }
    if provider_name.chars().count() > PROVIDER_NAME_LEN_MAX
        || provider_name.contains(char::is_control)
    {
        return Err(ApiError::invalid(format!(
            "provider_name: must be one line of at most {PROVIDER_NAME_LEN_MAX} characters"
        )));
    }

    let holders =
        users::with_provider_name(&**cluster.store(), member::tenant_of(name), provider_name)
            .await?;
    match holders.iter().find(|holder| *holder != name) {
        Some(holder) => Err(ApiError::invalid(format!(
            "provider_name: {holder} already has this name; remove it there first"
        ))),
        None => Ok(Some(provider_name.to_owned())),
    }
}

/// Parses the roles of a change, and checks that the user may hold them.
fn parse_roles(name: &str, roles: &BTreeSet<String>) -> ApiResult<BTreeSet<Grant>> {
    let roles: BTreeSet<Grant> = roles
        .iter()
        .map(|role| role.parse::<Grant>())
        .collect::<Result<_, _>>()
        .map_err(|error| ApiError::invalid(error.to_string()))?;
    member::check_grants(name, &roles)
        .map_err(|error| ApiError::invalid(format!("roles: {error}")))?;

    Ok(roles)
}

/// Checks that the roles respect the separation of duties.
fn check_duties(cluster: &Cluster, roles: &BTreeSet<Grant>, is_disabled: bool) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    if !is_disabled && cache.settings().security.separates_duties() {
        duty::check(roles).map_err(|conflict| ApiError::invalid(format!("roles: {conflict}")))?;
    }

    Ok(())
}

/// Builds the transaction that deletes the user `name` if `change` is a deletion, and otherwise resets the user to a
/// one-time password. Both remove the second factor and end the user's sessions.
async fn plan_revocation(
    cluster: &Cluster,
    name: &str,
    change: &UserChange,
    share: Option<&str>,
) -> ApiResult<Planned> {
    let Stored {
        value: user,
        revision,
    } = require_user(cluster, name).await?;
    if *change == UserChange::Delete {
        tenant_administrators::check_remaining(cluster, name, &user, &BTreeSet::new()).await?;

        let key = users::key(name);
        let summary = format!("delete user {name} ({})", join(&user.roles));
        let txn = Txn::new()
            .check(&*key, revision)
            .delete(key)
            .delete(factors::key(name));
        return Ok(Planned {
            txn: persons::record_deletion(&**cluster.store(), txn, name, cluster.now()).await?,
            password: None,
            summary,
        });
    }

    let summary = format!("reset the credentials of {name}");
    let (password, hash) = one_time_password(cluster, user.service, share).await?;
    let activated = user.activated || !user.must_change;
    let must_change = !user.service;
    let remembered = cluster
        .unguarded_snapshot()
        .settings()
        .security
        .remembered_passwords();
    let user = users::User {
        password: hash,
        // A reset must not be a way back to a recent password. Without a history, no old hash is kept.
        previous_passwords: user.recent_passwords(if remembered > 1 { remembered } else { 0 }),
        must_change,
        activated,
        subject: None,
        generation: Uuid::new_v4(),
        revoked_at: Some(cluster.now()),
        ..user
    };

    Ok(Planned {
        txn: save(name, revision, &user)?.delete(factors::key(name)),
        password,
        summary,
    })
}

/// Checks that the platform, or the tenant of a member, can have one more user.
async fn check_user_limit(cluster: &Cluster, name: &str) -> ApiResult<()> {
    let tenant = member::tenant_of(name);
    let limit = if tenant.is_some() {
        MEMBERS_MAX
    } else {
        USERS_MAX
    };

    let listing = cluster.store().list(users::PREFIX).await?;
    let peers = listing
        .entries
        .iter()
        .filter(|entry| member::tenant_of(&entry.key[users::PREFIX.len()..]) == tenant);
    if peers.count() >= limit {
        return Err(ApiError::new(
            Code::Rejected,
            format!("there are already {limit} users; delete unused ones"),
        ));
    }

    Ok(())
}

/// Builds the error for a request whose user `name` was changed by someone else in the meantime. The error names that
/// person if the recent audit log shows who it was.
pub(crate) async fn conflict_error(cluster: &Cluster, name: &str) -> ApiResult<ApiError> {
    let key = users::key(name);
    let mentions_user = |entry: &Entry| {
        [&entry.before, &entry.after]
            .iter()
            .any(|side| side.get(&key).is_some())
    };
    let last = cluster
        .extension::<Arc<AuditLog>>()
        .find_recent(mentions_user)
        .await?;

    // An approved change is attributed to its requester.
    let by = last.as_ref().map_or("another user", |entry| {
        entry.approval.as_deref().unwrap_or(&entry.user)
    });
    let detail = format!("{name} was changed by {by} in the meantime; review the change and retry");
    Ok(ApiError::new(Code::RevisionConflict, detail))
}

pub(crate) fn access_of(user: &users::User) -> UserAccess {
    UserAccess {
        roles: user.roles.iter().map(ToString::to_string).collect(),
        disabled: user.disabled,
    }
}

/// Checks that newly granted roles refer to existing scopes.
async fn check_scopes(
    cluster: &Cluster,
    roles: &BTreeSet<Grant>,
    previous: Option<&BTreeSet<Grant>>,
) -> ApiResult<()> {
    let new = roles
        .iter()
        .filter(|role| !previous.is_some_and(|previous| previous.contains(role)));
    for grant in new {
        let Some(key) = grant.scope_key() else {
            continue;
        };
        if cluster.store().get(&key).await?.is_none() {
            return Err(ApiError::invalid(match &grant.data_center {
                Some(dc) => format!("roles: data center {dc} does not exist"),
                None => format!(
                    "roles: scope {} does not exist; for a data center, write ROLE@dc:NAME",
                    grant.scope
                ),
            }));
        }
    }

    Ok(())
}

pub(crate) async fn require_user(cluster: &Cluster, name: &str) -> ApiResult<Stored<users::User>> {
    let missing = || ApiError::new(Code::NotFound, format!("user {name:?} does not exist"));
    member::check_user_name(name).map_err(|_| missing())?;
    users::get(&**cluster.store(), name)
        .await?
        .ok_or_else(missing)
}

/// Generates a one-time password, and returns the part to disclose and the hash of the whole password. If `share`
/// supplies the requester's half, only the other half is disclosed. A service account gets no password and an empty
/// hash.
async fn one_time_password(
    cluster: &Cluster,
    service: bool,
    share: Option<&str>,
) -> ApiResult<(Option<String>, String)> {
    if service {
        return Ok((None, String::new()));
    }

    let rest = passwords::random();
    let first = share.map_or_else(passwords::random, str::to_owned);
    let secret = format!("{first}-{rest}");
    let hash = cluster
        .extension::<passwords::Hasher>()
        .acquire()
        .await?
        .hash(secret.clone())
        .await?;
    Ok((Some(if share.is_some() { rest } else { secret }), hash))
}

/// Returns the transaction that writes the user if its record still has `revision`. The transaction also clears the
/// user's login failures, which ends a lockout.
fn save(name: &str, revision: Revision, user: &users::User) -> ApiResult<Txn> {
    let key = users::key(name);
    let txn = Txn::new()
        .check(&*key, revision)
        .put(key, codec::encode(user)?);
    Ok(txn
        .delete(users::failures_key(name, false))
        .delete(users::failures_key(name, true)))
}
