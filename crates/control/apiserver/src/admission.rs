//! The admission chain that every resource write passes through before it commits.
//!
//! After `filters` has authenticated the caller and authorized access to the stored resource, the steps are: default,
//! authorize the result, validate, the steps of extensions, authorize the labels that they set. A client's write
//! may then need approval.

use std::sync::Arc;

use async_trait::async_trait;
use dujiang_access::Action;
use dujiang_api::diff::{Diff, FieldChange};
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_api::{Document, DynKind, Kind, Object};
use dujiang_cache::RESTORE_KEY;
use dujiang_cache::Transaction;
use dujiang_store::Txn;
use dujiang_types::validation::join;
use dujiang_types::{Code, Scope};
use dujiang_unit::controller::mark_stale;
use jiff::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::approval::{self, Requirement};
use crate::authz::{AuthzRequest, AuthzResource};
use crate::caller::Caller;
use crate::deletion;
use crate::error::{ApiError, ApiResult};
use crate::scopes::{self, RequestScope};
use crate::state::App;

/// A write under admission.
#[derive(Debug)]
pub struct AdmissionRequest<'a> {
    /// The sender.
    pub caller: &'a Caller,
    /// The resource's kind.
    pub kind: &'a DynKind,
    /// The resource's id.
    pub name: &'a str,
    /// The stored resource; `None` for a creation.
    pub old: Option<Document>,
    /// The resource to store; `None` for a deletion.
    pub new: Option<Document>,
    /// Further writes that commit with it.
    pub txn: Txn,
    /// The approval that steps require in addition to the default.
    requirement: Requirement,
    /// Set when an approved write is admitted again. It is not authorized a second time.
    pub approved: bool,
    /// Who approved it.
    pub approver: Option<String>,
    /// Set for the write of a controller or workflow, which is also `approved`.
    pub by_controller: bool,
    /// Messages for the caller, sent in `Warning` headers.
    pub warnings: Vec<String>,
    /// The body of a `PUT`, from which the first step builds `new`.
    input: Option<&'a Value>,
    /// For a deletion, the resource as validation has marked it.
    marked: Option<Document>,
}

impl<'a> AdmissionRequest<'a> {
    /// A put of `input`, or a deletion if there is none. Reads the stored resource.
    pub(crate) async fn load(
        app: &App,
        caller: &'a Caller,
        kind: &'a DynKind,
        name: &'a str,
        input: Option<&'a Value>,
    ) -> ApiResult<Self> {
        let old = app.document(kind, name).await?;
        if old.is_none() && input.is_none() {
            return Err(ApiError::not_found(&kind.info.kind, name));
        }

        Ok(Self {
            old,
            input,
            ..Self::empty(caller, kind, name)
        })
    }

    fn empty(caller: &'a Caller, kind: &'a DynKind, name: &'a str) -> Self {
        let old = None;
        let new = None;
        let txn = Txn::new();
        Self {
            caller,
            kind,
            name,
            old,
            new,
            txn,
            requirement: Requirement::Never,
            approved: false,
            approver: None,
            by_controller: false,
            warnings: Vec::new(),
            input: None,
            marked: None,
        }
    }

    /// Requires approval where the default would not. No step can waive it.
    pub fn require(&mut self, requirement: Requirement) {
        self.requirement = self.requirement.max(requirement);
    }

    /// Whether the write changes only what its kind declares harmless, or nothing.
    pub fn is_harmless(&self) -> bool {
        self.kind.is_harmless(self.old.as_ref(), self.new.as_ref())
    }

    /// Whether the admitted write must wait for approval.
    pub(crate) async fn needs_approval(&self, app: &App) -> ApiResult<bool> {
        if self.is_harmless() && self.deleted_parts(app).is_empty() {
            return self.requirement.applies(app, self.caller, false).await;
        }

        // Both versions count, so that a resource can neither enter nor leave protection unseen.
        let mut is_protected = false;
        for version in self.old.iter().chain(&self.new) {
            is_protected |= approval::protects(app, self.kind, version).await?;
        }

        // What all zones share is not deleted by one person, even outside production.
        if let (Some(old), None) = (&self.old, &self.new) {
            is_protected |= approval::placement(app, self.kind, old).await?.is_none();
        }

        let requirement = self.requirement.max(Requirement::IfProtected);
        requirement.applies(app, self.caller, is_protected).await
    }

