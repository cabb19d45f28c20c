//! The `import-database` workflow: moves an external PostgreSQL database into a unit while the source keeps serving.
//!
//! 1. `preflight`, `close`: check the source, and close the unit to its application.
//! 2. `copy`, `compare`: copy the source by logical replication, and compare the two databases.
//! 3. `prepare-reverse`: prepare replication back to the source, for a rollback.
//! 4. `take-over`: seal the source against writes, and apply its last commits to the unit.
//! 5. `switch`, `open`: record the switch, and open the unit.
//!
//! Until the switch, the source has every commit. Any failure before then brings back the unit's earlier data and lets
//! the source accept writes again.
//!
//! For example, an import of 2 million orders into unit-1 starts at 22:00, while clients still write to the source. At
//! 22:20 the rows are equal, and the source is sealed. Writes pause until unit-1 has the last order and opens. The
//! source then follows unit-1 until `dujiang db import finalize`.

use std::net::IpAddr;

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_api::unit::import::{DatabaseImport, DatabaseImportStage};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::import::{ImportCommand, ImportDatabase};
use dujiang_types::Code;
use dujiang_unit::controller::closure;
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::import_steps::{
    admit_import, close, import_command, import_job, import_step, import_target, log_warnings,
    require_import, set_import, set_stage,
};
use super::locks;
use super::steps::{COPY_TIMEOUT_S, retry_on_primary, run_job};
use crate::agents;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ImportStep {
    Preflight,
    Close,
    Copy,
    Compare,
    PrepareReverse,
    TakeOver,
    Switch,
    Open,
}

/// The result of an `import-database` operation: the number of rows compared, and how long writes were paused.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ImportResult {
    rows_compared: u64,
    /// The period of the cutover in which neither the source database nor the unit accepted writes.
    #[serde(flatten)]
    hold: RequestHold,
}

pub(super) struct ImportWorkflow;

impl Workflow for ImportWorkflow {
    type Params = ImportDatabase;
    type Step = ImportStep;
    type State = ImportResult;

    const STEPS: &'static [Step<ImportStep>] = &[
        Step::new(ImportStep::Preflight, "preflight").timeout_s(120),
        Step::new(ImportStep::Close, "close").timeout_s(60),
        Step::new(ImportStep::Copy, "copy").timeout_s(COPY_TIMEOUT_S),
        Step::new(ImportStep::Compare, "compare").timeout_s(COPY_TIMEOUT_S),
        Step::new(ImportStep::PrepareReverse, "prepare-reverse").timeout_s(3600),
        Step::new(ImportStep::TakeOver, "take-over")
            .timeout_s(30)
            .while_paused(),
        Step::new(ImportStep::Switch, "switch")
            .timeout_s(30)
            .while_paused(),
        Step::new(ImportStep::Open, "open").point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &ImportDatabase) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &ImportDatabase,
    ) -> ApiResult<Admission> {
        let cluster = &ctx.cluster;
        let database = &params.server.database;
        let unit = cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;

        // An approved request passed this check when it was made.
        if !ctx.is_approval && !caller.has_certificate() {
            check_address(cluster, &unit, database.address.ip())?;
        }

        crate::import_source::check(cluster, &params.database, &params.server)?;
        admit_import(
            cluster,
            &params.database,
            &database.to_string(),
            params.replace,
            params.as_owner,
        )
        .await
    }

    async fn dry_run(cluster: &Cluster, params: &ImportDatabase) -> ApiResult<Vec<String>> {
        let unit = cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        agents::call(cluster, &unit, &unit.status.home, preflight_command(params)).await
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &ImportDatabase,
        step: ImportStep,
        operation: &mut Operation,
        result: &mut ImportResult,
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster;
        match step {
            ImportStep::Preflight => preflight(cluster, params, operation).await,
            ImportStep::Close => close_unit(ctx, params, operation).await,
            ImportStep::Copy => copy(cluster, params, operation).await,
            ImportStep::Compare => compare(cluster, params, operation, result).await,
            ImportStep::PrepareReverse => prepare_reverse(cluster, params, operation).await,
            ImportStep::TakeOver => take_over(cluster, params, operation, result).await,
            ImportStep::Switch => switch(ctx, params, operation).await,
            ImportStep::Open => open(cluster, params, operation, result).await,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &ImportDatabase,
        step: ImportStep,
        _: &Self::State,
    ) -> ApiResult<()> {
        let cluster = &ctx.cluster;
        let id = import_id(&ctx.operation_uid);
        let unit = cluster
            .resources
            .get::<UnitSpec>(params.database.as_str())
            .await?;
        let Some(mut unit) =
            unit.filter(|unit| unit.status.import().is_some_and(|import| import.id == id))
        else {
            return Ok(());
        };

        match step {
            ImportStep::Preflight => return Ok(()),
            ImportStep::Close => {
                let run = |step| {
                    agents::call::<()>(
                        cluster,
                        &unit,
                        &unit.status.home,
                        import_command(&unit, step),
                    )
                };
                run(ImportCommand::Discard).await?;

                // If the source was not released, the import stays in the record. Status shows the import, and the
                // primary keeps trying.
                let is_released = run(ImportCommand::Release).await.is_ok();
                if is_released {
                    set_import(&mut unit, None);
                }
                closure::reopen(&mut unit.status);
            }
            // This ends the running step, and makes the primary unseal the source at once.
            ImportStep::Copy
            | ImportStep::Compare
            | ImportStep::PrepareReverse
            | ImportStep::TakeOver
            | ImportStep::Switch
            | ImportStep::Open => set_stage(&mut unit, DatabaseImportStage::Abandoned),
        }

        Ok(ctx.txn.save(&unit)?)
    }
}

