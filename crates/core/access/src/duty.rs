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

#[cfg(test)]
mod tests {
    use super::*;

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
            let grants = roles.split(' ').map(|role| role.parse().unwrap());
            assert_eq!(check(&grants.collect()).is_ok(), is_allowed, "{roles}");
        }
    }
}
