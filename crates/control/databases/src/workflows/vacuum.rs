//! The workflows `vacuum-database` and `rebuild-indexes`, which remove bloat while the application reads and writes.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_database::command::Command;
use dujiang_database::operation::{RebuildIndexes, VacuumDatabase};
use dujiang_types::UnitId;
use dujiang_workflow::{Progress, Step};

use super::locks;
use super::steps::{COPY_TIMEOUT_S, change_approval, check_unlinked, run_on_serving_primary};

/// A vacuum takes no lock and needs no approval, because autovacuum does the same work at any time.
pub(super) struct VacuumWorkflow;

impl Workflow for VacuumWorkflow {
    type Params = VacuumDatabase;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "vacuum").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &VacuumDatabase) -> ApiResult<Admission> {
        ctx.cluster
            .require::<UnitSpec>(params.database.as_str())
            .await?;

        Ok(Admission::harmless(format!("vacuum {}", params.database)))
    }

    async fn run(
        ctx: &mut Context,
        params: &VacuumDatabase,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let command = Command::Vacuum {
            table: params.table.clone(),
            freeze: params.freeze,
        };
        run_and_log(&ctx.cluster, operation, &params.database, command).await
    }
}

pub(super) struct RebuildIndexesWorkflow;

impl Workflow for RebuildIndexesWorkflow {
    type Params = RebuildIndexes;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "reindex").timeout_s(COPY_TIMEOUT_S)];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(_: &ResourceCache, params: &RebuildIndexes) -> Vec<Lock> {
        vec![locks::change(params.database.as_str())]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &RebuildIndexes) -> ApiResult<Admission> {
        check_unlinked(
            &ctx.cluster
                .require::<UnitSpec>(params.database.as_str())
                .await?,
        )?;

        let summary = format!("rebuild the indexes of {}", params.database);
        Ok(Admission::new(summary).approval(change_approval(&ctx.cluster)))
    }

    async fn run(
        ctx: &mut Context,
        params: &RebuildIndexes,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        // The copy of an index would make the schemas of two linked units differ. A fleet's operations skip `admit`.
        check_unlinked(
            &ctx.cluster
                .require::<UnitSpec>(params.database.as_str())
                .await?,
        )?;

        let command = Command::RebuildIndexes {
            table: params.table.clone(),
        };
        run_and_log(&ctx.cluster, operation, &params.database, command).await
    }
}

async fn run_and_log(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &UnitId,
    command: Command,
) -> ApiResult<Progress> {
    let Some(summary) = run_on_serving_primary::<String>(cluster, operation, id, command).await?
    else {
        return Ok(Progress::Waiting);
    };

    operation.status.log("completed", summary, cluster.now());
    Ok(Progress::Done)
}
