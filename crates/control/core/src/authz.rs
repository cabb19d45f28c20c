//! Authorization: resolves the scope, data centers and zone of a request's target and evaluates the policies.
//!
//! Attributes come from the store and not from the cache, because a unit may have just left a data center.

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::{FromRequest, Request};
use dujiang_access::member;
use dujiang_access::policy::Object;
use dujiang_access::{Action, Grant};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::operation::Target;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::{AccessClass, AuthzAttributes, Document, DynKind, Kind};
use dujiang_pki::SpiffeId;
use dujiang_types::scope::SCOPE_KINDS;
use dujiang_types::{Code, Scope, ScopeLevel};
use serde::de::DeserializeOwned;

use crate::body::{AuthorizationPending, RawJson};
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::scopes::{self, RequestScope};
use crate::visibility::Visibility;
use crate::{Cluster, archive, codec, policies};

/// The plural of the kind `Waiver`, which the standards service registers. Only platform roles may decide on an
/// operation on a waiver, because a waiver can suspend a standard of the whole group.
const WAIVERS: &str = "waivers";
/// The key of the label that names a resource's zone. Authorization policies see the label's value as the zone of the
/// resource.
pub const ZONE_LABEL: &str = "zone";

/// Why a component's certificate does not permit an action.
#[derive(Debug, thiserror::Error)]
enum MachineDenial {
    #[error("{peer} may only join")]
    JoinOnly { peer: String },
    #[error("{peer} is not a user, and {action} is restricted to users")]
    UsersOnly { peer: String, action: Action },
    #[error("{peer} does not have the role {role}")]
    WrongRole {
        peer: String,
        role: dujiang_pki::Role,
    },
    #[error("{peer} cannot report for {name}")]
    OtherHost { peer: String, name: String },
}

/// What authorization knows about the object that a request acts on, such as its scope, data centers and labels.
#[derive(Debug, Clone, Default)]
pub struct AuthzResource {
    attributes: AuthzAttributes,
    /// The scope that the object defines if it is a tenant, project or environment, and otherwise the scope that it
    /// lies in. See [`Document::inner_scope`].
    inner_scope: Scope,
    labels: BTreeMap<String, String>,
    exists: bool,
}

impl AuthzResource {
    /// Extracts the attributes on which authorization decides, such as scope and labels, from a resource that is stored
    /// or about to be stored.
    pub fn of(kind: &DynKind, document: &Document) -> Self {
        Self {
            attributes: AuthzAttributes {
                scope: document.scope().clone(),
                ..(kind.attributes)(document)
            },
            inner_scope: document.inner_scope(),
            labels: document.metadata.labels.clone(),
            exists: true,
        }
    }

    /// Creates the object to authorize from `attributes` that were taken from a request, such as the target of a new
    /// operation, instead of from a stored resource.
    fn described(attributes: AuthzAttributes) -> Self {
        Self {
            inner_scope: attributes.scope.clone(),
            attributes,
            ..Self::default()
        }
    }

    /// Loads the authorization attributes of the resource `plural/id`. A missing resource gets the scope that it would
    /// have, so that a denial does not reveal whether the resource exists. A target that is not a resource belongs to
    /// the platform.
    async fn load(
        cluster: &Cluster,
        plural: &str,
        id: &str,
        requested: &RequestScope,
    ) -> ApiResult<Self> {
        if id.is_empty() {
            return Ok(Self::default());
        }
        let Some(kind) = cluster.kinds.get(plural) else {
            return Ok(Self::default());
        };

        if let Some(document) = cluster.document(kind, id).await? {
            return Ok(Self::of(kind, &document));
        }

        let placeholder = scopes::placeholder(cluster, kind, id, requested);
        Ok(Self {
            exists: false,
            ..Self::of(kind, &placeholder)
        })
    }

    /// Loads the authorization attributes of a resource that has moved to the archive. A former tenant's resource
    /// belongs to the platform.
    async fn load_archived(cluster: &Cluster, plural: &str, id: &str) -> ApiResult<Option<Self>> {
        let Some(record) = archive::find_archived(cluster, plural, id).await? else {
            return Ok(None);
        };
        if record.is_of_former_tenant(&cluster.unguarded_snapshot()) {
            return Ok(Some(Self::default()));
        }

        Ok(Some(Self::of(
            cluster.kind(plural)?,
            &codec::document(&record.into_entry())?,
        )))
    }