/// Derives the id of an import from its operation's UID. The id is also a valid name for a PostgreSQL replication slot.
fn import_id(operation_uid: &str) -> String {
    format!("dujiang_{}", operation_uid.replace('-', ""))
}

fn preflight_command(params: &ImportDatabase) -> Command {
    Command::CheckImport {
        source: Box::new(params.server.clone()),
        replace: params.replace,
        as_owner: params.as_owner,
    }
}

/// Fails unless the platform's settings list `address` among the tenant's import sources, and the address is not a
/// platform host. The check is needed because an import makes a database host connect to the address, outside the flow
/// rules.
fn check_address(cluster: &Cluster, unit: &Unit, address: IpAddr) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    let address = address.to_canonical();
    let tenant = unit.scope().tenant().unwrap_or_default();

    let is_listed = cache
        .settings()
        .import_sources
        .get(tenant)
        .is_some_and(|ranges| ranges.iter().any(|range| range.contains(address)));
    let is_host = address.is_unspecified()
        || cache
            .hosts
            .values()
            .any(|host| host.spec.address == address);
    if is_listed && !is_host {
        return Ok(());
    }

    let detail = format!(
        "{tenant} may not import from {address}; ask an operator to list the server in `import_sources` of the platform's settings, or import a dump"
    );
    Err(ApiError::new(Code::Forbidden, detail))
}

async fn preflight(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = import_target(cluster, &params.database).await?;
    let warnings = run_job(
        cluster,
        operation,
        (&unit, &unit.status.home),
        preflight_command(params),
    )
    .await?;
    Ok(log_warnings(cluster, operation, warnings))
}

async fn close_unit(
    ctx: &mut Context,
    params: &ImportDatabase,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    let mut unit = import_target(cluster, &params.database).await?;
    let import = DatabaseImport {
        id: import_id(&operation.metadata.uid),
        source: params.server.clone(),
        epoch: unit.status.epoch,
        stage: DatabaseImportStage::Copying,
    };

    let reason = format!(
        "{} is closed, and copies {} through the replication slot {}",
        unit.name(),
        import.source.database,
        import.id
    );
    operation.status.log("copying", reason, cluster.now());
    set_import(&mut unit, Some(import));
    close(cluster, &mut unit, operation);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

/// Reads the unit for a step from `copy` to `switch`. Fails if the unit's primary has changed, because that ends the
/// logical replication from the source.
async fn replicating_unit(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &Operation,
) -> ApiResult<Unit> {
    // Only the steps during which the source is sealed run during a pause.
    RequestHold::check(&operation.status).map_err(ApiError)?;

    let unit = cluster
        .require::<UnitSpec>(params.database.as_str())
        .await?;
    if require_import(&unit)?.epoch != unit.status.epoch || unit.status.phase != Phase::Serving {
        return Err(rejected(format!(
            "the primary of {} has changed, which ends logical replication; run the import again",
            unit.name()
        )));
    }

    Ok(unit)
}

async fn copy(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = replicating_unit(cluster, params, operation).await?;
    let command = ImportCommand::Copy {
        replace: params.replace,
    };
    let warnings = import_job(cluster, operation, &unit, command).await?;
    Ok(log_warnings(cluster, operation, warnings))
}

async fn compare(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
    result: &mut ImportResult,
) -> ApiResult<Progress> {
    let unit = replicating_unit(cluster, params, operation).await?;
    let Some(rows) = import_job::<u64>(cluster, operation, &unit, ImportCommand::Compare).await?
    else {
        return Ok(Progress::Waiting);
    };

    result.rows_compared = rows;
    let reason = format!("the schemas and {rows} rows are equal; statistics are gathered");
    operation.status.log("compared", reason, cluster.now());
    Ok(Progress::Done)
}

async fn prepare_reverse(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = replicating_unit(cluster, params, operation).await?;
    import_step(cluster, operation, &unit, ImportCommand::PrepareReverse).await
}

async fn take_over(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
    result: &mut ImportResult,
) -> ApiResult<Progress> {
    let unit = replicating_unit(cluster, params, operation).await?;
    result.hold = RequestHold::begin(&operation.status);
    let as_owner = params.as_owner;
    import_step(
        cluster,
        operation,
        &unit,
        ImportCommand::TakeOver { as_owner },
    )
    .await
}

async fn switch(
    ctx: &mut Context,
    params: &ImportDatabase,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    let mut unit = replicating_unit(cluster, params, operation).await?;
    let reason = format!(
        "{} has the last commit of {}, which is sealed",
        unit.name(),
        params.server.database
    );
    operation.status.log("switched", reason, cluster.now());

    set_stage(&mut unit, DatabaseImportStage::Switched);
    closure::reopen(&mut unit.status);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

async fn open(
    cluster: &Cluster,
    params: &ImportDatabase,
    operation: &mut Operation,
    result: &mut ImportResult,
) -> ApiResult<Progress> {
    let progress = retry_on_primary(
        cluster,
        operation,
        &params.database,
        TransferCommand::Confirm,
    )
    .await?;
    if progress == Progress::Done {
        let reason = format!(
            "writes paused for {} ms; the source follows until `dujiang db import finalize`",
            result.hold.release(cluster.now())
        );
        operation.status.log("completed", reason, cluster.now());
    }

    Ok(progress)
}
