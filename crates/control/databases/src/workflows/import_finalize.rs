//! The `finalize-import` workflow: ends the replication with an import's source, and forgets that source.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::import::DatabaseImportStage;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_database::command::TransferCommand;
use dujiang_database::import::{FinalizeImport, ImportCommand};
use dujiang_types::UnitId;
use dujiang_unit::controller::closure;
use dujiang_workflow::{Progress, Step};

use super::import_steps::{import_job, import_step, require_import, set_import, set_stage};
use super::locks;
use super::steps::retry_on_primary;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalizeImportStep {
    Recover,
    Release,
    Discard,
    Forget,
    Unpublish,
}

pub(super) struct FinalizeImportWorkflow;

impl Workflow for FinalizeImportWorkflow {
    type Params = FinalizeImport;
    type Step = FinalizeImportStep;
    type State = ();

    const STEPS: &'static [Step<FinalizeImportStep>] = &[
        Step::new(FinalizeImportStep::Recover, "recover").timeout_s(300),
        Step::new(FinalizeImportStep::Release, "release").timeout_s(300),
        Step::new(FinalizeImportStep::Discard, "discard").timeout_s(300),
        Step::new(FinalizeImportStep::Forget, "forget").timeout_s(60),
        Step::new(FinalizeImportStep::Unpublish, "unpublish").point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &FinalizeImport) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &FinalizeImport) -> ApiResult<Admission> {
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;
        let import = require_import(&unit)?;

        let name = unit.name();
        let source = &import.source.database;
        Ok(Admission::new(match import.stage {
            DatabaseImportStage::Switched => {
                format!("keep {name}, and end the possibility to return to {source}")
            }
            DatabaseImportStage::Copying => format!(
                "keep {name} if its interrupted import had taken over, and otherwise {source}"
            ),
            _ => format!("keep {source}, and drop its copy in {name}"),
        }))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &FinalizeImport,
        step: FinalizeImportStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster;
        let id = &params.database;
        match step {
            FinalizeImportStep::Recover => recover(ctx, id, operation).await,
            FinalizeImportStep::Release => release(cluster, params, operation).await,
            FinalizeImportStep::Discard => discard(cluster, id, operation).await,
            FinalizeImportStep::Forget => forget(ctx, params, operation).await,
            FinalizeImportStep::Unpublish => {
                retry_on_primary(cluster, operation, id, TransferCommand::Confirm).await
            }
        }
    }
}

/// Learns how far the import got. A restore of the control store ends operations without an undo, so only the database
/// knows.
async fn recover(ctx: &mut Context, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    let mut unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    if require_import(&unit)?.stage != DatabaseImportStage::Copying {
        return Ok(Progress::Done);
    }

    let Some(stage) =
        import_job::<DatabaseImportStage>(cluster, operation, &unit, ImportCommand::Discard)
            .await?
    else {
        return Ok(Progress::Waiting);
    };

    set_stage(&mut unit, stage);
    closure::reopen(&mut unit.status);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

async fn release(
    cluster: &Cluster,
    params: &FinalizeImport,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = cluster
        .require::<UnitSpec>(params.database.as_str())
        .await?;
    require_import(&unit)?;
    if params.without_source {
        return Ok(Progress::Done);
    }

    import_step(cluster, operation, &unit, ImportCommand::Release).await
}

async fn discard(cluster: &Cluster, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    if require_import(&unit)?.stage == DatabaseImportStage::Switched {
        return Ok(Progress::Done);
    }

    import_step(cluster, operation, &unit, ImportCommand::Discard).await
}

async fn forget(
    ctx: &mut Context,
    params: &FinalizeImport,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    let mut unit = cluster
        .require::<UnitSpec>(params.database.as_str())
        .await?;
    let import = require_import(&unit)?;

    let source = &import.source.database;
    let reason = if params.without_source {
        format!(
            "{source} was not cleaned up, and may have the replication slot {}",
            import.id
        )
    } else if import.stage == DatabaseImportStage::Switched {
        format!(
            "{source} no longer follows {}, and stays sealed",
            unit.name()
        )
    } else {
        format!("{source} serves, and {} has none of its data", unit.name())
    };
    operation.status.log("finalized", reason, cluster.now());

    set_import(&mut unit, None);
    closure::reopen(&mut unit.status);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}
