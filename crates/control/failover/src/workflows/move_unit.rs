//! The `move` workflow: a planned switchover of a unit's primary to another data center, without failed requests.
//!
//! Clients wait while the unit has no primary, so all slow work is done before the primary stops:
//!
//! 1. Prepare: while the unit still serves, the replicas write checkpoints and warm up sessions, for at most 30 s.
//! 2. Hold: gateways queue new requests, and finish the requests in flight.
//! 3. Seal: the primary shuts down cleanly and reports its final WAL position.
//! 4. Promote: the target replays the WAL up to that position, and becomes the primary under the next epoch.
//! 5. Release: gateways send the queued requests to the new home.
//!
//! This module runs step 1 and starts step 2. The unit controller runs the rest, so that a failover can interrupt the
//! move at any point.
//!
//! # Example
//!
//! At 10:00:00 an operator moves unit-1 from chengdu-1, where it serves under epoch 7, to chengdu-2. The preparation
//! ends at 10:00:03, and gateways start to hold requests. The primary is sealed at WAL position `0/5000A28`. chengdu-2
//! replays that shutdown checkpoint, is promoted under epoch 8, and receives the held requests. A client sees only one
//! slower response.
//!
//! If the requests in flight do not finish within 2 s (timing profile `fast`), the move is aborted and chengdu-1 keeps
//! serving. Behind a sidecar, only an open transaction aborts the move. A failure after the seal leads to an election.

use std::collections::BTreeSet;
use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::operation::drill::Drill;
use dujiang_api::operation::{Move, Operation, OperationState, Params as _};
use dujiang_api::unit::{Phase, UnitSpec};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_database::command::Command;
use dujiang_hosts::{tasks, work_report};
use dujiang_types::{HostId, OperationId, UnitId};
use dujiang_unit::controller::{Decision, decide, move_rejection};
use dujiang_workflow::{Progress, Step};

use super::cutover::{APPROVAL_TTL, CUTOVER, CutoverStep, START, passes_unapproved, unit_lock};

/// The longest time that a move waits for the replicas to prepare, before it goes on without them. This is half the
/// timeout of the first step, so that a host with a stalled disk cannot prevent the move.
const PREPARATION_MAX: Duration = Duration::from_secs(30);

pub(super) struct MoveWorkflow;

impl Workflow for MoveWorkflow {
    type Params = Move;
    type Step = CutoverStep;
    type State = ();

    const STEPS: &'static [Step<CutoverStep>] = &[START, CUTOVER];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    fn locks(_: &ResourceCache, params: &Move) -> Vec<Lock> {
        vec![unit_lock(&params.unit)]
    }

    fn overrides(_: &Move, holder: &Operation) -> bool {
        passes_unapproved(Move::TYPE, holder)
    }

    async fn admit(ctx: &mut Context, caller: &Caller, params: &Move) -> ApiResult<Admission> {
        let Move { unit: id, to } = params;
        let unit = ctx.cluster.require::<UnitSpec>(id.as_str()).await?;
        let observed = ObservedState::of(&ctx.cluster, &unit);
        let view = observed.view(&unit, None);
        if let Some(rejection) = move_rejection(&view, to) {
            return Err(rejected(rejection));
        }

        let drills = ctx.active(|other| other.spec.is::<Drill>());
        let preapproved =
            caller.has_certificate() && drills.iter().any(|other| is_move_drill(other, id));
        let needs_approval =
            ctx.cluster.unguarded_snapshot().settings().approve_moves && !preapproved;

        let summary = format!("move {id} from {} to {to}", unit.status.home);
        Ok(Admission::harmless(summary).approval(needs_approval.then_some(APPROVAL_TTL)))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &Move,
        step: CutoverStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        match step {
            CutoverStep::Start => start(ctx, params, operation).await,
            CutoverStep::Cutover => Ok(Progress::Waiting),
        }
    }
}

/// Asks the replicas to prepare a move while the unit still serves, by writing checkpoints and warming up sessions.
/// Returns false while the preparation is still running, and true when the move may go on.
///
/// The preparation only shortens the time for which requests are held, so the move also goes on if a task fails, a host
/// is unreachable, or [`PREPARATION_MAX`] has passed.
async fn prepare(cluster: &Cluster, params: &Move, operation: &Operation) -> ApiResult<bool> {
    let cache = cluster.unguarded_snapshot();
    let Some(unit) = cache.units.get(&params.unit) else {
        return Ok(true);
    };
    let status = &unit.status;
    let Some(home) = status.host_in(&status.home) else {
        return Ok(true);
    };

    let step = operation.status.step.as_ref();
    let is_overdue = step.is_some_and(|step| cluster.now() >= step.since + PREPARATION_MAX);
    if is_overdue || status.phase != Phase::Serving || work_report(cluster, home).is_none() {
        return Ok(true);
    }

    let work = |command| Work::Database {
        unit: params.unit.clone(),
        command,
    };

    // The first checkpoint can be long, and the full-page images that follow it make the standbys lag. The standbys
    // therefore catch up afterwards.
    let checkpoint = work(Command::Checkpoint);
    let outcome =
        tasks::poll_part(cluster, operation, "first", "checkpoint", home, checkpoint).await?;
    if matches!(outcome, TaskState::Running(_)) {
        return Ok(false);
    }

    let preparation = work(Command::PrepareMove {
        to: params.to.clone(),
        operation: OperationId::new(operation.name()).map_err(ApiError::internal)?,
    });
    let hosts: BTreeSet<HostId> = status
        .placement
        .values()
        .map(|placement| placement.host.clone())
        .collect();
    let Some(id) = tasks::assign(cluster, operation, "prepare", hosts.clone(), preparation).await?
    else {
        return Ok(false);
    };
    if hosts
        .iter()
        .any(|host| matches!(tasks::state(cluster, host, &id), TaskState::Running(_)))
    {
        return Ok(false);
    }

    // A last, short checkpoint writes what has changed during the preparation.
    let checkpoint = work(Command::Checkpoint);
    let outcome =
        tasks::poll_part(cluster, operation, "home", "checkpoint", home, checkpoint).await?;
    Ok(!matches!(outcome, TaskState::Running(_)))
}

/// Whether `operation` is a running drill that moves `unit`. The drill's approval covers all moves that the drill
/// requests.
fn is_move_drill(operation: &Operation, unit: &UnitId) -> bool {
    operation.status.state == OperationState::Running
        && operation
            .spec
            .parse()
            .is_some_and(|drill: Drill| drill.moves.is_some() && drill.object == unit.as_str())
}

async fn start(ctx: &mut Context, params: &Move, operation: &mut Operation) -> ApiResult<Progress> {
    if !Box::pin(prepare(&ctx.cluster, params, operation)).await? {
        return Ok(Progress::Waiting);
    }

    // Decide on a copy of the controller's state and commit by revision check, so that a failover never waits for this.
    let mut unit = ctx
        .cluster
        .require::<UnitSpec>(params.unit.as_str())
        .await?;
    if unit.status.phase != Phase::Serving {
        return Ok(Progress::Waiting);
    }

    let mut state = ctx.cluster.unit(&params.unit).controller_state();
    let decision = decide(
        &ObservedState::of(&ctx.cluster, &unit).view(&unit, Some(operation)),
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

    effect.apply(operation);
    if unit.status != change.status {
        unit.status = change.status;
        ctx.txn.save(&unit)?;
    }

    Ok(Progress::Done)
}
