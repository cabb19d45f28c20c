//! Authorization: resolves the data centers, zone and tenant of a request's target and evaluates the policies.
//!
//! Attributes come from the store and not from the cache, because a unit may have just left a data center.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{FromRequest, Request};
use dujiang_access::policy::Object;
use dujiang_access::{Action, Grant};
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec};
use dujiang_api::{AccessClass, AuthzAttributes, Code, Document, DynKind, Kind, tenancy};
use dujiang_pki::SpiffeId;
use serde::de::DeserializeOwned;

use crate::body::{AuthorizationPending, RawJson};
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::state::App;
use crate::visibility::{Visibility, owned_name};

const ZONE_LABEL: &str = "zone";
const TENANT_LABEL: &str = "tenant";

/// The attributes of the object that a request acts on.
#[derive(Debug, Clone, Default)]
pub(crate) struct AuthzResource {
    scope: AuthzAttributes,
    labels: BTreeMap<String, String>,
}

impl AuthzResource {
    pub(crate) fn of(kind: &DynKind, document: &Document) -> Self {
        Self {
            scope: (kind.attributes)(document),
            labels: document.metadata.labels.clone(),
        }
    }

    async fn load(app: &App, plural: &str, name: &str) -> ApiResult<Option<Self>> {
        let Some(kind) = app.kinds.get(plural) else {
            return Ok(None);
        };
        Ok(app
            .document(kind, name)
            .await?
            .map(|document| Self::of(kind, &document)))
    }

    /// Merges in the attributes of the scope's target.
    async fn resolve(mut self, app: &App) -> ApiResult<Self> {
        if let Some((plural, name)) = self
            .scope
            .target
            .take()
            .as_ref()
            .and_then(|key| key.split_once('/'))
            && let Some(target) = Self::load(app, plural, name).await?
        {
            self.labels.extend(target.labels);
            self.scope.data_centers.extend(target.scope.data_centers);
            self.scope.application = self.scope.application.or(target.scope.application);
        }
        Ok(self)
    }

    /// The object's own label, or else that of the named resource.
    async fn label(
        &self,
        app: &App,
        label: &str,
        plural: &str,
        name: Option<&str>,
    ) -> ApiResult<Option<String>> {
        match (self.labels.get(label), name) {
            (None, Some(name)) => Ok(Self::load(app, plural, name)
                .await?
                .and_then(|mut other| other.labels.remove(label))),
            (own, _) => Ok(own.cloned()),
        }
    }
}

/// A caller's action on a kind of object.
#[derive(Debug, Clone)]
pub(crate) struct AuthzRequest {
    pub(crate) caller: Caller,
    pub(crate) action: Action,
    /// The plural of the object's kind.
    pub(crate) kind: String,
    /// The object's name, if the path has one.
    pub(crate) name: String,
}

impl AuthzRequest {
    fn class(&self, app: &App) -> AccessClass {
        app.kinds
            .get(&self.kind)
            .map_or(AccessClass::Platform, |kind| kind.access)
    }

    /// Authorizes the action on the object that the path names. If there is none and the check is `deferred`, the
    /// caller needs the permission in at least one scope.
    pub(crate) async fn authorize_path(&self, app: &App, deferred: bool) -> ApiResult<()> {
        let Self {
            caller,
            action,
            kind,
            name,
        } = self;
        if caller.machine.is_some() {
            return self.authorize(app, AuthzResource::default()).await;
        }

        let resource = AuthzResource::load(app, kind, name).await?;
        // A tenant's resource is authorized by its name, so that the response does not reveal whether it exists.
        if deferred && resource.is_none() && !self.class(app).is_tenant_owned() {
            return Ok(app.policies.get().authorize_any_scope(
                &caller.name,
                &caller.grants,
                *action,
                kind,
                self.class(app),
            )?);
        }

        let resource = resource.unwrap_or_default();
        let is_own = match action {
            Action::AccessTokensRead | Action::AccessTokensWrite => *name == caller.name,
            Action::OperationsReject => resource.scope.requested_by.as_ref() == Some(&caller.name),
            _ => false,
        };

        // Any user with access to the platform may manage their own tokens and withdraw their own requests.
        Self {
            action: if is_own { Action::StatusRead } else { *action },
            ..self.clone()
        }
        .authorize(app, resource)
        .await
    }