    /// Adds the labels, data centers and, where needed, the scope of the resource that this object targets, such as the
    /// unit of an operation.
    async fn resolve(mut self, cluster: &Cluster) -> ApiResult<Self> {
        let key = self.attributes.target.take().unwrap_or_default();
        let Some((plural, id)) = key.split_once('/') else {
            return Ok(self);
        };

        let likely = RequestScope(Some(self.inner_scope.clone()));
        let target = Self::load(cluster, plural, id, &likely).await?;
        self.labels.extend(target.labels);
        self.attributes
            .data_centers
            .extend(target.attributes.data_centers);

        if !self.exists {
            self.attributes.scope = target.attributes.scope;
            self.inner_scope = target.inner_scope;
        } else if plural == WAIVERS
            || cluster
                .kinds
                .get(plural)
                .is_some_and(|kind| kind.access == AccessClass::TenantAccount)
        {
            // A tenant sees the operations on its quota, charges and waivers, but does not decide on them.
            self.attributes.scope = Scope::PLATFORM;
        } else if defines_scope(plural) {
            self.attributes.scope = target.attributes.scope;
        }

        Ok(self)
    }

    /// Returns the scope that a grant must contain to permit `action` on this object. Changing a tenant, project or
    /// environment needs a role in the enclosing scope, so that its administrators cannot raise their own quota.
    fn scope_for(&self, action: Action) -> &Scope {
        match action {
            Action::ResourcesWrite
            | Action::ResourcesDelete
            | Action::WorkloadsRestore
            | Action::OperationsCreate
            | Action::OperationsApprove
            | Action::OperationsReject => &self.attributes.scope,
            _ => &self.inner_scope,
        }
    }

    /// Returns the zones in which the object is authorized: the object's own zone label, or else the zone label of each
    /// of its data centers.
    async fn zones(&self, cluster: &Cluster) -> ApiResult<BTreeSet<Option<String>>> {
        let own = self.labels.get(ZONE_LABEL);
        if own.is_some() || self.attributes.data_centers.is_empty() {
            return Ok([own.cloned()].into());
        }

        let mut zones = BTreeSet::new();
        for dc in &self.attributes.data_centers {
            let mut data_center = Self::load(
                cluster,
                DataCenterSpec::PLURAL,
                dc.as_str(),
                &RequestScope(None),
            )
            .await?;
            zones.insert(data_center.labels.remove(ZONE_LABEL));
        }

        Ok(zones)
    }
}

fn defines_scope(plural: &str) -> bool {
    SCOPE_KINDS.iter().any(|(_, known)| *known == plural)
}

/// Whether a role in a tenant can apply to some resource of the kind.
fn concerns_tenants(kind: &DynKind) -> bool {
    kind.info.level != ScopeLevel::Platform
        || kind.access == AccessClass::Catalog
        || defines_scope(&kind.info.plural)
}

/// Returns the caller's role grants that apply in `scope`, including grants for an enclosing scope.
fn grants_in(caller: &Caller, scope: &Scope) -> BTreeSet<Grant> {
    caller
        .grants
        .iter()
        .filter(|grant| grant.scope.contains(scope))
        .cloned()
        .collect()
}

/// Whether the caller's roles allow `action` on resources of this kind in at least one scope, so that a client can
/// offer the action. This does not authorize any particular request.
pub fn is_offered(cluster: &Cluster, caller: &Caller, action: Action, kind: &DynKind) -> bool {
    let grants = if concerns_tenants(kind) {
        caller.grants.clone()
    } else {
        grants_in(caller, &Scope::PLATFORM)
    };

    policies::current(cluster)
        .authorize_any_scope(
            &caller.name,
            &grants,
            action,
            &kind.info.plural,
            kind.access,
        )
        .is_ok()
}

/// Returns the scope in which an operation on `target` is stored, which decides who can see the operation. This is
/// normally the target's scope, even if the target does not exist yet. It is the platform if the target's kind is
/// restricted or not a resource.
pub async fn scope_of_target(cluster: &Cluster, target: &Target) -> ApiResult<Scope> {
    // The parameters can hold a document that the scope's users must not read.
    if cluster
        .kinds
        .get(&target.kind)
        .is_none_or(|kind| kind.access == AccessClass::Restricted)
    {
        return Ok(Scope::PLATFORM);
    }

    let resource =
        AuthzResource::load(cluster, &target.kind, &target.name, &RequestScope(None)).await?;
    Ok(resource.inner_scope)
}

/// A question for authorization: may this caller perform this action on objects of this kind?
#[derive(Debug, Clone)]
pub struct AuthzRequest {
    /// The authenticated user or platform process whose permission is checked.
    pub caller: Caller,
    /// The action that the caller wants to perform.
    pub action: Action,
    /// The plural name of the kind of object that the caller wants to act on, such as `units`.
    pub kind: String,
    /// The object's id from the request's path; empty if the path names no object.
    pub name: String,
}