    /// What the admitted write changes, with secrets redacted.
    pub(crate) fn diff(&self) -> Diff {
        self.kind.diff(self.old.as_ref(), self.new.as_ref())
    }

    /// The resources that an admitted deletion takes with it, as `parts.KIND.NAME` with their UIDs.
    pub(crate) fn deleted_parts(&self, app: &App) -> Diff {
        let Some(marked) = &self.marked else {
            return Diff::new();
        };

        let graph = deletion::DependencyGraph::new(app);
        let mut parts = Diff::new();
        for part in graph.impact(marked).parts {
            // The platform adds records such as backups at any time, which must not outdate the request.
            if app
                .kinds
                .find(&part.kind)
                .is_some_and(|kind| !kind.info.writable)
            {
                continue;
            }

            let removal = FieldChange {
                old: Some(part.metadata.uid.as_str().into()),
                new: None,
            };
            parts.insert(format!("parts.{}.{}", part.kind, part.name()), removal);
        }

        parts
    }

    /// The input with which to repeat an admitted put; `None` for a deletion. It has the admitted spec, in which secrets
    /// are encrypted.
    pub(crate) fn storable_input(&self) -> Option<Value> {
        let mut input = json!({"spec": self.new.as_ref()?.spec});
        if let Some(metadata) = self.input.and_then(|input| input.get("metadata")) {
            input["metadata"] = metadata.clone();
        }

        Some(input)
    }

    /// Identifies the version of the stored spec, which unlike the revision ignores status updates.
    pub(crate) fn base(&self) -> Option<String> {
        self.old
            .as_ref()
            .map(|old| format!("{}/{}", old.metadata.uid, old.metadata.generation))
    }

    /// Fails with 409 if the request deletes other resources too.
    pub(crate) fn require_no_parts(&self, app: &App) -> ApiResult<()> {
        self.marked
            .as_ref()
            .map_or(Ok(()), |marked| deletion::require_no_parts(app, marked))
    }

    /// The admitted resource and the transaction that stores or removes it.
    pub(crate) fn into_txn(self) -> ApiResult<(Document, Txn)> {
        let new = self.new.or(self.marked);
        let new =
            new.ok_or_else(|| ApiError::new(Code::Internal, "admission produced no resource"))?;
        let mut txn = deletion::store_or_remove(self.kind, &new)?;
        txn.checks.extend(self.txn.checks);
        txn.writes.extend(self.txn.writes);
        Ok((new, txn))
    }
}

/// One step of the chain. It also runs for dry runs and retries, so it must have no side effects.
pub trait AdmissionStep: Send + Sync {
    /// Accepts the request, or rejects it with an error.
    fn admit(
        &self,
        app: &App,
        request: &mut AdmissionRequest<'_>,
    ) -> impl Future<Output = ApiResult<()>> + Send;
}

/// The dyn-compatible form of [`AdmissionStep`]. Boxing here, and not in each step, saves compile time (ADR 0125).
#[async_trait]
pub trait DynAdmissionStep: Send + Sync {
    /// See [`AdmissionStep::admit`].
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()>;
}

#[async_trait]
impl<S: AdmissionStep> DynAdmissionStep for S {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        AdmissionStep::admit(self, app, request).await
    }
}

/// The steps in order.
#[derive(Clone)]
pub(crate) struct Chain(Arc<[Box<dyn DynAdmissionStep>]>);

impl Chain {
    pub(crate) fn new(extensions: Vec<Box<dyn DynAdmissionStep>>) -> Self {
        let mut steps: Vec<Box<dyn DynAdmissionStep>> = vec![
            Box::new(Defaulting),
            Box::new(Authorization),
            Box::new(Validation),
        ];
        steps.extend(extensions);
        steps.push(Box::new(Authorization));

        Self(steps.into())
    }
}

/// Runs all steps. The caller commits in the same transaction, which guards everything that they have read.
pub(crate) async fn admit(app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
    if Transaction::current().is_none() {
        return Err(ApiError::new(
            Code::Internal,
            "admission must run in a transaction",
        ));
    }

    for step in &*app.extension::<Chain>().0 {
        step.admit(app, request).await?;
    }
    Ok(())
}

