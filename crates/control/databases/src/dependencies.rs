//! Watches the versions of the collations and extensions on which a unit's data depends.
//!
//! The module maintains the condition `VersionsMatch` from the replicas' reports, and starts a reindex when a mismatch
//! has closed a unit. It also exports, as metrics, the conditions that say whether a unit's data can be trusted.

use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::operation::{OperationSpec, OperationState};
use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::postgres::extensions;
use dujiang_api::postgres::extensions::PGAUDIT;
use dujiang_api::postgres::parameters::PGAUDIT_LOG;
use dujiang_api::unit::{DATA_INTACT, Phase, Unit, UnitSpec, VERSIONS_MATCH};
use dujiang_control_core::Cluster;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::operation::ReindexDatabase;
use dujiang_store::Txn;
use dujiang_types::{DcId, OperationId, UnitId};
use dujiang_unit::controller::mismatch;

use crate::{agents, conditions, lineage};

/// The delay before the integrity metrics are updated, so that one update covers all changes of units within this time.
const EXPORT_DELAY: Duration = Duration::from_secs(5);

/// Returns the collation and extension versions that the replica in `dc` has reported. Empty if the replica has no
/// recent report.
pub(crate) fn reported<'a>(observed: &'a ObservedState, dc: &DcId) -> &'a [DataDependency] {
    observed
        .fresh_report(dc)
        .map_or(&[], |report| &report.health.dependencies)
}

/// Sets or removes the condition `VersionsMatch` on an application's units, and starts the reindex of any unit that a
/// mismatch has closed. A unit whose primary has not reported its dependencies keeps its condition.
pub(crate) async fn track(cluster: &Cluster, application: &str) -> ApiResult<()> {
    for unit in lineage::units(&cluster.unguarded_snapshot(), application) {
        // Skip a unit that does not serve, because a workflow or a failover is writing its record.
        if unit.status.phase != Phase::Serving {
            continue;
        }

        // The write causes another pass, which sets the condition.
        let closure = unit.status.closed.as_ref();
        if closure.is_some_and(|closed| mismatch::is_cause_of(closed) && closed.operation.is_none())
        {
            start_repair(cluster, &unit).await?;
            continue;
        }

        if let Some(updated) = with_reindex_outcome(cluster, &unit) {
            cluster.save(updated).await?;
            continue;
        }

        let reason = {
            let observed = ObservedState::of(cluster, &unit);
            if reported(&observed, &unit.status.home).is_empty() {
                continue;
            }
            describe_mismatch(&unit, &observed)
        };
        let reason = reason.or_else(|| describe_missing_audit(cluster, &unit));
        conditions::set_fault(cluster, &unit, VERSIONS_MATCH, reason.as_deref()).await?;
    }

    Ok(())
}

/// Starts the `reindex-database` operation for a unit that a version mismatch has closed. The same transaction records
/// the operation in the unit's closure, so the reindex is started only once.
async fn start_repair(cluster: &Cluster, unit: &Unit) -> ApiResult<()> {
    let database = UnitId::new(unit.id()).map_err(ApiError::internal)?;
    let summary = format!("reindex {database}");
    let spec = OperationSpec::new(&ReindexDatabase { database, to: None });
    let operation = controller_operation(spec, &summary, unit.scope(), cluster.now());

    let mut unit = unit.clone();
    if let Some(closure) = &mut unit.status.closed {
        closure.operation = Some(OperationId::new(operation.name()).map_err(ApiError::internal)?);
    }

    let mut txn = Txn::default();
    txn.save(&operation)?;
    txn.save(&unit)?;
    cluster.commit(txn).await.map(drop)
}

/// For a unit that is closed because a collation or extension version does not match its data, returns a copy whose
/// stated reason describes the latest reindex: that it has failed and why, or that an operator has started another.
/// Returns `None` if the unit is not closed for such a mismatch, or if the reason is up to date.
fn with_reindex_outcome(cluster: &Cluster, unit: &Unit) -> Option<Unit> {
    let closed = unit.status.closed.as_ref();
    let closure = closed.filter(|closure| mismatch::is_cause_of(closure))?;

    let cache = cluster.unguarded_snapshot();
    let latest = cache
        .list::<OperationSpec>()
        .filter(|operation| {
            operation.spec.is::<ReindexDatabase>()
                && operation.spec.target.name == unit.id()
                && operation.status.state != OperationState::Awaiting
        })
        .max_by_key(|operation| {
            let status = &operation.status;
            let changed_at = status.events.last().map(|event| event.at);
            (!status.state.is_finished(), changed_at)
        })?;

    let reason = match latest.status.state {
        OperationState::Succeeded => return None,
        state if state.is_finished() => {
            let cause = &latest.status.events.last()?.reason;
            mismatch::failed_reason(unit.name(), latest.name(), cause)
        }
        _ if mismatch::has_failed(closure) => mismatch::retry_reason(latest.name()),
        _ => return None,
    };
    if reason == closure.reason {
        return None;
    }

    let mut updated = unit.clone();
    updated.status.closed.as_mut()?.reason = reason;
    Some(updated)
}

