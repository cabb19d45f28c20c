//! Checks and steps that the import workflows share.

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::Operation;
use dujiang_api::unit::import::{DatabaseImport, DatabaseImportStage};
use dujiang_api::unit::{Closure, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::deletion::require_live;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::Admission;
use dujiang_database::command::Command;
use dujiang_database::import::ImportCommand;
use dujiang_types::version::Feature;
use dujiang_types::{OperationId, UnitId};
use dujiang_unit::controller::closure;
use dujiang_workflow::Progress;
use serde::de::DeserializeOwned;

use super::steps::{APPROVAL_TTL, check_unlinked, run_job};

/// Returns the unit if an import can fill it now. The unit must be open, not deleted, not replicating with another
/// database, and its application's only unit with slots.
pub(super) async fn import_target(cluster: &Cluster, id: &UnitId) -> ApiResult<Unit> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    require_live(&unit.metadata)?;
    check_unlinked(&unit)?;
    check_open(&unit)?;

    let reader = cluster.cache.reader();
    let application = ApplicationSpec::key(unit.spec.application.as_str());
    for other in reader.referring::<UnitSpec>(&application) {
        if other.spec.slots.is_empty() == (other.id() == unit.id()) {
            return Err(rejected(format!(
                "{} is not its application's only unit with slots; import into an application with one unit, and then split it",
                unit.name()
            )));
        }
    }

    Ok(unit)
}

/// Fails if the unit is closed to its application.
pub(super) fn check_open(unit: &Unit) -> ApiResult<()> {
    match &unit.status.closed {
        Some(closed) => Err(rejected(format!(
            "{} is closed: {}",
            unit.name(),
            closed.reason
        ))),
        None => Ok(()),
    }
}

/// Admits an import into the unit. `subject` describes the imported data in the operation's summary. Replacing the data
/// of an application that has hooks always needs approval, because no hook reconciles or checks imported data.
pub(super) async fn admit_import(
    cluster: &Cluster,
    id: &UnitId,
    subject: &str,
    replace: bool,
    as_owner: bool,
) -> ApiResult<Admission> {
    cluster.check_feature(Feature::ImportWithRowSecurity)?;
    let unit = import_target(cluster, id).await?;
    let subject = if as_owner {
        format!("{subject} without row security for the application's role")
    } else {
        subject.to_owned()
    };
    if !replace {
        return Ok(Admission::new(format!(
            "import {subject} into {}",
            unit.name()
        )));
    }

    let application = cluster
        .require::<ApplicationSpec>(unit.spec.application.as_str())
        .await?;
    let summary = format!("drop all data of {}, and import {subject}", unit.name());
    Ok(Admission::new(summary).approval(application.spec.hooks.is_some().then_some(APPROVAL_TTL)))
}

/// Returns the unit's online import that awaits finalization, or an error if the unit has none.
pub(super) fn require_import(unit: &Unit) -> ApiResult<&DatabaseImport> {
    unit.status.import().ok_or_else(|| {
        rejected(format!(
            "{} has no online import that awaits its finalization",
            unit.name()
        ))
    })
}

/// Sets or clears the online import in the unit's record. Also raises the ownership generation, so that the database's
/// fence records the change.
pub(super) fn set_import(unit: &mut Unit, import: Option<DatabaseImport>) {
    let ownership = unit.status.ownership.get_or_insert_default();
    ownership.import = import.map(Box::new);
    ownership.generation += 1;
}

pub(super) fn set_stage(unit: &mut Unit, stage: DatabaseImportStage) {
    if let Some(import) = unit
        .status
        .import()
        .filter(|import| import.stage != stage)
        .cloned()
    {
        set_import(unit, Some(DatabaseImport { stage, ..import }));
    }
}

/// Marks the unit as closed, so that the application's requests are rejected, and records `operation` as the cause. The
/// caller saves the unit, and that operation later reopens it.
pub(super) fn close(cluster: &Cluster, unit: &mut Unit, operation: &Operation) {
    let closed = Closure {
        reason: format!("{} is in progress", operation.name()),
        operation: OperationId::new(operation.id()).ok(),
        since: cluster.now(),
    };
    closure::close(&mut unit.status, closed);
}

/// Builds the command that makes the unit's primary run one `step` of an online import. The command carries the unit's
/// current revision and epoch, so that the agent can tell which state of the unit is meant.
pub(super) fn import_command(unit: &Unit, step: ImportCommand) -> Command {
    Command::Import {
        revision: unit.metadata.revision,
        epoch: unit.status.epoch,
        step,
    }
}

/// Starts or polls an import step on the unit's primary, and returns the step's result. `None` means that the workflow
/// must wait.
pub(super) async fn import_job<T: DeserializeOwned>(
    cluster: &Cluster,
    operation: &mut Operation,
    unit: &Unit,
    step: ImportCommand,
) -> ApiResult<Option<T>> {
    let command = import_command(unit, step);
    Box::pin(run_job(
        cluster,
        operation,
        (unit, &unit.status.home),
        command,
    ))
    .await
}

/// Starts or polls an import step that has no result on the unit's primary, as [`import_job`] does. Returns `Done` once
/// the step has succeeded, and `Waiting` until then.
pub(super) async fn import_step(
    cluster: &Cluster,
    operation: &mut Operation,
    unit: &Unit,
    step: ImportCommand,
) -> ApiResult<Progress> {
    let outcome = import_job::<()>(cluster, operation, unit, step).await?;
    Ok(outcome.map_or(Progress::Waiting, |()| Progress::Done))
}

/// Adds the `warnings` that a host's task has returned to the operation's log, and returns `Done`. If `warnings` is
/// `None`, the task has not finished, and the result is `Waiting`.
pub(super) fn log_warnings(
    cluster: &Cluster,
    operation: &mut Operation,
    warnings: Option<Vec<String>>,
) -> Progress {
    let Some(warnings) = warnings else {
        return Progress::Waiting;
    };

    for warning in warnings {
        operation.status.log("warning", warning, cluster.now());
    }
    Progress::Done
}