/// Admits a resource that a handler has built and authorized, such as an operation.
pub async fn admit_created(app: &App, caller: &Caller, document: Document) -> ApiResult<()> {
    let kind = app
        .kinds
        .find(&document.kind)
        .ok_or_else(|| ApiError::new(Code::Internal, "the kind is not registered"))?;
    let name = &document.id().to_owned();
    let new = Some(document);
    admit(
        app,
        &mut AdmissionRequest {
            new,
            ..AdmissionRequest::empty(caller, kind, name)
        },
    )
    .await
}

/// Lets a controller create resources through the admission chain, without access to the rest of the server.
pub struct Creator(App);

impl Creator {
    /// Call it in the controller's constructor.
    pub fn new(app: &App) -> Self {
        Self(app.clone())
    }

    /// Admits and stores a resource on behalf of a controller, within its transaction.
    pub async fn create<K: Kind>(&self, scope: &Scope, name: &str, spec: &K) -> ApiResult<()> {
        let Self(app) = self;
        let plural = K::PLURAL;
        let input = &json!({"metadata": {"scope": scope}, "spec": spec});

        if app.entry(plural, name).await?.is_some() {
            return Err(ApiError::new(
                Code::AlreadyExists,
                format!("{plural}/{name} exists"),
            ));
        }
        app.commit(prepare(app, plural, name, input).await?)
            .await
            .map(drop)
    }
}

/// A resource that the server creates without admission.
pub fn new_object<K: Kind>(name: &str, spec: K) -> Object<K> {
    let now = Timestamp::now();
    let status = spec.initial_status(Timestamp::now());
    let mut object = Object::new(name, spec, status);
    object.metadata.uid = Uuid::new_v4().to_string();
    object.metadata.created_at = Some(now);
    object
}

/// Admits a controller's creation or update, and returns its transaction.
pub async fn prepare(app: &App, plural: &str, name: &str, input: &Value) -> ApiResult<Txn> {
    let mut input = input.clone();
    scopes::default_scope(
        app,
        app.kind(plural)?,
        name,
        &RequestScope(None),
        &mut input,
    )
    .await?;

    prepare_write(app, plural, name, Some(&input)).await
}

/// Admits and commits a deletion on behalf of a controller, within its transaction. Fails with 409 if the resource has dependents.
pub async fn delete(app: &App, plural: &str, name: &str) -> ApiResult<()> {
    app.commit(prepare_write(app, plural, name, None).await?)
        .await
        .map(drop)
}

async fn prepare_write(
    app: &App,
    plural: &str,
    name: &str,
    input: Option<&Value>,
) -> ApiResult<Txn> {
    let caller = Caller::requester("controller");
    let mut request = AdmissionRequest::load(app, &caller, app.kind(plural)?, name, input).await?;
    request.approved = true;
    request.by_controller = true;
    admit(app, &mut request).await?;
    request.require_no_parts(app)?;
    Ok(request.into_txn()?.1)
}

/// Decodes the input and fills in defaults, metadata and the initial status.
struct Defaulting;

impl AdmissionStep for Defaulting {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let (Some(input), now) = (request.input, app.now()) else {
            return Ok(());
        };

        let completed = with_data_centers(app, request, input).or_else(|| {
            app.cache()
                .settings()
                .with_defaults(&request.kind.info.kind, input)
        });
        let input = completed.as_ref().unwrap_or(input);
        let mut new = request
            .kind
            .decode(request.name, input, request.old.as_ref(), now)
            .map_err(|error| vec![error])?;
        if request.old.is_none() {
            new.metadata.uid = Uuid::new_v4().to_string();
            // After a restore, a new unit may already have databases, so its epoch must come from the agents.
            if new.kind == UnitSpec::KIND && app.store().get(RESTORE_KEY).await?.is_some() {
                let unit: Unit = new.typed().map_err(ApiError::internal)?;
                let reason =
                    "the unit was created in a restored store and may already have data".to_owned();
                new.status = json!(mark_stale(&unit.spec, &unit.status, reason, now));
            }
        }

        request.new = Some(new);
        Ok(())
    }
}