impl AuthzRequest {
    fn class(&self, cluster: &Cluster) -> AccessClass {
        cluster
            .kinds
            .get(&self.kind)
            .map_or(AccessClass::Platform, |kind| kind.access)
    }

    /// Authorizes the action on the object that the request's path names, and returns the scope of the request's audit
    /// entry.
    ///
    /// If the object does not exist and the check is `deferred`, the request passes as long as some body could be
    /// permitted. The handler then authorizes the actual body.
    pub async fn authorize_path(
        &self,
        cluster: &Cluster,
        requested: &RequestScope,
        deferred: bool,
    ) -> ApiResult<Scope> {
        let Self {
            caller,
            action,
            kind,
            name,
        } = self;
        if caller.machine.is_some() {
            self.authorize(cluster, AuthzResource::default()).await?;
            return Ok(Scope::PLATFORM);
        }

        let mut resource = AuthzResource::load(cluster, kind, name, requested).await?;
        if *action == Action::ResourcesRead
            && !resource.exists
            && let Some(archived) =
                Box::pin(AuthzResource::load_archived(cluster, kind, name)).await?
        {
            resource = archived;
        }

        let class = self.class(cluster);
        let scope = if class == AccessClass::Restricted {
            Scope::PLATFORM
        } else {
            resource.inner_scope.clone()
        };

        if deferred && !resource.exists {
            let grants = if name.is_empty() {
                caller.grants.clone()
            } else {
                grants_in(caller, resource.scope_for(*action))
            };

            // A denial comes from below, in the same words as for a resource that exists.
            if policies::current(cluster)
                .authorize_any_scope(&caller.name, &grants, *action, kind, class)
                .is_ok()
            {
                return Ok(scope);
            }
        }

        // Any user with access to the platform may manage their own tokens and withdraw their own requests.
        let is_own = match action {
            Action::AccessTokensRead | Action::AccessTokensWrite => *name == caller.name,
            Action::OperationsReject => {
                resource.attributes.requested_by.as_ref() == Some(&caller.name)
            }
            _ => false,
        };
        if !is_own && let Some(scope) = self.authorize_member_tokens(cluster, requested).await? {
            return Ok(scope);
        }

        let request = Self {
            action: if is_own { Action::StatusRead } else { *action },
            ..self.clone()
        };

        request.authorize(cluster, resource).await?;
        Ok(scope)
    }

    /// Whoever manages a tenant's members also manages their tokens, such as the tokens of the tenant's service accounts.
    /// Returns the tenant's scope if this request is permitted for that reason.
    async fn authorize_member_tokens(
        &self,
        cluster: &Cluster,
        requested: &RequestScope,
    ) -> ApiResult<Option<Scope>> {
        const TENANTS: &str = "tenants";

        let action = match self.action {
            Action::AccessTokensRead => Action::MembersRead,
            Action::AccessTokensWrite => Action::MembersWrite,
            _ => return Ok(None),
        };
        let (Ok(()), Some(tenant)) = (
            member::check_user_name(&self.name),
            member::tenant_of(&self.name),
        ) else {
            return Ok(None);
        };

        let resource = AuthzResource::load(cluster, TENANTS, tenant, requested).await?;
        let scope = resource.inner_scope.clone();
        let request = Self {
            caller: self.caller.clone(),
            action,
            kind: TENANTS.to_owned(),
            name: tenant.to_owned(),
        };
        let result = request.authorize(cluster, resource).await;

        Ok(result.is_ok().then_some(scope))
    }

    /// Returns the part of a collection on which the caller may perform the action. Fails if the action is permitted on
    /// no part.
    pub async fn visibility(&self, cluster: &Cluster) -> ApiResult<Visibility> {
        let Err(denial) = self.authorize(cluster, AuthzResource::default()).await else {
            return Ok(Visibility::All);
        };

        let Self {
            caller,
            action,
            kind,
            ..
        } = self;
        if cluster
            .kinds
            .get(kind)
            .is_some_and(|kind| !concerns_tenants(kind))
        {
            return Err(denial);
        }

        let is_permitted = |scope: &&Scope| {
            let object = Object {
                kind: kind.clone(),
                class: self.class(cluster),
                tenant: scope.tenant().map(str::to_owned),
                scope: (*scope).clone(),
                ..Object::default()
            };

            policies::current(cluster)
                .authorize(&caller.name, &caller.grants, *action, &object)
                .is_ok()
        };

        let scopes: Vec<Scope> = caller
            .grants
            .iter()
            .filter_map(Grant::tenant_scope)
            .filter(is_permitted)
            .cloned()
            .collect();

        if scopes.is_empty() {
            Err(denial)
        } else {
            Ok(Visibility::Scopes(scopes))
        }
    }

