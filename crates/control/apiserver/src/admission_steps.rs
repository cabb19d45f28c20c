//! The server's own steps of the admission chain.
//!
//! After `filters` has authenticated the caller and authorized access to the stored resource, the steps are: default,
//! authorize the result, validate, the steps of extensions, authorize the labels that they set. A client's write
//! may then need approval.

use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::traffic::backend::EXTERNAL_SYSTEMS;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::admission::{
    AdmissionContext, AdmissionRequest, AdmissionStep, Chain, DynAdmissionStep,
};
use dujiang_control_core::authz::{AuthzRequest, AuthzResource};
use dujiang_control_core::cache::{RESTORE_KEY, Reader};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, deletion, scopes};
use dujiang_types::Code;
use dujiang_types::validation::join;
use dujiang_unit::controller::mark_stale;
use serde::Deserialize as _;
use serde_json::{Value, json};
use uuid::Uuid;

/// Builds the admission chain: defaulting, authorization and validation, then the steps of `extensions`, and then
/// authorization again, because extensions may have set labels.
pub(crate) fn chain(extensions: Vec<Box<dyn DynAdmissionStep>>) -> Chain {
    let mut steps: Vec<Box<dyn DynAdmissionStep>> = vec![
        Box::new(Defaulting),
        Box::new(Authorization),
        Box::new(Validation),
    ];
    steps.extend(extensions);
    steps.push(Box::new(Authorization));

    Chain(steps.into())
}

/// The first admission step: decodes a write's input into a resource, and fills in its defaults, metadata and initial
/// status. A unit that is created in a restored store is marked as stale, because it may already have data.
struct Defaulting;

impl AdmissionStep for Defaulting {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let (Some(input), now) = (request.input, context.now()) else {
            return Ok(());
        };

        let completed = with_application_defaults(&context.reader, request, input);
        let completed = completed
            .or_else(|| with_production(request, input))
            .or_else(|| {
                context
                    .reader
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
            if new.kind == UnitSpec::KIND && context.reader.record(RESTORE_KEY).is_some() {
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

/// Returns a copy of `input` with the stored `production`, if `input` changes the settings and omits that field. An
/// installation is in production without the field, and applying its manifest must not end that.
fn with_production(request: &AdmissionRequest<'_>, input: &Value) -> Option<Value> {
    const FIELD: &str = "production";

    let old = request.old.as_ref()?;
    if old.kind != SettingsSpec::KIND || input.get("spec")?.as_object()?.contains_key(FIELD) {
        return None;
    }

    let mut completed = input.clone();
    completed["spec"][FIELD] = old.spec.get(FIELD)?.clone();
    Some(completed)
}

/// Returns the input of an application with the defaults that depend on stored resources. Returns `None` for any other
/// input, and for an invalid spec, whose error the caller reports.
fn with_application_defaults(
    reader: &Reader,
    request: &AdmissionRequest<'_>,
    input: &Value,
) -> Option<Value> {
    if request.kind.info.plural != ApplicationSpec::PLURAL {
        return None;
    }

    let mut spec = ApplicationSpec::deserialize(input.get("spec")?).ok()?;
    let stored = request.old.as_ref();
    let stored = stored.and_then(|old| old.typed::<ApplicationSpec>().ok());
    let stored = stored.as_ref().map(|old| &old.spec);

    // Tenants cannot list data centers, and need this default.
    if spec.data_centers.is_empty() {
        spec.data_centers = if let Some(stored) = stored {
            stored.data_centers.clone()
        } else {
            let all = reader.list::<DataCenterSpec>();
            all.flat_map(|dc| dc.id().parse()).collect()
        };
    }
    // A controller writes a rollout's plan, or the copy of an application, which must keep the original's form.
    if !request.by_controller {
        spec.inherit(stored);
    }

    let mut completed = input.clone();
    completed["spec"] = json!(spec);
    Some(completed)
}

/// The admission step that authorizes a resource as it will be stored, so that a write cannot move the resource out of
/// the caller's scope. The step also requires a certificate for changes of privileged fields.
struct Authorization;

impl AdmissionStep for Authorization {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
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
        // Authorization reads the attributes through the store, which records them in the transaction.
        authz
            .authorize(context.unguarded(), AuthzResource::of(kind, new))
            .await?;

        // This check precedes validation, whose errors about a backend name hosts and other tenants' routes.
        if kind.info.plural == EXTERNAL_SYSTEMS
            && !caller.is_administrator()
            && new.spec["outbound_only"] != true
        {
            return Err(ApiError::new(
                Code::Forbidden,
                "only the platform's administrators can register this system; set `outbound_only: true` to request outbound access",
            ));
        }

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

/// The admission step that validates a write: the kind's own rules against related resources, and the rules for
/// creating and deleting. It also refuses the write while a needed record is unreadable.
struct Validation;

impl AdmissionStep for Validation {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        let AdmissionRequest {
            kind,
            name,
            ref old,
            ref new,
            ..
        } = *request;

        // The checks of scopes and deletions create their own guarded readers.
        let cluster = context.unguarded();
        if let Some(new) = new {
            if old.is_none() {
                scopes::check_creation(cluster, new).await?;
            }

            let others = cluster.cache.others(kind.key(name)).await?;
            cluster.kinds.validate(kind, new, old.as_ref(), &others)?;

            let may_skip_backup =
                request.caller.has_certificate() || request.approved && !request.by_controller;
            deletion::admit_write(cluster, new, old.as_ref(), may_skip_backup)?;
        }

        if let Some(old) = old
            && new.as_ref().is_none_or(deletion::is_complete)
        {
            let marked = deletion::admit_deletion(cluster, kind, old)?;
            if deletion::is_complete(new.as_ref().unwrap_or(&marked)) {
                deletion::reserve_name(cluster, &marked, &mut request.txn)?;
            }
            request.marked = Some(marked);
        }

        require_readable(cluster, request)
    }
}

/// Refuses a write while a stored record that the validation needs cannot be decoded. The unreadable record could
/// conflict with the new resource, or depend on the resource that is being deleted.
fn require_readable(cluster: &Cluster, request: &AdmissionRequest<'_>) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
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
