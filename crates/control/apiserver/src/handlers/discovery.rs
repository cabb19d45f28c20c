//! Discovery: the registered kinds, with the actions that the caller's roles allow on each.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};

use axum::Json;
use axum::extract::{Extension, State};
use dujiang_access::{Action, Grant, Policies};
use dujiang_api::resource::discovery::Discovery;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::scopes::RequestScope;
use dujiang_control_core::{authz, policies};
use dujiang_service::lock;
use serde::Serialize;
use tokio::sync::OnceCell;
use utoipa::ToSchema;

use crate::state::App;

/// The maximum number of cached discovery documents, of about 20 KiB each.
const DOCUMENTS_MAX: usize = 512;
const ACTIONS: [Action; 3] = [
    Action::ResourcesRead,
    Action::ResourcesWrite,
    Action::ResourcesDelete,
];

/// The key of a cached discovery document: the caller's grants, plus the user name if custom policies exist, because
/// those policies can refer to a user by name.
type Audience = (BTreeSet<Grant>, Option<String>);

/// The cache of discovery documents under the current authorization policies. Building a document is expensive, because
/// the policies are evaluated for every kind and action.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiscoveryCache(Arc<Mutex<Documents>>);

#[derive(Debug, Default)]
struct Documents {
    policies: Weak<Policies>,
    by_audience: BTreeMap<Audience, Arc<OnceCell<Discovery>>>,
}

impl DiscoveryCache {
    fn entry(&self, policies: &Arc<Policies>, audience: Audience) -> Arc<OnceCell<Discovery>> {
        let policies = Arc::downgrade(policies);
        let mut documents = lock(&self.0);
        if !documents.policies.ptr_eq(&policies) || documents.by_audience.len() > DOCUMENTS_MAX {
            *documents = Documents {
                policies,
                by_audience: BTreeMap::new(),
            };
        }

        Arc::clone(documents.by_audience.entry(audience).or_default())
    }
}

/// Lists the resource kinds that the API serves, and whether the caller's roles allow reading, writing and deleting
/// each kind.
#[utoipa::path(get, path = "/v1/api-resources", tag = "resources", responses((status = 200, body = Discovery)))]
pub(super) async fn discovery(
    State(app): State<App>,
    Extension(caller): Extension<Caller>,
) -> ApiResult<Json<Discovery>> {
    cached(app, caller).await.map(Json)
}

/// What a user's roles allow in one scope. A custom policy can still deny an action on a particular resource.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Permissions {
    /// The names of the actions that the user's roles allow in the scope, such as `applications.restart`.
    actions: Vec<String>,
    /// For each resource kind, by its plural name, the `resources.*` actions that the user's roles allow.
    kinds: BTreeMap<String, Vec<String>>,
}

/// Returns the caller's permissions in `scope`, by default the platform. The result does not depend on whether the
/// scope exists.
#[utoipa::path(get, path = "/v1/permissions", tag = "resources", responses((status = 200, body = Permissions)))]
pub(super) async fn permissions(
    State(app): State<App>,
    Extension(mut caller): Extension<Caller>,
    Extension(RequestScope(scope)): Extension<RequestScope>,
) -> ApiResult<Json<Permissions>> {
    let scope = scope.unwrap_or_default();
    caller.grants.retain(|grant| grant.covers(&scope));

    let policies = policies::current(&app);
    let kinds = cached(app, caller.clone()).await?.allowed_actions;
    let actions =
        tokio::task::spawn_blocking(move || policies.allowed_actions(&caller.name, &caller.grants))
            .await
            .map_err(ApiError::internal)?;

    Ok(Json(Permissions {
        actions: actions.iter().map(Action::to_string).collect(),
        kinds,
    }))
}

async fn cached(app: App, caller: Caller) -> ApiResult<Discovery> {
    let has_custom_policies = app.unguarded_snapshot().settings().policies.is_some();
    let policies = policies::current(&app);
    let name = has_custom_policies.then(|| caller.name.clone());
    let entry = app
        .extension::<DiscoveryCache>()
        .entry(&policies, (caller.grants.clone(), name));

    let document =
        entry.get_or_try_init(|| tokio::task::spawn_blocking(move || build(&app, &caller)));
    document.await.cloned().map_err(ApiError::internal)
}

fn build(app: &App, caller: &Caller) -> Discovery {
    let mut discovery = app.kinds.discovery();
    for kind in app.kinds.iter() {
        let allowed = ACTIONS
            .iter()
            .filter(|action| authz::is_offered(app, caller, **action, kind));
        discovery.allowed_actions.insert(
            kind.info.plural.clone(),
            allowed.map(Action::to_string).collect(),
        );
    }

    discovery
}

#[cfg(test)]
mod tests {
    use dujiang_access::Role;

    use super::*;

    #[test]
    fn shares_a_document_among_equal_grants_until_the_policies_change() {
        let cache = DiscoveryCache::default();
        let [old, new] = [(); 2].map(|()| Arc::new(Policies::built_in()));
        let entry = |policies, role: Role| cache.entry(policies, ([role.into()].into(), None));

        let first = entry(&old, Role::Approver);
        assert!(Arc::ptr_eq(&first, &entry(&old, Role::Approver)));
        assert!(!Arc::ptr_eq(&first, &entry(&old, Role::Administrator)));
        assert!(!Arc::ptr_eq(&first, &entry(&new, Role::Approver)));
    }
}