/// Completes an application that names no data center, because tenants cannot list them.
fn with_data_centers(app: &App, request: &AdmissionRequest<'_>, input: &Value) -> Option<Value> {
    const FIELD: &str = "data_centers";

    let named = input.get("spec")?.as_object()?.get(FIELD);
    let is_empty = named.is_none_or(|named| named.as_array().is_some_and(Vec::is_empty));
    if request.kind.info.plural != ApplicationSpec::PLURAL || !is_empty {
        return None;
    }

    let mut completed = input.clone();
    completed["spec"][FIELD] = match request.old.as_ref().and_then(|old| old.spec.get(FIELD)) {
        Some(stored) => stored.clone(),
        None => app
            .cache()
            .datacenters
            .keys()
            .map(ToString::to_string)
            .collect(),
    };
    Some(completed)
}

/// Authorizes the resource as it will be stored, so that a write cannot move it out of the caller's scope.
struct Authorization;

impl AdmissionStep for Authorization {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let AdmissionRequest {
            caller,
            kind,
            name,
            ref old,
            new: Some(ref new),
            input: Some(_),
            approved: false,
            ..
        } = *request
        else {
            return Ok(());
        };

        let action = Action::ResourcesWrite;
        let name = name.to_owned();
        let authz = AuthzRequest {
            caller: caller.clone(),
            action,
            kind: kind.info.plural.clone(),
            name,
        };
        authz.authorize(app, AuthzResource::of(kind, new)).await?;

        let is_changed = |field: &&&str| {
            let pointer = format!("/{}", field.replace('.', "/"));
            new.spec.pointer(&pointer) != old.as_ref().and_then(|old| old.spec.pointer(&pointer))
        };
        let changed = join(
            kind.privileged_fields
                .iter()
                .filter(is_changed)
                .map(|field| format!("spec.{field}")),
        );
        if changed.is_empty() || caller.has_certificate() {
            return Ok(());
        }

        let detail = format!(
            "changing {changed} requires an operator certificate; use one, or edit the platform manifest"
        );
        Err(ApiError::new(Code::Forbidden, detail))
    }
}

/// Runs the kind's validation against the related resources.
struct Validation;

impl AdmissionStep for Validation {
    async fn admit(&self, app: &App, request: &mut AdmissionRequest<'_>) -> ApiResult<()> {
        let AdmissionRequest {
            kind,
            name,
            ref old,
            ref new,
            ..
        } = *request;

        if let Some(new) = new {
            if old.is_none() {
                scopes::check_creation(app, new).await?;
            }

            let others = app.cache.others(kind.key(name)).await?;
            app.kinds.validate(kind, new, old.as_ref(), &others)?;

            let may_skip_backup =
                request.caller.has_certificate() || request.approved && !request.by_controller;
            deletion::admit_write(app, new, old.as_ref(), may_skip_backup)?;
        }

        if let Some(old) = old
            && new.as_ref().is_none_or(deletion::is_complete)
        {
            let marked = deletion::admit_deletion(app, kind, old)?;
            if deletion::is_complete(new.as_ref().unwrap_or(&marked)) {
                deletion::reserve_name(app, &marked, &mut request.txn)?;
            }
            request.marked = Some(marked);
        }

        require_readable(app, request)
    }
}

/// Refuses a write whose validation may have overlooked an unreadable resource: a conflicting one, or for a deletion a dependent.
fn require_readable(app: &App, request: &AdmissionRequest<'_>) -> ApiResult<()> {
    let cache = app.cache();
    let kind = request.kind;
    let plural = kind.info.plural.as_str();

    // Repairs and emergency operations must remain possible.
    if plural == OperationSpec::PLURAL || cache.unreadable.contains_key(&kind.key(request.name)) {
        return Ok(());
    }

    let is_affected = if request.new.is_some() {
        cache
            .unreadable_of(&[plural])
            .chain(cache.unreadable_of(kind.related))
            .count()
            > 0
    } else {
        cache.is_incomplete()
    };
    if is_affected {
        // The record may be another tenant's, so it is not named.
        let detail = "this cannot be validated while a stored record is unreadable; an operator finds it with `dujiang status`";
        return Err(ApiError::new(Code::Rejected, detail));
    }

    Ok(())
}
