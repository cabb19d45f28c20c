//! The `allow-failover` workflow: resets a unit's flap counter, which re-enables automatic failover.

use dujiang_access::Action;
use dujiang_api::operation::{AllowFailover, Operation};
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_workflow::{Progress, Step};

pub(super) struct AllowFailoverWorkflow;

impl Workflow for AllowFailoverWorkflow {
    type Params = AllowFailover;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "reset")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::UnitsAllowFailover);
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &AllowFailover) -> ApiResult<Admission> {
        ctx.cluster
            .require::<UnitSpec>(params.unit.as_str())
            .await?;
        Ok(Admission::harmless(format!(
            "reset the flap counter of {}",
            params.unit
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &AllowFailover,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut unit = ctx.lock_unit(&params.unit).await?;
        if unit.status.last_failover.take().is_some() {
            ctx.txn.save(&unit)?;
        }
        Ok(Progress::Done)
    }
}
