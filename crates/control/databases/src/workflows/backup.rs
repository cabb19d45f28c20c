//! The `backup` workflow: backs up a unit's primary outside its schedule.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow, recorded, wait};
use dujiang_database::command::Command;
use dujiang_database::operation::BackupDatabase;
use dujiang_database::series::BackupSet;
use dujiang_workflow::{Progress, Step};

use super::steps::{COPY_TIMEOUT_S, await_lineage, require_repository};
use crate::agents::{self, Poll};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupStep {
    BackUp,
    RecordLineage,
}

pub(super) struct BackupWorkflow;

impl Workflow for BackupWorkflow {
    type Params = BackupDatabase;
    type Step = BackupStep;
    type State = Option<BackupSet>;

    const STEPS: &'static [Step<BackupStep>] = &[
        Step::new(BackupStep::BackUp, "backup").timeout_s(COPY_TIMEOUT_S),
        Step::new(BackupStep::RecordLineage, "record-lineage").timeout_s(120),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupDatabase) -> ApiResult<Admission> {
        require_repository(&ctx.cluster, &params.database).await?;
        Ok(Admission::harmless(format!("back up {}", params.database)))
    }

    /// Takes the backup on the primary, and then waits until the lineage is recorded. After a move or failover, the
    /// backup starts over on the new primary.
    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &BackupDatabase,
        step: BackupStep,
        operation: &mut Operation,
        state: &mut Option<BackupSet>,
    ) -> ApiResult<Progress> {
        let unit = require_repository(&ctx.cluster, &params.database).await?;
        match step {
            BackupStep::BackUp => back_up(ctx, params, &unit, operation, state).await,
            BackupStep::RecordLineage => record_lineage(ctx, &unit, operation, state).await,
        }
    }
}

async fn back_up(
    ctx: &Context,
    params: &BackupDatabase,
    unit: &Unit,
    operation: &mut Operation,
    state: &mut Option<BackupSet>,
) -> ApiResult<Progress> {
    if unit.status.phase != Phase::Serving {
        return Ok(wait(
            operation,
            format!("{} is not serving", params.database),
            ctx.cluster.now(),
        ));
    }

    let command = Command::Backup { full: params.full };
    let label = format!("epoch {}", unit.status.epoch);
    let backup: BackupSet = match agents::poll(
        &ctx.cluster,
        operation,
        &label,
        (unit, &unit.status.home),
        command,
    )
    .await
    {
        Ok(Poll::Done(backup)) => backup,
        Ok(Poll::Running) => return Ok(Progress::Waiting),
        Ok(Poll::Unreachable(cause)) => return Ok(wait(operation, cause, ctx.cluster.now())),
        Err(error) => {
            // If a cutover has begun meanwhile, the cutover explains the failure. The next attempt reads the new
            // record.
            let cache = ctx.cluster.unguarded_snapshot();
            let has_changed = cache
                .units
                .get(&params.database)
                .is_some_and(|cached| cached.metadata.revision > unit.metadata.revision);
            return if has_changed {
                Ok(Progress::Waiting)
            } else {
                Err(error)
            };
        }
    };

    if backup.has_checksum_errors {
        return Err(rejected(format!(
            "backup {} contains damaged pages",
            backup.label
        )));
    }

    *state = Some(backup);
    Ok(Progress::Done)
}

async fn record_lineage(
    ctx: &mut Context,
    unit: &Unit,
    operation: &mut Operation,
    state: &mut Option<BackupSet>,
) -> ApiResult<Progress> {
    let progress = await_lineage(ctx, operation, unit).await;
    if progress == Progress::Done {
        let BackupSet { label, .. } = recorded(state)?;
        let reason = format!("backup {label} and its WAL are in the repository");
        operation.status.log("completed", reason, ctx.cluster.now());
    }
    Ok(progress)
}
