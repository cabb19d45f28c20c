//! Decides whether an application may be restored as requested.

use std::collections::BTreeMap;

use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::operation::{OperationSpec, Target};
use dujiang_api::traffic::publication::SubscriptionSpec;
use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::audit::also_audit_in;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::Context;
use dujiang_control_core::{Cluster, approval, authz};
use dujiang_database::lineage::Lineage;
use dujiang_database::operation::RestoreApplication;
use dujiang_database::reconciliation::Purpose;
use dujiang_database::restore::check_alone;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Scope, UnitId};

use super::restore_steps::{LaterMigrations, Request, check_former_hosts, owners};
use super::steps::check_unlinked;
use crate::lineage;
use crate::masking::MaskingVersion;

/// Resolves the reference to a restore's source application, relative to the scope of `target`. Returns the source's
/// scope and id.
fn resolve(target: &Application, reference: &str) -> ApiResult<(Scope, String)> {
    let (scope, name) = target
        .scope()
        .resolve(reference)
        .map_err(|error| ApiError::invalid(format!("params.source: {error}")))?;
    let id = scope.id_of(name);

    Ok((scope, id))
}

/// Authorizes a restore from another application's backups. The requester must be allowed to take data out of the
/// source application, and the approver must be allowed to approve changes of the source.
///
/// Call this before any check that would reveal whether the source exists.
pub(super) async fn authorize_source(
    ctx: &mut Context,
    caller: &Caller,
    params: &RestoreApplication,
) -> ApiResult<()> {
    let Some(reference) = &params.source else {
        return Ok(());
    };

    let cluster = &ctx.cluster;
    let target = cluster
        .require::<ApplicationSpec>(params.application.as_str())
        .await?;
    let (scope, id) = resolve(&target, reference)?;
    let action = if ctx.is_approval {
        Action::OperationsApprove
    } else {
        Action::DatabasesTransfer
    };

    let mut attributes = Target::new(ApplicationSpec::PLURAL, id.as_str()).attributes();
    attributes.scope = scope;
    authz::authorize(
        cluster,
        caller,
        action,
        ApplicationSpec::PLURAL,
        &id,
        &attributes,
    )
    .await?;

    also_audit_in(&attributes.scope);
    Ok(())
}

/// Whether any application of an environment may call a service outside the environment. All applications count,
/// because a neighbor could pass on the calls of a restored copy.
fn reaches_outside(cache: &ResourceCache, environment: &Scope) -> bool {
    let has_flow = cache.applications.values().any(|application| {
        let flows = &application.status.flows;
        if application.scope() == environment {
            !flows.egress.is_empty()
        } else {
            flows
                .callers
                .iter()
                .any(|caller| environment.has_id(caller))
        }
    });

    has_flow
        || cache
            .list_in::<SubscriptionSpec>(environment)
            .any(|subscription| {
                subscription.spec.application.is_some()
                    && !environment.has_id(&subscription.api_id())
            })
}

/// Returns the application whose backups are restored: the request's `source`, or else the target application itself.
/// Fails unless the source's data may be copied into the target application. Data that enters the dev/test zone comes
/// with its masking.
pub(super) async fn source(
    cluster: &Cluster,
    params: &RestoreApplication,
) -> ApiResult<(AppId, Option<MaskingVersion>)> {
    let Some(reference) = &params.source else {
        return Ok((params.application.clone(), None));
    };

    let target = cluster
        .require::<ApplicationSpec>(params.application.as_str())
        .await?;
    let (_, id) = resolve(&target, reference)?;
    let origin = cluster.require::<ApplicationSpec>(&id).await?;
    let origin_zone = approval::zone_of_resource(cluster, ApplicationSpec::PLURAL, &id).await?;
    let target_zone =
        approval::zone_of_resource(cluster, ApplicationSpec::PLURAL, target.id()).await?;

    let obstacle = if origin.scope() == target.scope() {
        "they are in the same environment, whose services the copy could call; choose another one"
    } else if origin.scope().tenant() != target.scope().tenant() {
        "they belong to different tenants"
    } else if origin_zone != target_zone && target_zone.as_deref() != Some(DEV_TEST) {
        "they are in different zones; use an environment in the same zone, or in the dev/test zone for a masked copy"
    } else if origin.spec.workload().connector() != target.spec.workload().connector() {
        "only one of them uses the SDK; deploy the same program"
    } else if reaches_outside(&cluster.unguarded_snapshot(), target.scope()) {
        "the copy could have effects outside its environment; first delete the flow rules and subscriptions that lead out of it"
    } else if params.only.is_some() {
        "one unit would not agree with the others; restore all units"
    } else {
        let id = AppId::new(id).map_err(ApiError::internal)?;
        let masking = (origin_zone != target_zone)
            .then(|| MaskingVersion::current(cluster, &id, target.scope()));
        return Ok((id, masking.transpose()?));
    };

    Err(rejected(format!(
        "{} cannot be restored into {}: {obstacle}",
        origin.path(),
        target.path()
    )))
}

