//! Keeps a tenant from losing its last administrator, without whom only the platform's staff could manage its members.

use std::collections::BTreeSet;

use dujiang_access::{Grant, Role};
use dujiang_control_core::accounts::users::{self, User};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::{Cluster, codec};
use dujiang_types::{Scope, ScopeLevel};

/// The tenants that these roles administer as a whole.
fn tenants_of(roles: &BTreeSet<Grant>) -> BTreeSet<&Scope> {
    let is_administrator = |grant: &&Grant| {
        matches!(grant.role, Role::TenantAdmin | Role::Administrator)
            && grant.scope.level() == ScopeLevel::Tenant
    };
    let grants = roles.iter().filter(is_administrator);
    grants.map(|grant| &grant.scope).collect()
}

/// The tenants for which a user counts as an administrator. Nobody signs in as a disabled user or a service account.
fn administered_by(user: &User) -> BTreeSet<&Scope> {
    if user.disabled || user.service {
        return BTreeSet::new();
    }
    tenants_of(&user.roles)
}

/// Fails if the user `name` is the last administrator of a tenant, and would not be one with only the roles `remaining`.
///
/// The caller's transaction records the read of all users, so two administrators cannot remove each other at once.
pub(crate) async fn check_remaining(
    cluster: &Cluster,
    name: &str,
    user: &User,
    remaining: &BTreeSet<Grant>,
) -> ApiResult<()> {
    let mut abandoned = &administered_by(user) - &tenants_of(remaining);
    if abandoned.is_empty() {
        return Ok(());
    }

    for entry in &cluster.store().list(users::PREFIX).await?.entries {
        if entry.key != users::key(name)
            && let Ok(other) = codec::decode::<User>(entry)
        {
            let covered = administered_by(&other.value);
            abandoned.retain(|tenant| !covered.contains(tenant));
        }
    }

    for tenant in abandoned {
        let stored = cluster
            .document(cluster.kind("tenants")?, &tenant.id())
            .await?;
        if stored.is_some_and(|stored| stored.metadata.deleted_at.is_none()) {
            return Err(rejected(format!(
                "{name} is the last administrator of {tenant}; first give another member the role tenant-admin@{tenant}"
            )));
        }
    }
    Ok(())
}
