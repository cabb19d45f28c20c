//! The `restart` workflow: retires an application's revisions, so that the controller rolls the same template out again.

use dujiang_access::Action;
use dujiang_api::ConditionStatus;
use dujiang_api::application::instances::UPDATED;
use dujiang_api::application::process::START_TIMEOUT_S_MAX;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::Operation;
use dujiang_api::operation::command::RestartApplication;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::conditions;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_release::rollout::RolloutSpec;
use dujiang_workflow::{Progress, Step};

use crate::commands::require_active;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestartStep {
    Start,
    Finalize,
}

pub(crate) struct RestartWorkflow;

impl Workflow for RestartWorkflow {
    type Params = RestartApplication;
    type Step = RestartStep;
    type State = ();

    const STEPS: &'static [Step<RestartStep>] = &[
        Step::new(RestartStep::Start, "start").timeout_s(60),
        Step::new(RestartStep::Finalize, "finalize")
            .timeout_s(1_800 + 3 * START_TIMEOUT_S_MAX as u64),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsRestart);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &RestartApplication) -> Vec<Lock> {
        vec![Lock::exclusive("restart", params.application.as_str()).counting_awaiting()]
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &RestartApplication,
    ) -> ApiResult<Admission> {
        let application = require_active(&ctx.cluster, &params.application).await?;
        check_no_canary(&ctx.cluster, &application).await?;

        Ok(Admission::harmless(format!(
            "restart the instances of {}",
            application.name()
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RestartApplication,
        step: RestartStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut application = require_active(&ctx.cluster, &params.application).await?;
        check_no_canary(&ctx.cluster, &application).await?;

        match step {
            RestartStep::Start => {
                application.status.retired_revision = application.status.last_revision;
                application.status.conditions.clear();
                ctx.txn.save(&application)?;
                Ok(Progress::Done)
            }
            RestartStep::Finalize => await_rollout(ctx, &application, operation),
        }
    }

    /// Undoes a failed or cancelled restart by resetting `retired_revision`, so that the controller no longer replaces
    /// the previous revisions. The application returns to its old instances if any still run.
    async fn undo(
        ctx: &mut Context,
        params: &RestartApplication,
        _: RestartStep,
        (): &(),
    ) -> ApiResult<()> {
        let stored = ctx
            .cluster
            .resources
            .get::<ApplicationSpec>(params.application.as_str())
            .await?;
        if let Some(mut application) = stored.filter(|stored| stored.status.retired_revision > 0) {
            application.status.retired_revision = 0;
            application.status.conditions.clear();
            ctx.txn.save(&application)?;
        }

        Ok(())
    }
}

/// Refuses a restart while the application has a `Rollout`, because a data center can run at most two revisions at
/// once.
async fn check_no_canary(cluster: &Cluster, application: &Application) -> ApiResult<()> {
    match cluster
        .resources
        .get::<RolloutSpec>(application.id())
        .await?
    {
        Some(rollout) => Err(rejected(format!(
            "{} is replacing the instances; wait for it",
            rollout.spec.operation
        ))),
        None => Ok(()),
    }
}

fn await_rollout(
    ctx: &Context,
    application: &Application,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    match conditions::find(&application.status.conditions, UPDATED) {
        Some(condition) if condition.status == ConditionStatus::False => {
            Err(rejected(condition.reason.clone()))
        }
        // A data center that is down follows when it returns.
        Some(condition)
            if condition.status == ConditionStatus::True
                || condition.reason.starts_with("no host in") =>
        {
            operation
                .status
                .log("completed", &condition.reason, ctx.cluster.now());
            Ok(Progress::Done)
        }
        _ => Ok(Progress::Waiting),
    }
}
