//! The separation of duties among the administrators of the system, of security and of the audit log.
//!
//! GB/T 22239-2019 (8.1.5.1 to 8.1.5.3) asks for three administrators, so that nobody can grant a permission, use it and
//! review its use. With the setting `security.separate_duties`, an account holds roles of only one duty, and
//! `separation.cedar` takes the other two duties away from the role `administrator`.

use std::collections::BTreeSet;

use crate::{Grant, Role};

/// One of the three duties that must belong to different people.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Duty {
    /// Runs the platform and its workloads.
    System,
    /// Manages accounts, keys and the security settings.
    Security,
    /// Reads the audit log.
    Audit,
}

impl Duty {
    /// The duty of a role. An approver has none, and can therefore also hold any one duty.
    pub fn of(role: Role) -> Option<Self> {
        match role {
            Role::Administrator
            | Role::Operator
            | Role::ApplicationTeam
            | Role::Member
            | Role::TenantAdmin => Some(Self::System),
            Role::SecurityAdministrator => Some(Self::Security),
            Role::Auditor => Some(Self::Audit),
            Role::Approver => None,
        }
    }
}

/// Two roles of one account that belong to different duties.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the separation of duties forbids one account to be both {0} and {1}")]
pub struct Conflict(Role, Role);

/// Checks that the grants of one account belong to at most one duty.
pub fn check(grants: &BTreeSet<Grant>) -> Result<(), Conflict> {
    let roles = grants.iter().map(|grant| grant.role);
    let mut with_duty = roles.filter(|role| Duty::of(*role).is_some());
    let Some(first) = with_duty.next() else {
        return Ok(());
    };

    match with_duty.find(|role| Duty::of(*role) != Duty::of(first)) {
        Some(second) => Err(Conflict(first, second)),
        None => Ok(()),
    }
}

/// The reason why a person must not hold a token while the duties are separated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenConflict {
    /// The roles of the token and of its creator belong to different duties.
    #[error(
        "the token would give {0} a second duty: {1}; a person with the token's duty must create the token"
    )]
    SecondDuty(String, Conflict),
    /// Only one of the token and its creator has a duty. For example, an approver must not hold an auditor's token.
    #[error("the duties are separated, so a token must have the duty of its creator {0}")]
    OtherDuty(String),
    /// A tenant's administrator manages members and reads the tenant's audit log, which the platform's staff must not do.
    #[error(
        "the duties are separated, so the tenant's own administrator must create a token that administers the tenant"
    )]
    TenantAdministrator,
}

/// Checks that a token gives its creator no power of another duty. The token may belong to a service account, or it may be
/// the creator's own token with fewer roles.
pub fn check_token(
    creator: &str,
    creator_grants: &BTreeSet<Grant>,
    token_grants: &BTreeSet<Grant>,
) -> Result<(), TokenConflict> {
    if token_grants == creator_grants {
        return Ok(());
    }

    check(&(creator_grants | token_grants))
        .map_err(|conflict| TokenConflict::SecondDuty(creator.to_owned(), conflict))?;

    let duty_of = |grants: &BTreeSet<Grant>| grants.iter().find_map(|grant| Duty::of(grant.role));
    if duty_of(creator_grants) != duty_of(token_grants) {
        return Err(TokenConflict::OtherDuty(creator.to_owned()));
    }

    let runs_platform =
        |grant: &Grant| grant.scope.is_platform() && Duty::of(grant.role) == Some(Duty::System);
    let administers_tenant = |grant: &Grant| {
        matches!(grant.role, Role::TenantAdmin | Role::Administrator) && !grant.scope.is_platform()
    };
    if creator_grants.iter().any(runs_platform) && token_grants.iter().any(administers_tenant) {
        return Err(TokenConflict::TenantAdministrator);
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(roles: &str) -> BTreeSet<Grant> {
        roles.split(' ').map(|role| role.parse().unwrap()).collect()
    }

    #[test]
    fn account_has_at_most_one_duty() {
        for (roles, is_allowed) in [
            ("administrator operator approver", true),
            ("security-administrator approver", true),
            ("auditor", true),
            ("administrator security-administrator", false),
            ("approver security-administrator auditor", false),
            ("member@emei auditor", false),
        ] {
            assert_eq!(check(&grants(roles)).is_ok(), is_allowed, "{roles}");
        }
    }

    #[test]
    fn token_gives_its_creator_no_second_duty() {
        for (creator, token, is_allowed) in [
            ("administrator", "operator", true),
            ("administrator", "member@emei", true),
            ("auditor", "auditor", true),
            ("tenant-admin@emei", "tenant-admin@emei", true),
            ("administrator", "auditor", false),
            ("administrator", "tenant-admin@emei", false),
            ("administrator", "administrator@emei", false),
            ("administrator", "administrator", true),
            ("security-administrator", "operator", false),
            ("security-administrator approver", "approver", false),
            ("approver", "auditor", false),
            ("operator", "tenant-admin@emei", false),
        ] {
            let checked = check_token("li", &grants(creator), &grants(token));
            assert_eq!(checked.is_ok(), is_allowed, "{creator} creates {token}");
        }
    }
}
