//! The `roll-back-import` workflow: closes an imported unit, proves that its source has every row, and unseals the source.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::import::DatabaseImportStage;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_database::import::{ImportCommand, RollBackImport};
use dujiang_hosts::tasks;
use dujiang_types::UnitId;
use dujiang_unit::controller::closure;
use dujiang_workflow::{Progress, Step};

use super::import_steps::{check_open, close, import_job, import_step, require_import, set_stage};
use super::locks;
use super::steps::COPY_TIMEOUT_S;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RollbackStep {
    Preflight,
    Close,
    HandBack,
    Switch,
    Release,
}

pub(super) struct RollBackImportWorkflow;

impl Workflow for RollBackImportWorkflow {
    type Params = RollBackImport;
    type Step = RollbackStep;
    type State = ();

    const STEPS: &'static [Step<RollbackStep>] = &[
        Step::new(RollbackStep::Preflight, "preflight").timeout_s(3600),
        Step::new(RollbackStep::Close, "close").timeout_s(60),
        Step::new(RollbackStep::HandBack, "hand-back").timeout_s(COPY_TIMEOUT_S),
        Step::new(RollbackStep::Switch, "switch").timeout_s(60),
        // After the timeout, the primary keeps trying by itself.
        Step::new(RollbackStep::Release, "release")
            .timeout_s(600)
            .point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &RollBackImport) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &RollBackImport) -> ApiResult<Admission> {
        let unit = switched_unit(&ctx.cluster, &params.database).await?;
        let source = &require_import(&unit)?.source.database;
        Ok(Admission::new(format!(
            "close {}, and return its data to {source}",
            unit.name()
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RollBackImport,
        step: RollbackStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster;
        let id = &params.database;
        match step {
            RollbackStep::Preflight => preflight(cluster, id, operation).await,
            RollbackStep::Close => close_unit(ctx, id, operation).await,
            RollbackStep::HandBack => hand_back(cluster, id, operation).await,
            RollbackStep::Switch => switch(ctx, id).await,
            RollbackStep::Release => release(cluster, id, operation).await,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &RollBackImport,
        step: RollbackStep,
        (): &(),
    ) -> ApiResult<()> {
        // Only an operation that has reached this step has closed the unit.
        if step == RollbackStep::HandBack {
            let mut unit = ctx
                .cluster
                .require::<UnitSpec>(params.database.as_str())
                .await?;
            closure::reopen(&mut unit.status);
            ctx.txn.save(&unit)?;
        }
        Ok(())
    }
}

/// Returns the unit if its online import can be rolled back: the unit has taken over from the source, the import is not
/// finalized, and the unit is open. Fails otherwise.
async fn switched_unit(cluster: &Cluster, id: &UnitId) -> ApiResult<Unit> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;

    let stage = require_import(&unit)?.stage;
    if stage != DatabaseImportStage::Switched {
        let name = unit.name();
        return Err(rejected(format!(
            "the import of {name} is {stage}; end it with `dujiang db import finalize {name}`"
        )));
    }

    check_open(&unit)?;
    Ok(unit)
}

async fn preflight(
    cluster: &Cluster,
    id: &UnitId,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = switched_unit(cluster, id).await?;
    import_step(cluster, operation, &unit, ImportCommand::PrepareRollback).await
}

async fn close_unit(
    ctx: &mut Context,
    id: &UnitId,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let mut unit = switched_unit(&ctx.cluster, id).await?;
    close(&ctx.cluster, &mut unit, operation);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

async fn hand_back(
    cluster: &Cluster,
    id: &UnitId,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    require_import(&unit)?;

    let Some(rows) = import_job::<u64>(cluster, operation, &unit, ImportCommand::HandBack).await?
    else {
        return Ok(Progress::Waiting);
    };
    operation
        .status
        .log("compared", format!("{rows} rows are equal"), cluster.now());
    Ok(Progress::Done)
}

async fn switch(ctx: &mut Context, id: &UnitId) -> ApiResult<Progress> {
    let mut unit = ctx.cluster.require::<UnitSpec>(id.as_str()).await?;
    require_import(&unit)?;

    let reason = format!(
        "its import was rolled back; `dujiang db import finalize {}` reopens it with its earlier data",
        unit.name()
    );
    if let Some(closed) = &mut unit.status.closed {
        closed.reason = reason;
        closed.operation = None;
    }
    set_stage(&mut unit, DatabaseImportStage::RolledBack);
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

async fn release(cluster: &Cluster, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    let source = require_import(&unit)?.source.database.to_string();

    match import_step(cluster, operation, &unit, ImportCommand::Release).await {
        Ok(Progress::Done) => {
            let reason = format!(
                "{source} accepts writes again, and {} stays closed",
                unit.name()
            );
            operation.status.log("completed", reason, cluster.now());
            Ok(Progress::Done)
        }
        Err(error) if error.0.status < 500 => {
            tasks::repeat(cluster, operation).await?;
            Ok(wait(operation, error.0.detail, cluster.now()))
        }
        other => other,
    }
}