    /// Whether this request is one that a certificate holder needs for replacing the platform's settings, or for
    /// approving the replacement. Such requests must work even while the custom policies are invalid.
    fn repairs_settings(&self, resource: &AuthzResource) -> bool {
        let target = resource.attributes.target.as_deref().unwrap_or_default();
        self.caller.has_certificate()
            && (self.action == Action::DiscoveryRead
                || self.kind == SettingsSpec::PLURAL
                || target.starts_with(&SettingsSpec::key("")))
    }

    /// Fails with 403 unless the caller may perform the action on `resource`. A user must be permitted by the policies
    /// in every zone that the resource touches. A platform process is judged only by the role in its certificate.
    pub async fn authorize(&self, cluster: &Cluster, resource: AuthzResource) -> ApiResult<()> {
        let Self {
            caller,
            action,
            kind,
            name,
        } = self;
        let class = self.class(cluster);

        if let Some(machine) = &caller.machine {
            if !matches!(class, AccessClass::Platform | AccessClass::Workload) {
                return Err(ApiError::new(
                    Code::Forbidden,
                    format!("{machine} has no access to {kind}"),
                ));
            }
            return authorize_machine(machine, *action, name)
                .map_err(|denial| ApiError::new(Code::Forbidden, denial.to_string()));
        }

        let policies = if self.repairs_settings(&resource) {
            policies::for_repair(cluster)
        } else {
            policies::current(cluster)
        };

        let resource = resource.resolve(cluster).await?;
        let zones = resource.zones(cluster).await?;
        let mut object = Object {
            kind: kind.clone(),
            class,
            name: name.clone(),
            data_centers: resource.attributes.data_centers.clone(),
            zone: None,
            tenant: resource.inner_scope.tenant().map(str::to_owned),
            scope: resource.scope_for(*action).clone(),
        };

        for zone in zones {
            object.zone = zone;
            policies.authorize(&caller.name, &caller.grants, *action, &object)?;
        }

        // This precedes validation, which would reveal what exists there.
        if *action == Action::ResourcesWrite
            && let Some(other) = resource.attributes.other_scope
        {
            object.tenant = other.tenant().map(str::to_owned);
            object.scope = other;
            policies.authorize(&caller.name, &caller.grants, *action, &object).map_err(|denial| {
ApiError::new(Code::Forbidden, format!("it refers to {}, where {denial}; ask someone with a role in both scopes", object.scope))
})?;
        }

        Ok(())
    }
}

/// Fails with 403 unless the caller may perform `action` on the object `name` with these `attributes`. A handler calls
/// this for an action beyond the one under which its route was authorized. `kind` is a plural, such as `units`.
pub async fn authorize(
    cluster: &Cluster,
    caller: &Caller,
    action: Action,
    kind: &str,
    name: &str,
    attributes: &AuthzAttributes,
) -> ApiResult<()> {
    let request = AuthzRequest {
        caller: caller.clone(),
        action,
        kind: kind.to_owned(),
        name: name.to_owned(),
    };
    request
        .authorize(cluster, AuthzResource::described(attributes.clone()))
        .await
}

/// Returns the scopes in which the caller may read resources of a kind, for filtering a list. Fails if the caller may
/// read none. `kind` is a plural, such as `units`.
pub async fn visibility(cluster: &Cluster, caller: &Caller, kind: &str) -> ApiResult<Visibility> {
    let caller = caller.clone();
    let action = Action::ResourcesRead;
    let kind = kind.to_owned();
    AuthzRequest {
        caller,
        action,
        kind,
        name: String::new(),
    }
    .visibility(cluster)
    .await
}

/// The body of a request that names its target in the body instead of the path. A handler can get the parsed body only
/// by authorizing that target.
pub struct UnauthorizedBody {
    request: AuthzRequest,
    body: RawJson,
}

impl UnauthorizedBody {
    /// Parses the request's body, and returns it if the caller may act on the object that it names. `describe` extracts
    /// that object's attributes from the body.
    pub async fn authorize<T: DeserializeOwned>(
        self,
        cluster: &Cluster,
        describe: impl FnOnce(&T) -> ApiResult<AuthzAttributes>,
    ) -> ApiResult<T> {
        let body = self.body.parse()?;
        let resource = AuthzResource::described(describe(&body)?);
        self.request
            .authorize(cluster, resource)
            .await
            .map(|()| body)
    }

