//! The `failover` workflow. The unit controller creates and finishes its operations, so the engine never delays a failover.

use dujiang_access::Action;
use dujiang_api::operation::{Failover, Operation};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_workflow::{Progress, Step};

use super::cutover::{CUTOVER, CutoverStep, rejected};

pub(super) struct FailoverWorkflow;

impl Workflow for FailoverWorkflow {
    type Params = Failover;
    type Step = CutoverStep;

    const STEPS: &'static [Step<CutoverStep>] = &[CUTOVER];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = None;

    async fn admit(_: &mut Context, _: &Caller, _: &Failover) -> ApiResult<Admission> {
        Err(rejected("only the unit controller starts a failover"))
    }

    async fn run(
        _: &mut Context,
        _: &Failover,
        _: CutoverStep,
        _: &mut Operation,
    ) -> ApiResult<Progress> {
        Ok(Progress::Waiting)
    }
}