/// Describes the unit's most urgent version mismatch, with the remedy. A mismatch on the primary comes before a
/// mismatch on a standby. Returns `None` if all versions match.
fn describe_mismatch(unit: &Unit, observed: &ObservedState) -> Option<String> {
    let home = &unit.status.home;
    let primary = reported(observed, home);
    if let Some(dependency) = primary.iter().find(|entry| entry.is_mismatched()) {
        return Some(if dependency.kind == DependencyKind::Collation {
            format!(
                "indexes may miss rows and accept duplicate keys, because on the primary in {home}, {dependency}; run `dujiang db reindex {}`",
                unit.name()
            )
        } else {
            format!("on the primary in {home}, {dependency}; follow the runbook VersionMismatch")
        });
    }

    unit.spec.replicas.iter().find_map(|dc| {
        let changes = DataDependency::changes(primary, reported(observed, dc));
        let change = changes.first()?;
        Some(format!(
            "a failover to {dc} would need a repair, because on that standby, {change}; follow the runbook VersionMismatch"
        ))
    })
}

/// The data center of a replica whose host reports that it lacks the package of `extension`.
fn replica_without(cluster: &Cluster, unit: &Unit, extension: &str) -> Option<DcId> {
    agents::view(cluster, unit)
        .replicas
        .into_iter()
        .find(|(_, report)| {
            report
                .missing_extensions
                .iter()
                .any(|name| name == extension)
        })
        .map(|(dc, _)| dc)
}

/// Describes a replica that starts without pgAudit, although the unit's parameters ask for an audit log.
fn describe_missing_audit(cluster: &Cluster, unit: &Unit) -> Option<String> {
    if !unit.spec.parameters.contains_key(PGAUDIT_LOG) {
        return None;
    }

    let dc = replica_without(cluster, unit, PGAUDIT)?;
    Some(format!(
        "the replica in {dc} cannot write an audit log, because its host lacks the package of pgaudit; follow the runbook VersionMismatch"
    ))
}

/// Fails unless the unit's zone allows the extension `name`, and no host of the unit reports that it lacks the package.
pub(crate) fn check_extension(cluster: &Cluster, unit: &Unit, name: &str) -> ApiResult<()> {
    let allowed = dujiang_hosts::allowed_extensions(&cluster.unguarded_snapshot(), unit.scope());
    extensions::check(name, &allowed).map_err(|error| rejected(error.to_string()))?;
    check_package(cluster, unit, name)
}

/// Fails if a host of `target`, the new unit of an upgrade or a split, reports that it lacks an extension that `source`
/// uses. The copy itself tests only the target's primary.
pub(crate) fn check_target_packages(
    cluster: &Cluster,
    source: &Unit,
    target: &Unit,
) -> ApiResult<()> {
    if source.spec.parameters.contains_key(PGAUDIT_LOG) {
        check_package(cluster, target, PGAUDIT)?;
    }

    let used = reported(&ObservedState::of(cluster, source), &source.status.home).to_vec();
    used.iter()
        .filter(|dependency| dependency.kind == DependencyKind::Extension)
        .try_for_each(|extension| check_package(cluster, target, &extension.name))
}

fn check_package(cluster: &Cluster, unit: &Unit, name: &str) -> ApiResult<()> {
    match replica_without(cluster, unit, name) {
        None => Ok(()),
        Some(dc) => Err(rejected(format!(
            "the host in {dc} lacks the extension {name}; install its package, and try again after a minute"
        ))),
    }
}

/// The controller that publishes two metrics for each unit, for alerts: whether its collation or extension versions
/// mismatch (`VersionsMatch`), and whether a test restore has found corruption (`DataIntact`).
pub(crate) struct IntegrityMetrics;

impl Controller for IntegrityMetrics {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.affects(&[UnitSpec::PLURAL]) {
            queue.add_after(SINGLETON, EXPORT_DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let samples = |condition: &str| -> Vec<_> {
            cache
                .list::<UnitSpec>()
                .map(|unit| {
                    let has_fault = conditions::fault(unit, condition).is_some();
                    (vec![("unit", unit.id().to_owned())], f64::from(has_fault))
                })
                .collect()
        };

        cluster.metrics.set_gauge(
            "database_version_mismatch",
            "1 if a replica has another version of a collation or an extension than the unit's data",
            samples(VERSIONS_MATCH),
        );
        cluster.metrics.set_gauge(
            "database_corrupt",
            "1 if the last test restore of a unit has found a corrupt table or index",
            samples(DATA_INTACT),
        );

        Ok(Action::Done)
    }
}