    /// Like [`Self::authorize`], but the caller needs permission only in the data centers that `describe` returns, and
    /// not in the data centers where the target runs. This is for a request that does not affect the target's own data
    /// centers.
    pub async fn authorize_only_in<T: DeserializeOwned>(
        self,
        cluster: &Cluster,
        describe: impl FnOnce(&T) -> ApiResult<AuthzAttributes>,
    ) -> ApiResult<T> {
        let body = self.body.parse()?;
        let attributes = describe(&body)?;
        let mut resource = AuthzResource::described(attributes.clone())
            .resolve(cluster)
            .await?;
        resource.attributes.data_centers = attributes.data_centers;

        self.request
            .authorize(cluster, resource)
            .await
            .map(|()| body)
    }

    /// Parses the body without authorizing it. Only for a document that goes to the admission chain, which does the
    /// authorization.
    pub fn for_admission(self) -> ApiResult<serde_json::Value> {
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

/// Authorizes a platform process by the role in its certificate. These permissions are fixed, and no policy can change
/// them.
fn authorize_machine(peer: &SpiffeId, action: Action, name: &str) -> Result<(), MachineDenial> {
    use dujiang_pki::Role as Machine;
    let role = match action {
        Action::AgentsRenew => Machine::HostKey,
        _ if peer.role() == Machine::HostKey => Machine::Agent,
        Action::HealthRead | Action::DiscoveryRead if peer.role() != Machine::Joiner => {
            return Ok(());
        }
        Action::MetricsRead | Action::RoutingRead if peer.role() == Machine::Control => {
            return Ok(());
        }
        // A host learns of resources only through its assignment.
        Action::StatusRead
        | Action::ArtifactsReplicate
        | Action::ResourcesRead
        | Action::ReadinessRead
        | Action::EvidenceRead
            if peer.role() != Machine::Joiner =>
        {
            Machine::Control
        }
        Action::MetricsRead => Machine::Telemetry,
        Action::RoutingRead | Action::GatewaysReport => Machine::Gateway,
        Action::AgentsReport | Action::CertificatesIssue => Machine::Agent,
        Action::HostsJoin => Machine::Joiner,
        _ if peer.role() == Machine::Joiner => {
            return Err(MachineDenial::JoinOnly {
                peer: peer.to_string(),
            });
        }
        _ => {
            return Err(MachineDenial::UsersOnly {
                peer: peer.to_string(),
                action,
            });
        }
    };

    let reports = matches!(action, Action::AgentsReport | Action::GatewaysReport);
    if peer.role() != role {
        return Err(MachineDenial::WrongRole {
            peer: peer.to_string(),
            role,
        });
    }
    if reports && peer.host().is_none_or(|host| host.as_str() != name) {
        return Err(MachineDenial::OtherHost {
            peer: peer.to_string(),
            name: name.to_owned(),
        });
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
            "dc/a/host-key",
        ];

        let allowed = |action: Action, dc: &str| -> Vec<&str> {
            let name = |path: &str| format!("spiffe://p/{path}").parse::<SpiffeId>().unwrap();
            all.into_iter()
                .filter(|path| authorize_machine(&name(path), action, dc).is_ok())
                .collect()
        };

        for action in Action::ALL.iter().copied() {
            let callers = allowed(action, "a");
            match action {
                Action::StatusRead
                | Action::ArtifactsReplicate
                | Action::ResourcesRead
                | Action::ReadinessRead
                | Action::EvidenceRead
                | Action::MetricsRead => {
                    assert_eq!(callers, ["dc/a/control", "control"], "{action}");
                }
                Action::RoutingRead => {
                    assert_eq!(callers, ["dc/a/gateway", "dc/a/control", "control"]);
                }
                Action::HealthRead | Action::DiscoveryRead => {
                    assert_eq!(callers, all[..all.len() - 2], "{action}");
                }
                Action::HostsJoin => assert_eq!(callers, ["dc/a/joiner/t-1"]),
                Action::AgentsRenew => assert_eq!(callers, ["dc/a/host-key"]),
                Action::AgentsReport => assert_eq!(callers, ["dc/a/agent"]),
                Action::GatewaysReport => assert_eq!(callers, ["dc/a/gateway"]),
                Action::CertificatesIssue => {
                    assert_eq!(allowed(action, ""), ["dc/a/agent", "dc/b/agent"]);
                }
                _ => assert_eq!(callers, [""; 0], "{action}"),
            }
        }
    }
}