    /// The part of the collection on which the action is permitted. Fails if there is none.
    pub(crate) async fn visibility(&self, app: &App) -> ApiResult<Visibility> {
        let Err(denial) = self.authorize(app, AuthzResource::default()).await else {
            return Ok(Visibility::All);
        };

        let Self {
            caller,
            action,
            kind,
            ..
        } = self;
        let class = match app.kinds.get(kind) {
            Some(registered) if kind != OperationSpec::PLURAL => registered.access,
            // Operations, watches, costs and the audit log mix the items of all tenants.
            _ => AccessClass::TenantAccount,
        };

        let is_permitted = |scope: &&str| {
            let tenant = Some(tenancy::tenant(scope).to_owned());
            let owner = Some((*scope).to_owned());
            let object = Object {
                kind: kind.clone(),
                class,
                tenant,
                owner,
                ..Object::default()
            };

            app.policies
                .get()
                .authorize(&caller.name, &caller.grants, *action, &object)
                .is_ok()
        };

        let scopes: Vec<String> = caller
            .grants
            .iter()
            .filter_map(Grant::tenant_scope)
            .filter(is_permitted)
            .map(str::to_owned)
            .collect();

        if scopes.is_empty() {
            Err(denial)
        } else {
            Ok(Visibility::Scopes(scopes))
        }
    }

    /// Authorizes the action on an object, in each of its zones.
    pub(crate) async fn authorize(&self, app: &App, resource: AuthzResource) -> ApiResult<()> {
        let Self {
            caller,
            action,
            kind,
            name,
        } = self;
        let mut class = self.class(app);

        if let Some(machine) = &caller.machine {
            if !matches!(class, AccessClass::Platform | AccessClass::Workload) {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{machine} has no access to {kind}"),
                ));
            }
            return authorize_machine(machine, *action, name)
                .map_err(|reason| ApiError::new(Code::Forbidden, reason));
        }

        let key = resource
            .scope
            .target
            .clone()
            .unwrap_or_else(|| format!("{kind}/{name}"));
        let owned = owned_name(&app.kinds, &key).filter(|name| !name.is_empty());
        if owned.is_some() && kind == OperationSpec::PLURAL {
            class = AccessClass::TenantAccount;
        }

        // Changing a scope takes a role in the enclosing one, so that administrators cannot raise their own quota.
        let is_change = matches!(
            action,
            Action::ResourcesWrite | Action::ResourcesDelete | Action::WorkloadsRestore
        );
        let owner = if is_change {
            owned.and_then(tenancy::parent)
        } else {
            owned
        };

        let resource = resource.resolve(app).await?;
        let AuthzAttributes {
            data_centers,
            application,
            ..
        } = &resource.scope;
        let application = application.as_ref().map(AsRef::as_ref);
        let tenant = match owned {
            Some(name) => Some(tenancy::tenant(name).to_owned()),
            None => {
                resource
                    .label(app, TENANT_LABEL, ApplicationSpec::PLURAL, application)
                    .await?
            }
        };

        let mut zones = BTreeSet::new();
        for dc in data_centers {
            zones.insert(
                resource
                    .label(app, ZONE_LABEL, DataCenterSpec::PLURAL, Some(dc.as_str()))
                    .await?,
            );
        }

        if zones.is_empty() {
            zones.insert(resource.labels.get(ZONE_LABEL).cloned());
        }

        for zone in zones {
            let kind = kind.clone();
            let name = name.clone();
            let data_centers = data_centers.clone();
            let tenant = tenant.clone();
            let object = Object {
                kind,
                name,
                data_centers,
                zone,
                tenant,
                class,
                owner: owner.map(str::to_owned),
            };

            app.policies
                .get()
                .authorize(&caller.name, &caller.grants, *action, &object)?;
        }

        Ok(())
    }
}

