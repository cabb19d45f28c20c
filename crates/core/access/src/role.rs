//! User roles.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The error for a text that is not the name of any built-in user role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RoleError {
    #[error("{text:?} is not a role; use one of {all}")]
    Unknown { text: String, all: String },
}

/// A user role. The permissions of several roles are additive.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Manages users and resources.
    Administrator,
    /// Requests operations, such as moves and drains.
    Operator,
    /// Approves operations that another user requested.
    Approver,
    /// Manages applications.
    ApplicationTeam,
    /// Manages the applications, machines, volumes and networks of a tenant, project or environment.
    Member,
    /// A member who also manages projects, environments and flow rules, and reads the scope's audit log.
    TenantAdmin,
    /// Has read-only access, including to the audit log.
    Auditor,
    /// Manages users, keys and the security settings, and nothing else.
    SecurityAdministrator,
}

impl Role {
    /// Every role, in the order of the documented permission matrix.
    pub const ALL: [Self; 8] = [
        Self::Administrator,
        Self::Operator,
        Self::Approver,
        Self::ApplicationTeam,
        Self::Member,
        Self::TenantAdmin,
        Self::Auditor,
        Self::SecurityAdministrator,
    ];

    /// The roles that an operator certificate can have. A break-glass certificate, whose name has no account, has them all.
    pub const CERTIFICATE_ROLES: [Self; 4] = [
        Self::Administrator,
        Self::Operator,
        Self::Approver,
        Self::SecurityAdministrator,
    ];

    /// Whether the role must be granted within a tenant, project or environment. Without such a scope, the role only
    /// permits reading the status summary.
    pub fn is_tenant_role(self) -> bool {
        matches!(self, Self::Member | Self::TenantAdmin)
    }

    /// The role's name in documents, in policies and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Administrator => "administrator",
            Self::Operator => "operator",
            Self::Approver => "approver",
            Self::ApplicationTeam => "application-team",
            Self::Member => "member",
            Self::TenantAdmin => "tenant-admin",
            Self::Auditor => "auditor",
            Self::SecurityAdministrator => "security-administrator",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for Role {
    type Err = RoleError;

    fn from_str(text: &str) -> Result<Self, RoleError> {
        Self::ALL
            .into_iter()
            .find(|role| role.as_str() == text)
            .ok_or_else(|| {
                let all = Self::ALL.map(Self::as_str).join(", ");
                RoleError::Unknown {
                    text: text.to_owned(),
                    all,
                }
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips() {
        for role in Role::ALL {
            assert_eq!(role.as_str().parse(), Ok(role));
            assert_eq!(serde_json::to_value(role).unwrap(), role.as_str());
        }
        assert!(
            "root"
                .parse::<Role>()
                .unwrap_err()
                .to_string()
                .contains("application-team")
        );
    }
}