/// Validates the parameters of an application restore against the control store, and returns the request with the units
/// to restore.
pub(super) async fn validate(cluster: &Cluster, params: &RestoreApplication) -> ApiResult<Request> {
    let application = cluster
        .require::<ApplicationSpec>(params.application.as_str())
        .await?;
    let name = application.name();
    let (origin, masking) = source(cluster, params).await?;

    if application.metadata.deleted_at.is_some() {
        return Err(rejected(format!(
            "{name} is deleted; run `dujiang undelete app {name}` first"
        )));
    }
    if let Some(time) = params.time.filter(|time| *time > cluster.now()) {
        return Err(rejected(format!("{time} is in the future")));
    }
    if params.keep_schema && params.migrate {
        return Err(rejected("choose either --keep-schema or --migrate"));
    }

    let cache = cluster.unguarded_snapshot();
    let known = lineage::of(&cache, &origin);
    let mut units = owners(&cache, &params.application);
    if units.is_empty() {
        return Err(rejected(format!("{name} has no database")));
    }
    units.values().try_for_each(check_unlinked)?;
    check_barrier(&lineage::of(&cache, &params.application), params)?;

    let mut live = Vec::new();
    if let Some(only) = &params.only {
        let unit = units.remove(only);
        let unit =
            unit.ok_or_else(|| rejected(format!("{name} has no unit {}", name_of(only.as_str()))))?;
        if !units.is_empty() {
            check_partial(&application, &known, params, &unit, &units)?;
        }

        live = units.into_keys().collect();
        units = BTreeMap::from([(only.clone(), unit)]);
    }

    for unit in units.values() {
        check_former_hosts(cluster, params, unit)?;
    }

    let is_clone = params.source.is_some();
    Ok(Request {
        application: params.application.clone(),
        lineage: known,
        purpose: if is_clone {
            Purpose::Clone
        } else {
            Purpose::InPlace
        },
        time: params.time,
        reads_replaced: !is_clone && !params.without_replaced,
        masking,
        units,
        live,
    })
}

/// Refuses a restore that would undo the application's restore barrier: a restore to a time before the barrier, or from
/// another application. A restore to the end of the application's own archive always passes.
fn check_barrier(own: &Lineage, params: &RestoreApplication) -> ApiResult<()> {
    if let Some(barrier) = own.barrier()
        && (params.source.is_some() || params.time.is_some_and(|time| time < barrier.at))
    {
        return Err(rejected(format!(
            "this would undo {} at {}; restore to a later time, or into another environment",
            barrier.reason, barrier.at
        )));
    }

    Ok(())
}

/// Checks that `unit` may be restored alone: the reconciliation must be able to make the unit agree with `others`,
/// which keep their data.
fn check_partial(
    application: &Application,
    known: &Lineage,
    params: &RestoreApplication,
    unit: &Unit,
    others: &BTreeMap<UnitId, Unit>,
) -> ApiResult<()> {
    let hooks = application.spec.hooks.as_ref();
    if !application
        .spec
        .workload()
        .connector()
        .has_platform_outbox()
        && hooks.is_none_or(|hooks| hooks.reconcile.is_none())
    {
        return Err(rejected(format!(
            "{} declares no hooks.reconcile for the messages between its units; restore all units",
            application.name()
        )));
    }

    let is_unavailable =
        |other: &&Unit| other.status.phase != Phase::Serving || other.status.closed.is_some();
    if let Some(other) = others.values().find(is_unavailable) {
        return Err(rejected(format!(
            "{} does not serve, so nothing can be reconciled with it; wait for it, or restore all units",
            other.name()
        )));
    }

    check_alone(known, &unit.spec.slots, params.time)
        .map_err(|error| rejected(format!("{}: {error}", unit.name())))
}

