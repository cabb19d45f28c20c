//! Names the application that a process counts toward on its host.

use std::env;

use dujiang_types::scope::Scope;
use dujiang_types::{AppId, HostId};
use serde::{Deserialize, Serialize};

/// The variable in which an agent passes a [`Budget`] to a process that it starts, as JSON.
const ENV_BUDGET: &str = "DUJIANG_BUDGET";

/// The cgroup that contains the instances, sidecars, databases and cache of one application on one host.
///
/// It holds no amounts, so that a process need not restart when the limits of its application change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// The name of the cgroup, which is unique on a machine: `APPLICATION@HOST`.
    pub(super) name: String,
    /// Whether the application belongs to a tenant, and so is subject to the limits that all tenants share. False in
    /// the built-in environment, whose applications have priority, and only the limits that they declare.
    pub is_tenant: bool,
    /// Whether the application runs a service of the catalog, which has precedence over the programs of tenants.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service: bool,
}

impl Budget {
    /// Returns the budget of `application` on `host`, which names the cgroup that the application's processes there
    /// share. `scope` decides whether the limits for tenants apply.
    pub fn of(application: &AppId, scope: &Scope, host: &HostId) -> Self {
        Self {
            name: format!("{application}@{host}"),
            is_tenant: !scope.is_built_in(),
            is_service: false,
        }
    }

    /// The budget, a cgroup with a tenant's limits and priority, that all builds on a machine share.
    pub fn of_builds() -> Self {
        Self {
            name: "builds".to_owned(),
            is_tenant: true,
            is_service: false,
        }
    }

    /// Returns this budget with the precedence of a service, if `is_service` is true.
    #[must_use]
    pub fn for_service(self, is_service: bool) -> Self {
        Self { is_service, ..self }
    }

    /// Encodes this budget as the name and value of an environment variable. An agent sets it for a process that it
    /// starts, which reads it with [`Self::from_env`] to join the application's cgroup.
    pub fn variable(&self) -> (String, String) {
        let value = serde_json::to_string(self).unwrap_or_default();
        (ENV_BUDGET.to_owned(), value)
    }

    /// The budget that this process was started with; `None` if no agent has started it for an application.
    pub fn from_env() -> Option<Self> {
        serde_json::from_str(&env::var(ENV_BUDGET).ok()?).ok()
    }
}