/// Authorizes a further action within a handler. `kind` is a plural.
pub async fn authorize(
    app: &App,
    caller: &Caller,
    action: Action,
    kind: &str,
    name: &str,
    scope: &AuthzAttributes,
) -> ApiResult<()> {
    let request = AuthzRequest {
        caller: caller.clone(),
        action,
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    request
        .authorize(
            app,
            AuthzResource {
                scope: scope.clone(),
                labels: BTreeMap::new(),
            },
        )
        .await
}

/// The resources of a kind that the caller may read. `kind` is a plural.
pub(crate) async fn visibility(app: &App, caller: &Caller, kind: &str) -> ApiResult<Visibility> {
    let caller = caller.clone();
    let action = Action::ResourcesRead;
    let kind = kind.to_owned();
    AuthzRequest {
        caller,
        action,
        kind,
        name: String::new(),
    }
    .visibility(app)
    .await
}

/// The body of a request that names its own target. It is only accessible by authorizing that target.
pub struct UnauthorizedBody {
    request: AuthzRequest,
    body: RawJson,
}

impl UnauthorizedBody {
    /// Parses the body and authorizes the scope that it names.
    pub async fn authorize<T: DeserializeOwned>(
        self,
        app: &App,
        scope: impl FnOnce(&T) -> ApiResult<AuthzAttributes>,
    ) -> ApiResult<T> {
        let body = self.body.parse()?;
        let resource = AuthzResource {
            scope: scope(&body)?,
            labels: BTreeMap::new(),
        };
        self.request.authorize(app, resource).await.map(|()| body)
    }

    /// Like [`Self::authorize`], for a request that does not affect the target's own data centers.
    pub async fn authorize_only_in<T: DeserializeOwned>(
        self,
        app: &App,
        scope: impl FnOnce(&T) -> ApiResult<AuthzAttributes>,
    ) -> ApiResult<T> {
        let body = self.body.parse()?;
        let scope = scope(&body)?;
        let mut resource = AuthzResource {
            scope: scope.clone(),
            labels: BTreeMap::new(),
        }
        .resolve(app)
        .await?;
        resource.scope.data_centers = scope.data_centers;

        self.request.authorize(app, resource).await.map(|()| body)
    }

    /// Parses a document for the admission chain, which authorizes it.
    pub(crate) fn for_admission(self) -> ApiResult<serde_json::Value> {
        self.body.parse()
    }
}

impl<S: Send + Sync> FromRequest<S> for UnauthorizedBody {
    type Rejection = ApiError;

    async fn from_request(mut http: Request, state: &S) -> ApiResult<Self> {
        http.extensions_mut().remove::<AuthorizationPending>();
        let request = http
            .extensions_mut()
            .remove()
            .ok_or_else(|| ApiError::new(Code::Internal, "the route is not deferred"))?;
        Ok(Self {
            request,
            body: RawJson::from_request(http, state).await?,
        })
    }
}

/// The fixed permissions of platform processes, which no policy can change.
fn authorize_machine(peer: &SpiffeId, action: Action, name: &str) -> Result<(), String> {
    use dujiang_pki::Role as Machine;
    let role = match action {
        Action::HealthRead
        | Action::DiscoveryRead
        | Action::MetricsRead
        | Action::StatusRead
        | Action::RoutingRead
        | Action::ResourcesRead
        | Action::ReadinessRead
        | Action::EvidenceRead
            if peer.role() != Machine::Joiner =>
        {
            return Ok(());
        }
        Action::AgentsReport | Action::CertificatesIssue => Machine::Agent,
        Action::GatewaysReport => Machine::Gateway,
        Action::HostsJoin => Machine::Joiner,
        _ if peer.role() == Machine::Joiner => return Err(format!("{peer} may only join")),
        _ => {
            return Err(format!(
                "{peer} is not a user, and {action} is restricted to users"
            ));
        }
    };

    let reports = matches!(action, Action::AgentsReport | Action::GatewaysReport);
    if peer.role() != role {
        return Err(format!("{peer} does not have the role {role}"));
    }
    if reports && peer.host().is_none_or(|host| host.as_str() != name) {
        return Err(format!("{peer} cannot report for {name}"));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machines_have_fixed_permissions() {
        let all = [
            "dc/a/agent",
            "dc/b/agent",
            "dc/a/gateway",
            "dc/a/application/shop",
            "dc/a/control",
            "control",
            "dc/a/postgres",
            "dc/a/joiner/t-1",
        ];

        let allowed = |action: Action, dc: &str| -> Vec<&str> {
            let name = |path: &str| format!("spiffe://p/{path}").parse::<SpiffeId>().unwrap();
            all.into_iter()
                .filter(|path| authorize_machine(&name(path), action, dc).is_ok())
                .collect()
        };
        let readable = [
            Action::HealthRead,
            Action::DiscoveryRead,
            Action::MetricsRead,
            Action::StatusRead,
            Action::RoutingRead,
            Action::ResourcesRead,
            Action::ReadinessRead,
            Action::EvidenceRead,
        ];

        for action in Action::ALL.iter().copied() {
            let callers = allowed(action, "a");
            match action {
                _ if readable.contains(&action) => {
                    assert_eq!(callers, all[..all.len() - 1], "{action}")
                }
                Action::HostsJoin => assert_eq!(callers, ["dc/a/joiner/t-1"]),
                Action::AgentsReport => assert_eq!(callers, ["dc/a/agent"]),
                Action::GatewaysReport => assert_eq!(callers, ["dc/a/gateway"]),
                Action::CertificatesIssue => {
                    assert_eq!(allowed(action, ""), ["dc/a/agent", "dc/b/agent"])
                }
                _ => assert_eq!(callers, [""; 0], "{action}"),
            }
        }
    }
}
