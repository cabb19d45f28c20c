//! Role grants: for the whole platform, or limited to a tenant, project, environment or data center.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use dujiang_api::Kind as _;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_types::ids::NameError;
use dujiang_types::scope::ScopeError;
use dujiang_types::{DcId, Scope};
use serde::{Deserialize, Serialize};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::Role;
use crate::role::RoleError;

/// The prefix that marks a data center in a grant, as in `operator@dc:chengdu-1`. It distinguishes a data center from a
/// tenant of the same name.
const DATA_CENTER_PREFIX: &str = "dc:";
/// The roles that can be limited to a data center.
const DATA_CENTER_ROLES: [Role; 2] = [Role::Operator, Role::Approver];

/// A role and where it applies, written `operator`, `operator@emei/loans` or `operator@dc:chengdu-1`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Grant {
    /// The granted role.
    pub role: Role,
    /// The scope within which the role applies.
    pub scope: Scope,
    /// The data center to which the role's writes are limited. Only a grant in the platform scope can have this limit.
    pub data_center: Option<DcId>,
}

/// Why a text such as `operator@emei/loans` cannot be parsed as a role grant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The role does not exist. The message lists the valid roles.
    #[error("{0}")]
    Role(RoleError),
    /// The text after `@` is not a valid path of a tenant, project or environment.
    #[error(transparent)]
    Scope(#[from] ScopeError),
    /// The text after `@dc:` is not a valid name of a data center.
    #[error(transparent)]
    DataCenter(#[from] NameError),
    /// The grant limits a role to a data center, which only the roles operator and approver allow.
    #[error("{0} cannot be limited to a data center; only operator, approver can")]
    NotForDataCenter(Role),
}

impl Grant {
    /// Whether the role applies in `scope`. A tenant role without a tenant applies nowhere.
    pub fn covers(&self, scope: &Scope) -> bool {
        self.scope.contains(scope) && !(self.role.is_tenant_role() && self.scope.is_platform())
    }

    /// True if `grants` contains this grant, or the same role in an enclosing scope.
    pub fn is_implied_by(&self, grants: &BTreeSet<Self>) -> bool {
        let is_wider = |other: &Self| {
            other.role == self.role && other.data_center.is_none() && other.covers(&self.scope)
        };

        grants.contains(self) || grants.iter().any(is_wider)
    }

    /// The tenant, project or environment to which the grant is limited; `None` for a grant in the platform scope.
    pub fn tenant_scope(&self) -> Option<&Scope> {
        Some(&self.scope).filter(|scope| !scope.is_platform())
    }

    /// The store key of the data center, tenant, project or environment to which the grant is limited, and which must
    /// therefore exist. `None` for a built-in scope.
    pub fn scope_key(&self) -> Option<String> {
        match &self.data_center {
            Some(dc) => Some(DataCenterSpec::key(dc.as_str())),
            None if self.scope.is_built_in() => None,
            None => self.scope.key(),
        }
    }
}

impl From<Role> for Grant {
    fn from(role: Role) -> Self {
        Self {
            role,
            scope: Scope::PLATFORM,
            data_center: None,
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.data_center, self.tenant_scope()) {
            (Some(dc), _) => write!(f, "{}@{DATA_CENTER_PREFIX}{dc}", self.role),
            (None, Some(scope)) => write!(f, "{}@{scope}", self.role),
            (None, None) => write!(f, "{}", self.role),
        }
    }
}

impl FromStr for Grant {
    type Err = GrantError;

    fn from_str(text: &str) -> Result<Self, GrantError> {
        let Some((role, limit)) = text.split_once('@') else {
            return text.parse().map(Role::into).map_err(GrantError::Role);
        };

        let role: Role = role.parse().map_err(GrantError::Role)?;
        let mut grant = Self::from(role);
        match limit.strip_prefix(DATA_CENTER_PREFIX) {
            Some(dc) if DATA_CENTER_ROLES.contains(&role) => grant.data_center = Some(dc.parse()?),
            Some(_) => return Err(GrantError::NotForDataCenter(role)),
            // An unset shell variable must not grant the role for the whole platform.
            None if limit.is_empty() => return Err(ScopeError::Path(String::new()).into()),
            None => grant.scope = limit.parse()?,
        }

        Ok(grant)
    }
}

impl TryFrom<String> for Grant {
    type Error = GrantError;

    fn try_from(text: String) -> Result<Self, GrantError> {
        text.parse()
    }
}

impl From<Grant> for String {
    fn from(grant: Grant) -> Self {
        grant.to_string()
    }
}

impl PartialSchema for Grant {
    fn schema() -> RefOr<Schema> {
        String::schema()
    }
}

impl ToSchema for Grant {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips() {
        let at = Grant {
            role: Role::Operator,
            scope: Scope::PLATFORM,
            data_center: "chengdu-1".parse().ok(),
        };
        for (text, grant) in [
            ("auditor", Role::Auditor.into()),
            ("operator@dc:chengdu-1", at),
        ] {
            assert_eq!(text.parse(), Ok(grant.clone()));
            assert_eq!(grant.to_string(), text);
            assert_eq!(serde_json::to_value(&grant).unwrap(), text);
            assert_eq!(serde_json::from_value::<Grant>(text.into()).unwrap(), grant);
        }
    }

    #[test]
    fn rejects_invalid_grants() {
        let reason = |text: &str| text.parse::<Grant>().unwrap_err().to_string();
        for role in Role::ALL
            .into_iter()
            .filter(|role| !DATA_CENTER_ROLES.contains(role))
        {
            assert!(
                reason(&format!("{role}@dc:chengdu-1")).contains("only operator, approver"),
                "{role}"
            );
        }

        assert!(reason("root@chengdu-1").contains("is not a role"));
        assert!(reason("member@emei/loans/dev/web").contains("is not a scope"));
        assert!(reason("operator@").contains("is not a scope"));
        assert!(reason("operator@dc:chengdu-1@guiyang-1").contains("is not a valid name"));
    }
}
