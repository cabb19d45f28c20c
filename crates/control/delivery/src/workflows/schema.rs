//! Applies a release's expand or contract migrations to an application's units, with the `fleet` workflow.

use std::collections::BTreeMap;
use std::sync::Arc;

use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::unit::Phase;
use dujiang_api::unit::migration::{MigrationSetSpec, keep_line_ends};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Context, child_operation, wait};
use dujiang_control_core::{Cluster, admission};
use dujiang_database::operation::{FleetJob, FleetOperation, MigrationPlan};
use dujiang_hosts::Lockouts;
use dujiang_release::migrations::{expand_count, remove_replaced};
use dujiang_release::operation::RolloutProgress;
use dujiang_release::release::ReleaseSpec;
use dujiang_types::AppId;
use dujiang_workflow::Progress;
use serde_json::json;

use super::plan::Records;
use crate::artifacts;

const LOCK_TIMEOUT_MS: u32 = 500;
const WAVE_SIZE: u16 = 8;

/// Applies the release's pending migrations to all units of the application, through a child `fleet` operation.
/// Contract migrations are applied only if `is_final` is set, or in an application's first rollout.
pub(super) async fn migrate(
    ctx: &mut Context,
    records: &Records,
    is_final: bool,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let id = &records.stage.application;
    if let Some(name) = progress.migration.clone() {
        return follow_migration(cluster, &name, progress, operation).await;
    }

    let mut migrations = artifacts::metadata(cluster, &records.release.spec)
        .await?
        .migrations()
        .map_err(rejected)?;
    if migrations.is_empty() {
        return Ok(Progress::Done);
    }

    let phases = unit_phases(cluster, id);
    if phases.is_empty() && !records.application()?.spec.database {
        return Err(rejected(format!(
            "the release has migrations, but {id} has no database; set `database: true`"
        )));
    }

    if phases.is_empty() || phases.contains(&Phase::Initializing) {
        return Ok(wait(operation, "creating the database", ctx.cluster.now()));
    }

    let mut applied = i64::MAX;
    let mut checksums = BTreeMap::new();
    for (unit, state) in dujiang_databases::schema_states(cluster, id.as_str()).await {
        match state {
            Ok(state) => {
                applied = applied.min(state.applied.keys().last().copied().unwrap_or(0));
                checksums.insert(unit.to_string(), state.applied);
            }
            Err(error) => return Ok(wait(operation, error.0.detail, cluster.now())),
        }
    }

    if !is_final && !progress.is_first {
        migrations.truncate(expand_count(&migrations, applied).map_err(rejected)?);
    }

    let stored = cluster
        .resources
        .get::<MigrationSetSpec>(id.as_str())
        .await?;
    if let Some(set) = &stored {
        keep_line_ends(&mut migrations, &set.spec.migrations);
        remove_replaced(&mut migrations, &set.spec.migrations, applied);
    }

    let Some(last) = migrations.last().map(|migration| migration.version) else {
        return Ok(Progress::Done);
    };

    // An older release adds nothing.
    let is_known = stored
        .as_ref()
        .is_some_and(|set| set.spec.migrations.starts_with(&migrations));
    if is_known && last <= applied {
        return Ok(Progress::Done);
    }

    if let Some(set) = &stored {
        dujiang_databases::check_migration_change(&set.spec.migrations, &migrations, &checksums)?;
    }

    let Some(set) = stored.filter(|set| set.spec.migrations == migrations) else {
        ctx.txn = admission::prepare(
            cluster,
            MigrationSetSpec::PLURAL,
            id.as_str(),
            &json!({"spec": MigrationSetSpec { migrations }}),
        )
        .await?;
        operation.status.log(
            "migrations",
            format!("{id} is to have the schema version {last}"),
            ctx.cluster.now(),
        );
        return Ok(Progress::Waiting);
    };

    let plan = MigrationPlan {
        application: id.clone(),
        revision: set.metadata.revision,
        lock_timeout_ms: LOCK_TIMEOUT_MS,
    };
    let spec = OperationSpec::new(&FleetOperation {
        selector: String::new(),
        job: FleetJob::Migrate(plan),
        wave_size: WAVE_SIZE,
    });

    let mut child = child_operation(
        operation,
        spec,
        &format!("migrate {id} to version {last}"),
        ctx.cluster.now(),
    );
    child.metadata.scope = records.environment();
    ctx.txn.save(&child)?;
    operation.status.log(
        if is_final { "contract" } else { "expand" },
        format!("{} migrates {id} to version {last}", child.name()),
        ctx.cluster.now(),
    );
    progress.migration = Some(child.metadata.name);

    Ok(Progress::Waiting)
}

/// Refuses a rollback if a unit has locked an earlier version out since the running release was created. A rollback has
/// no canary analysis that would notice the failing requests. An older lockout is harmless, because the previous
/// release has already run with that lockout. Returns a reason to wait while a primary does not answer.
pub(super) async fn check_lockouts(
    cluster: &Arc<Cluster>,
    records: &Records,
    is_forced: bool,
) -> ApiResult<Option<String>> {
    let Some(running) = records.running() else {
        return Ok(None);
    };

    let lockouts = Lockouts::read(cluster, &[records.application()?]).await?;
    for (unit, lockout) in &lockouts.found {
        let release = cluster.require::<ReleaseSpec>(running).await?;
        if Some(lockout.at) >= release.metadata.created_at {
            return Err(rejected(format!(
                "version {} cannot use the data of {unit} any more; if {} has a later version, promote that release instead",
                lockout.version,
                records.release.name()
            )));
        }
    }

    Ok(lockouts.reason_to_wait(is_forced))
}

/// The phase of each of an application's units, such as initializing or serving. Empty if the application has no
/// database yet.
fn unit_phases(cluster: &Cluster, application: &AppId) -> Vec<Phase> {
    let cache = cluster.unguarded_snapshot();
    cache
        .units
        .values()
        .filter(|unit| unit.spec.application == *application)
        .map(|unit| unit.status.phase.clone())
        .collect()
}

/// Waits for the child operation that migrates the units, and fails if that operation fails.
async fn follow_migration(
    cluster: &Cluster,
    name: &str,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let child = cluster.require::<OperationSpec>(name).await?.status;
    if child.state.is_unsuccessful() {
        let cause = child
            .events
            .iter()
            .find(|event| event.name == "error")
            .or(child.events.last());
        return Err(rejected(format!(
            "{name} failed: {}",
            cause.map_or("", |event| &event.reason)
        )));
    }

    progress.migration.take_if(|_| child.state.is_finished());
    Ok(if child.state.is_finished() {
        Progress::Done
    } else {
        wait(operation, "", cluster.now())
    })
}