/// Says that the application's durable cache keeps its keys, for the approver. Fails if a new request has not accepted
/// that. `None` if there is no such cache, or the request names a final backup, which leaves the databases as they are.
pub(super) fn cache_summary(
    ctx: &Context,
    params: &RestoreApplication,
) -> ApiResult<Option<String>> {
    let cache = ctx.cluster.unguarded_snapshot();
    let application = cache.applications.get(&params.application);
    let has_cache = application.is_some_and(|application| application.spec.has_durable_cache());
    if !has_cache || params.final_backup.is_some() {
        return Ok(None);
    }

    // A request that 0.2 has stored cannot have `keep_cache`, and must still be approvable.
    if !params.keep_cache && !ctx.is_approval {
        return Err(rejected(
            "this restore does not include the durable cache, whose keys can refer to discarded data; add --keep-cache to accept that, and use `dujiang app cache restore` to return the cache to one of its backups",
        ));
    }
    Ok(Some("the durable cache keeps its current keys".to_owned()))
}

/// What a request says about later migrations. A restore to the end of the archive undoes no migration on purpose, and
/// so needs no choice.
fn later_migrations(params: &RestoreApplication) -> LaterMigrations {
    if params.keep_schema {
        LaterMigrations::Skip
    } else if params.migrate || params.time.is_none() {
        LaterMigrations::Apply
    } else {
        LaterMigrations::Refuse
    }
}

/// What a stored operation does about later migrations. Only 0.1 and 0.2 store `keep_schema: false`, and they have told
/// the approver that the migrations are applied again.
pub(super) fn later_migrations_of(
    stored: &OperationSpec,
    params: &RestoreApplication,
) -> LaterMigrations {
    if stored.params["keep_schema"].as_bool() == Some(false) {
        LaterMigrations::Apply
    } else {
        later_migrations(params)
    }
}

/// Describes an application restore and its consequences for the approver.
pub(super) fn summary(params: &RestoreApplication) -> String {
    let application = &params.application;
    let target = params
        .time
        .map_or(RecoveryTarget::Latest, RecoveryTarget::Time);
    let units = params.only.as_ref().map_or("all units", UnitId::as_str);
    let action = match &params.source {
        Some(origin) => {
            format!("replace all data of {application} by that of {origin} at {target}")
        }
        None => {
            format!("restore {units} of {application} to {target}, which discards later commits")
        }
    };

    let fenced = format!(
        "the requester confirms that these hosts are powered off: {}",
        params.fenced.join(", ")
    );
    let mut parts = vec![
        action.as_str(),
        "all units are closed for the reconciliation",
    ];
    if params.without_replaced {
        parts.push("that does not read the replaced databases");
    }
    if !params.fenced.is_empty() {
        parts.push(&fenced);
    }
    parts.push(match later_migrations(params) {
        LaterMigrations::Skip => "later migrations are undone",
        LaterMigrations::Apply => "later migrations are applied again",
        LaterMigrations::Refuse => "the restore fails if there are later migrations",
    });

    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_restore_to_a_time_must_choose_about_later_migrations() {
        use LaterMigrations::{Apply, Refuse, Skip};

        let time = "2026-12-26T01:30:00Z";
        for (mut request, expected) in [
            (json!({}), Apply),
            (json!({"keep_schema": true}), Skip),
            (json!({"time": time}), Refuse),
            (json!({"time": time, "keep_schema": false}), Refuse),
            (json!({"time": time, "keep_schema": true}), Skip),
            (json!({"time": time, "migrate": true}), Apply),
        ] {
            request["application"] = json!("shop");
            let params: RestoreApplication = serde_json::from_value(request).unwrap();
            let mut stored = OperationSpec::new(&params);
            let later = later_migrations_of(&stored, &params);
            assert_eq!(later, expected, "{params:?}");

            // The same request, as 0.2 stores it.
            stored.params["keep_schema"] = json!(params.keep_schema);
            let earlier = if params.keep_schema { Skip } else { Apply };
            assert_eq!(later_migrations_of(&stored, &params), earlier, "{params:?}");
        }
    }
}
