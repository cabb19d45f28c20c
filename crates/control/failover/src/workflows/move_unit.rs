//! The `move` workflow: a planned switchover of a unit's primary to another data center.

use dujiang_access::Action;
use dujiang_api::UnitId;
use dujiang_api::drill::Drill;
use dujiang_api::operation::{Move, Operation, OperationState, Params as _};
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_apiserver::caller::Caller;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::{Admission, Context, Execution, Workflow};
use dujiang_cluster::unit_state::ObservedState;
use dujiang_unit::controller::{Decision, decide, move_rejection};
use dujiang_workflow::{Progress, Step};

use super::cutover::{APPROVAL_TTL, CUTOVER, CutoverStep, START, check_exclusive, rejected};

pub(super) struct MoveWorkflow;

impl Workflow for MoveWorkflow {
    type Params = Move;
    type Step = CutoverStep;

    const STEPS: &'static [Step<CutoverStep>] = &[START, CUTOVER];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    async fn admit(ctx: &mut Context, caller: &Caller, params: &Move) -> ApiResult<Admission> {
        let Move { unit: id, to } = params;
        let unit = ctx.app.require::<UnitSpec>(id.as_str()).await?;
        check_exclusive(ctx, id, Move::TYPE, &[])?;
        let observed = ObservedState::of(&ctx.app, &unit);
        let view = observed.view(&unit, None);
        if let Some(rejection) = move_rejection(&view, to) {
            return Err(rejected(rejection));
        }

        let drills = ctx.active(|other| other.spec.is::<Drill>());
        let preapproved =
            caller.has_certificate() && drills.iter().any(|other| is_move_drill(other, id));
        let needs_approval = ctx.app.cache().settings().approve_moves && !preapproved;

        let home = &unit.status.home;
        let warning = view
            .reports
            .get(home)
            .map(|seen| seen.report.unlogged_tables.join(", "))
            .filter(|tables| !tables.is_empty())
            .map(|tables| format!("; this empties the unlogged tables {tables} (keep one with ALTER TABLE ... SET LOGGED)"));
        let summary = format!(
            "move {id} from {home} to {to}{}",
            warning.unwrap_or_default()
        );
        Ok(Admission::harmless(summary).approval(needs_approval.then_some(APPROVAL_TTL)))
    }

    async fn run(
        ctx: &mut Context,
        params: &Move,
        step: CutoverStep,
        operation: &mut Operation,
    ) -> ApiResult<Progress> {
        if step == CutoverStep::Cutover {
            return Ok(Progress::Waiting);
        }

        // Decide on a copy of the controller's state and commit by revision check, so that a failover never waits for this.
        let mut unit = ctx.app.require::<UnitSpec>(params.unit.as_str()).await?;
        if unit.status.phase != Phase::Serving {
            return Ok(Progress::Waiting);
        }

        let mut state = ctx.app.unit(&params.unit).controller_state();
        let decision = decide(
            &ObservedState::of(&ctx.app, &unit).view(&unit, Some(operation)),
            &mut state,
        );

        // Any other transition takes precedence and is left to the controller.
        let Decision::Change(change) = decision else {
            return Ok(Progress::Waiting);
        };

        let Some(effect) = change
            .operations
            .iter()
            .find(|effect| effect.id.as_str() == operation.name())
        else {
            return Ok(Progress::Waiting);
        };

        effect.apply(&mut operation.status);
        if unit.status != change.status {
            unit.status = change.status;
            ctx.txn.save(&unit)?;
        }

        Ok(Progress::Done)
    }
}

/// True for a running drill that moves `unit`. Its approval covers all its moves.
fn is_move_drill(operation: &Operation, unit: &UnitId) -> bool {
    operation.status.state == OperationState::Running
        && operation
            .spec
            .parse()
            .is_some_and(|drill: Drill| drill.moves.is_some() && drill.object == unit.as_str())
}
