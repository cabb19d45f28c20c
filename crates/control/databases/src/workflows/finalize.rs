//! The `finalize-upgrade` workflow: ends the replication that an upgrade has left, and deletes the unit's shadow.

use dujiang_access::Action;
use dujiang_api::UnitId;
use dujiang_api::operation::Operation;
use dujiang_api::unit::Unit;
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::deletion;
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_apiserver::state::App;
use dujiang_database::command::TransferCommand;
use dujiang_database::operation::FinalizeUpgrade;
use dujiang_store::Check;
use dujiang_unit::controller::handover;
use dujiang_workflow::{Progress, Step};
use serde_json::json;

use super::steps::{EXCLUSIVE, change_approval, check_exclusive, retry_on_primary, stored};
use super::transfer_plan::{slot_owner, upgrade_peer};

#[derive(Debug, Clone, Copy)]
pub(super) enum FinalizeStep {
    Delete,
    Unpublish,
}

pub(super) struct FinalizeWorkflow;

impl Workflow for FinalizeWorkflow {
    type Params = FinalizeUpgrade;
    type Step = FinalizeStep;

    const STEPS: &'static [Step<FinalizeStep>] = &[
        Step::new(FinalizeStep::Delete, "delete").timeout_s(60),
        Step::new(FinalizeStep::Unpublish, "unpublish").point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &FinalizeUpgrade,
    ) -> ApiResult<Admission> {
        let (owner, retired) = units(&ctx.app, params, None).await?;
        let summary = format!(
            "keep {}, and delete {}, which ends the possibility to switch",
            owner.name(),
            retired.name()
        );
        Ok(Admission::new(summary).approval(change_approval(&ctx.app)))
    }

    async fn run(
        ctx: &mut Context,
        params: &FinalizeUpgrade,
        step: FinalizeStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        if let FinalizeStep::Unpublish = step {
            let owner: UnitId = stored(operation)?;
            return retry_on_primary(&ctx.app, operation, &owner, TransferCommand::Confirm).await;
        }

        let (mut owner, retired) = units(&ctx.app, params, Some(operation)).await?;
        handover::unlink(&mut owner.status);
        ctx.txn.save(&owner)?;
        ctx.txn.checks.push(Check {
            key: retired.key(),
            revision: retired.metadata.revision,
        });
        ctx.txn = std::mem::take(&mut ctx.txn).delete(retired.key());
        deletion::reserve_name(&ctx.app, &retired.to_document(), &mut ctx.txn)?;

        let reason = format!(
            "{} is deleted; its hosts keep its files, and its backups remain among those of {}",
            retired.name(),
            owner.name()
        );
        operation.status.log("finalized", reason, ctx.app.now());
        operation.status.result = Some(json!(owner.id()));
        Ok(Progress::Done)
    }
}

/// The unit with the slots, and the other one.
async fn units(
    app: &App,
    params: &FinalizeUpgrade,
    own: Option<&Operation>,
) -> ApiResult<(Unit, Unit)> {
    let owner = slot_owner(app, &params.database).await?;
    let retired = upgrade_peer(app, &owner).await?;
    for unit in [&owner, &retired] {
        check_exclusive(
            app,
            &UnitId::new(unit.id()).map_err(ApiError::internal)?,
            EXCLUSIVE,
            own,
        )?;
    }

    Ok((owner, retired))
}
