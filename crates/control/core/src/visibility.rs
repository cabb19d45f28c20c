//! The visibility rule: a caller sees an item of a collection only if one of the caller's scopes contains the item's
//! scope.

use std::collections::BTreeMap;

use dujiang_api::Resource;
use dujiang_api::status::summary::Summary;
use dujiang_api::status::{AgentView, Status};
use dujiang_types::{AppId, Code, Scope};

use crate::cache::ResourceCache;
use crate::error::{ApiError, ApiResult};

/// The part of a collection that a caller may read; a request extension of filtered routes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Visibility {
    /// The caller may read the whole collection.
    All,
    /// The caller may read only the items within these tenants, projects or environments.
    Scopes(Vec<Scope>),
}

impl Visibility {
    /// Whether the items that `scope` owns are visible. Every visibility filter uses this method. Items that no tenant
    /// owns are visible only with [`Self::All`].
    pub fn includes(&self, scope: &Scope) -> bool {
        match self {
            Self::All => true,
            Self::Scopes(scopes) => scopes.iter().any(|own| own.contains(scope)),
        }
    }

    /// Whether a resource is visible. The users of a tenant, project or environment see its definition.
    pub fn includes_resource<S, T>(&self, resource: &Resource<S, T>) -> bool {
        *self == Self::All || self.includes(&resource.inner_scope())
    }

    /// The scopes whose contents the caller may see, each including the scopes below it. They may overlap. For
    /// [`Self::All`], this is only the platform.
    pub fn subtrees(&self) -> Vec<Scope> {
        match self {
            Self::All => vec![Scope::PLATFORM],
            Self::Scopes(scopes) => scopes.clone(),
        }
    }

    /// Narrows the visibility to the scopes within `subtree`.
    ///
    /// # Errors
    /// 403 if nothing within `subtree` is visible, whether or not that scope exists.
    pub fn within(self, subtree: &Scope) -> ApiResult<Self> {
        match self {
            whole if subtree.is_platform() => Ok(whole),
            Self::Scopes(mut scopes) if !scopes.iter().any(|own| own.contains(subtree)) => {
                scopes.retain(|own| subtree.contains(own));
                if scopes.is_empty() {
                    return Err(ApiError::new(
                        Code::Forbidden,
                        format!("{subtree} is outside your scopes"),
                    ));
                }

                Ok(Self::Scopes(scopes))
            }
            _ => Ok(Self::Scopes(vec![subtree.clone()])),
        }
    }

    /// Reduces the platform's status to what the caller may see. A tenant's user gets only the applications, units,
    /// operations and instances in their scopes, and no details of hosts, gateways or the store. The code names every
    /// field, so that a new field is not disclosed by default.
    pub fn filter_status(&self, cache: &ResourceCache, status: Status) -> Status {
        if *self == Self::All {
            return status;
        }

        let agents = status
            .agents
            .into_iter()
            .map(|(dc, agent)| (dc, self.filter_agent(cache, agent)))
            .filter(|(_, agent)| !agent.instances.is_empty());

        let mut visible = Status {
            at: status.at,
            leader: status.leader,
            revision: status.revision,
            routing: status.routing,
            demonstration: status.demonstration,
            version: None,
            operations: status.operations,
            // The summary is computed again below, from what remains.
            summary: Summary::default(),
            applications: status.applications,
            units: status.units,
            backup_faults: status.backup_faults,
            region_risks: status.region_risks,
            agents: agents.collect(),
            // The scope of a corrupt record is unknown.
            unreadable: BTreeMap::new(),
            hosts: BTreeMap::new(),
            gateways: BTreeMap::new(),
            drained: BTreeMap::new(),
            store: None,
            restored: None,
        };
        visible.narrow(|scope| self.includes(scope));
        visible
    }

    /// Reduces a data center's agent status to what a tenant may see: removes the instances of applications outside the
    /// caller's scopes, and the host's statistics and versions. Instances are named `ID-NUMBER` or `ID-NUMBER@HOST`.
    fn filter_agent(&self, cache: &ResourceCache, mut agent: AgentView) -> AgentView {
        let application_of = |instance: &str| {
            let (id, _) = instance.split('@').next()?.rsplit_once('-')?;
            cache.applications.get(&AppId::new(id).ok()?)
        };
        agent.instances.retain(|instance, _| {
            application_of(instance).is_some_and(|application| self.includes(application.scope()))
        });

        AgentView {
            reporting: agent.reporting,
            age_ms: agent.age_ms,
            instances: agent.instances,
            host: None,
            versions: BTreeMap::new(),
        }
    }
}
