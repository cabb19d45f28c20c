//! Role grants, either global or scoped to one data center, tenant, project or environment.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use dujiang_api::ids::check_name;
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::{Kind as _, tenancy};
use serde::{Deserialize, Serialize};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

use crate::Role;

/// Roles that can be scoped.
const SCOPED_ROLES: [Role; 4] = [
    Role::Operator,
    Role::Approver,
    Role::Member,
    Role::TenantAdmin,
];

/// A role with its scope, written `operator`, `operator@chengdu-1` or `member@emei-loans`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Grant {
    /// The granted role.
    pub role: Role,
    /// A tenant, project or environment for a tenant role, else a data center; `None` for a global grant.
    pub scope: Option<String>,
}

impl Grant {
    /// True if `grants` contains this grant or the same role globally.
    pub fn is_implied_by(&self, grants: &BTreeSet<Self>) -> bool {
        grants.contains(self)
            || !self.role.is_tenant_role() && grants.contains(&Self::from(self.role))
    }

    /// The tenant, project or environment of a tenant role.
    pub fn tenant_scope(&self) -> Option<&str> {
        self.scope.as_deref().filter(|_| self.role.is_tenant_role())
    }

    /// The store key of the scope.
    pub fn scope_key(&self) -> Option<String> {
        let scope = self.scope.as_deref()?;
        if self.role.is_tenant_role() {
            tenancy::scope_key(scope)
        } else {
            Some(DataCenterSpec::key(scope))
        }
    }
}

impl From<Role> for Grant {
    fn from(role: Role) -> Self {
        Self { role, scope: None }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.scope {
            Some(scope) => write!(f, "{}@{scope}", self.role),
            None => write!(f, "{}", self.role),
        }
    }
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((role, scope)) = text.split_once('@') else {
            return text.parse().map(Role::into);
        };

        let role: Role = role.parse()?;
        if !SCOPED_ROLES.contains(&role) {
            let which = SCOPED_ROLES.map(Role::as_str).join(", ");
            return Err(format!(
                "{role} is a global role; only {which} can be scoped"
            ));
        }

        check_name(scope).map_err(|error| error.to_string())?;
        let grant = Self {
            role,
            scope: Some(scope.to_owned()),
        };
        match grant.scope_key() {
            Some(_) => Ok(grant),
            None => Err(format!(
                "{scope} is not the name of a tenant, project or environment"
            )),
        }
    }
}

impl TryFrom<String> for Grant {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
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
            scope: Some("chengdu-1".to_owned()),
        };
        for (text, grant) in [
            ("auditor", Role::Auditor.into()),
            ("operator@chengdu-1", at),
        ] {
            assert_eq!(text.parse(), Ok(grant.clone()));
            assert_eq!(grant.to_string(), text);
            assert_eq!(serde_json::to_value(&grant).unwrap(), text);
            assert_eq!(serde_json::from_value::<Grant>(text.into()).unwrap(), grant);
        }
    }

    #[test]
    fn rejects_invalid_grants() {
        let reason = |text: &str| text.parse::<Grant>().unwrap_err();
        for role in Role::ALL
            .into_iter()
            .filter(|role| !SCOPED_ROLES.contains(role))
        {
            assert!(
                reason(&format!("{role}@chengdu-1")).contains("only operator, approver"),
                "{role}"
            );
        }

        assert!(reason("root@chengdu-1").contains("is not a role"));
        assert!(reason("member@emei-loans-dev-web").contains("not the name of a tenant"));
        assert!(reason("operator@").contains("is not a valid name"));
        assert!(reason("operator@chengdu-1@guiyang-1").contains("is not a valid name"));
    }
}
