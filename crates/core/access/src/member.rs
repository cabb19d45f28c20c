//! Members: the user accounts that a tenant owns and manages, named `NAME@TENANT`.
//!
//! A tenant's administrators can set a member's password, so a member must never have more permissions than those
//! administrators. A member's roles are therefore confined to the tenant, no matter who grants them. The separate
//! namespace keeps a tenant from detecting, reserving or impersonating the name of any other user.

use std::collections::BTreeSet;

use dujiang_types::ids::{NameError, check_name};

use crate::grant::Grant;
use crate::role::Role;

/// The roles that a tenant's member can hold. The approver role is excluded, because a tenant administrator could
/// otherwise create a second account and approve their own request.
pub const ROLES: [Role; 2] = [Role::Member, Role::TenantAdmin];

/// The character between a member's own name and the tenant's name, as in `li@emei`. The names of other users never
/// contain this character.
pub const SEPARATOR: char = '@';

/// The error for granting a tenant's member a role outside that tenant, or a role other than member and tenant
/// administrator.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "a member of {tenant} cannot be {grant}; grant member@SCOPE or tenant-admin@SCOPE within {tenant}"
)]
pub struct ForeignGrant {
    tenant: String,
    grant: Grant,
}

/// The name with which a tenant's member signs in.
pub fn user_name(tenant: &str, member: &str) -> String {
    format!("{member}{SEPARATOR}{tenant}")
}

/// The tenant that owns an account; `None` for a user of the platform.
pub fn tenant_of(user: &str) -> Option<&str> {
    user.split_once(SEPARATOR).map(|(_, tenant)| tenant)
}

/// The key under which a user's audit entries count toward the audit quotas: `@TENANT` for a member, and otherwise the
/// user's name. A tenant thus cannot write more entries by creating more accounts. Request rate limits do not use this
/// key.
pub fn quota_holder(user: &str) -> &str {
    user.find(SEPARATOR).map_or(user, |index| &user[index..])
}

/// Checks that a user name is `NAME` or `NAME@TENANT`.
pub fn check_user_name(user: &str) -> Result<(), NameError> {
    user.splitn(2, SEPARATOR).try_for_each(check_name)
}

/// Checks that a member holds only [`ROLES`], within its tenant. A user of the platform can hold any grant.
pub fn check_grants(user: &str, grants: &BTreeSet<Grant>) -> Result<(), ForeignGrant> {
    let Some(tenant) = tenant_of(user) else {
        return Ok(());
    };

    let is_foreign =
        |grant: &&Grant| !ROLES.contains(&grant.role) || grant.scope.tenant() != Some(tenant);
    match grants.iter().find(is_foreign) {
        Some(grant) => Err(ForeignGrant {
            tenant: tenant.to_owned(),
            grant: grant.clone(),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_name_has_at_most_one_tenant() {
        for name in ["li", "li@emei"] {
            assert!(check_user_name(name).is_ok(), "{name}");
        }
        for name in ["", "li@", "@emei", "li@emei@emei", "li@emei/loans"] {
            assert!(check_user_name(name).is_err(), "{name}");
        }
    }

    #[test]
    fn members_of_a_tenant_share_their_quotas() {
        assert_eq!(quota_holder("li@emei"), quota_holder("wang@emei"));
        assert_ne!(quota_holder("li@emei"), quota_holder("li@emeishan"));
        assert_ne!(quota_holder("li@emei"), quota_holder("emei"));
    }
}
