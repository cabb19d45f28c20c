//! The `lift-hold` workflow: resumes automatic promotion to a stage that was rolled back.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_release::operation::LiftHold;
use dujiang_release::pipeline::PipelineSpec;
use dujiang_workflow::{Progress, Step};

pub(super) struct LiftHoldWorkflow;

impl Workflow for LiftHoldWorkflow {
    type Params = LiftHold;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "lift")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::ReleasesPromote);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        LiftHold { pipeline, stage }: &LiftHold,
    ) -> ApiResult<Admission> {
        let holder = ctx
            .cluster
            .require::<PipelineSpec>(pipeline)
            .await?
            .status
            .stages
            .remove(stage)
            .and_then(|state| state.held_by);
        let holder = holder.ok_or_else(|| {
            rejected(format!(
                "{stage} of {pipeline} has neither a paused rollout nor a hold"
            ))
        })?;

        Ok(Admission::harmless(format!(
            "resume automatic promotion to {stage}, which {holder} rolled back"
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &LiftHold,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut pipeline = ctx
            .cluster
            .require::<PipelineSpec>(&params.pipeline)
            .await?;
        pipeline
            .status
            .stages
            .entry(params.stage.clone())
            .or_default()
            .held_by = None;
        ctx.txn.save(&pipeline)?;

        Ok(Progress::Done)
    }
}
