//! The `failover` workflow. The unit controller creates and finishes its operations, so the engine never delays a failover.

use dujiang_access::Action;
use dujiang_api::operation::{Failover, Operation};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_workflow::{Progress, Step};

use super::cutover::{CUTOVER, CutoverStep, UNIT_LOCK};

pub(super) struct FailoverWorkflow;

impl Workflow for FailoverWorkflow {
    type Params = Failover;
    type Step = CutoverStep;
    type State = ();

    const STEPS: &'static [Step<CutoverStep>] = &[CUTOVER];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = None;

    fn locks(_: &ResourceCache, params: &Failover) -> Vec<Lock> {
        vec![Lock::hold(UNIT_LOCK, params.unit.as_str())]
    }

    async fn admit(_: &mut Context, _: &Caller, _: &Failover) -> ApiResult<Admission> {
        Err(rejected("only the unit controller starts a failover"))
    }

    async fn run(
        _: &mut Context,
        _: &Failover,
        _: CutoverStep,
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        Ok(Progress::Waiting)
    }
}
