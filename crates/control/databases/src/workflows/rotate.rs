//! The `rotate-credentials` workflow: replaces the passwords of the roles that can write to a unit.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_database::command::TransferCommand;
use dujiang_database::operation::RotateCredentials;
use dujiang_types::UnitId;
use dujiang_workflow::{Progress, Step};

use super::steps::retry_on_primary;

#[derive(Debug, Clone, Copy)]
pub(super) enum RotateStep {
    Rotate,
    Confirm,
}

pub(super) struct RotateWorkflow;

impl Workflow for RotateWorkflow {
    type Params = RotateCredentials;
    type Step = RotateStep;
    type State = ();

    const STEPS: &'static [Step<RotateStep>] = &[
        Step::new(RotateStep::Rotate, "rotate").timeout_s(60),
        Step::new(RotateStep::Confirm, "confirm")
            .timeout_s(3600)
            .point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        RotateCredentials { database }: &RotateCredentials,
    ) -> ApiResult<Admission> {
        ctx.cluster.require::<UnitSpec>(database.as_str()).await?;
        Ok(Admission::harmless(format!(
            "rotate the passwords of {database}"
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        RotateCredentials { database }: &RotateCredentials,
        step: RotateStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        match step {
            RotateStep::Rotate => rotate(ctx, database).await,
            RotateStep::Confirm => confirm(ctx, database, operation).await,
        }
    }
}

async fn rotate(ctx: &mut Context, database: &UnitId) -> ApiResult<Progress> {
    let mut unit = ctx.lock_unit(database).await?;
    unit.status.password_generation += 1;
    ctx.txn.save(&unit)?;
    Ok(Progress::Done)
}

async fn confirm(
    ctx: &Context,
    database: &UnitId,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let progress =
        retry_on_primary(&ctx.cluster, operation, database, TransferCommand::Confirm).await?;
    if progress == Progress::Done {
        operation.status.log(
            "rotated",
            "the database rejects the earlier passwords",
            ctx.cluster.now(),
        );
    }

    Ok(progress)
}
