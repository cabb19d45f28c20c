//! The `reindex-database` workflow: reindexes a unit whose collation library has changed. An index sorted by
//! the old library may miss rows and accept duplicate keys.
//!
//! Without `to`, the workflow repairs the current primary, and reopens the unit that the mismatch has closed. The
//! platform starts this repair by itself, for example after a failover to an upgraded host.
//!
//! With `to`, the workflow changes the library on purpose. For example, unit-1 runs in chengdu-1, and its host in
//! chengdu-2 has a newer library. The workflow closes unit-1, moves it to chengdu-2, reindexes it there and reopens it.
//! The application never uses an index that is sorted in the old order.

use dujiang_access::Action;
use dujiang_api::operation::{Move, Operation, OperationSpec};
use dujiang_api::postgres::dependency::DependencyKind;
use dujiang_api::unit::{Closure, Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, child_operation, recorded, wait,
};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::operation::ReindexDatabase;
use dujiang_database::report::ReindexOutcome;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_types::{DcId, OperationId, UnitId};
use dujiang_unit::controller::{closure, mismatch, move_rejection};
use dujiang_unit::safety::RuleViolation;
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::import_steps::check_open;
use super::locks::DATABASE;
use super::steps::{
    COPY_TIMEOUT_S, change_approval, check_unlinked, retry_on_primary, run_on_serving_primary,
};

/// The number of moves after which a reindex gives up. The limit is low because the unit is closed while the moves keep
/// failing.
const MOVES_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReindexStep {
    Close,
    Seal,
    Move,
    Reindex,
    Reopen,
}

/// The progress of a `reindex-database` operation that closes and moves its unit.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReindexProgress {
    /// The name of this reindex operation. An undo reopens the unit only if the unit was closed under this name.
    operation: OperationId,
    /// The names of the `move` operations that this reindex has started. The reindex fails after [`MOVES_MAX`]
    /// unsuccessful moves.
    moves: Vec<String>,
}

pub(super) struct ReindexWorkflow;

impl Workflow for ReindexWorkflow {
    type Params = ReindexDatabase;
    type Step = ReindexStep;
    type State = Option<ReindexProgress>;

    const STEPS: &'static [Step<ReindexStep>] = &[
        Step::new(ReindexStep::Close, "close").timeout_s(60),
        Step::new(ReindexStep::Seal, "seal").timeout_s(120),
        Step::new(ReindexStep::Move, "move").timeout_s(300),
        Step::new(ReindexStep::Reindex, "reindex").timeout_s(COPY_TIMEOUT_S),
        Step::new(ReindexStep::Reopen, "reopen").timeout_s(3600),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(_: &ResourceCache, params: &ReindexDatabase) -> Vec<Lock> {
        // Not checked at the start, because an update that starts a reindex holds the lock itself.
        vec![Lock::exclusive(DATABASE, params.database.as_str())]
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        ReindexDatabase { database, to }: &ReindexDatabase,
    ) -> ApiResult<Admission> {
        let unit = ctx.cluster.require::<UnitSpec>(database.as_str()).await?;

        let summary = match to {
            None => format!("reindex {database}"),
            Some(to) => {
                check_move(&ctx.cluster, &unit, to)?;
                format!("close {database}, move it to {to}, and reindex it")
            }
        };
        Ok(Admission::new(summary).approval(change_approval(&ctx.cluster)))
    }

    async fn run(
        ctx: &mut Context,
        ReindexDatabase { database, to }: &ReindexDatabase,
        step: ReindexStep,
        operation: &mut Operation,
        state: &mut Option<ReindexProgress>,
    ) -> ApiResult<Progress> {
        match (step, to) {
            (ReindexStep::Reindex, _) => reindex(&ctx.cluster, database, operation).await,
            (ReindexStep::Reopen, _) => reopen(ctx, database, operation).await,
            (ReindexStep::Close | ReindexStep::Seal | ReindexStep::Move, None) => {
                Ok(Progress::Done)
            }
            (ReindexStep::Close, Some(to)) => close(ctx, database, to, operation, state).await,
            (ReindexStep::Seal, Some(_)) => {
                retry_on_primary(&ctx.cluster, operation, database, TransferCommand::Close).await
            }
            (ReindexStep::Move, Some(to)) => {
                move_to(ctx, database, to, operation, recorded(state)?).await
            }
        }
    }

    /// Reopens the unit if this operation has closed it. A unit that has already moved stays at its new home, and stays
    /// closed until it is reindexed.
    async fn undo(
        ctx: &mut Context,
        params: &ReindexDatabase,
        step: ReindexStep,
        state: &Self::State,
    ) -> ApiResult<()> {
        match (step, state) {
            (ReindexStep::Close, Some(progress)) => {
                undo_close(ctx, &params.database, &progress.operation).await
            }
            (ReindexStep::Close, None)
            | (
                ReindexStep::Seal | ReindexStep::Move | ReindexStep::Reindex | ReindexStep::Reopen,
                _,
            ) => Ok(()),
        }
    }
}

/// Fails unless the unit could move to `to` after being closed. The check avoids closing the unit for a move that would
/// be rejected.
fn check_move(cluster: &Cluster, unit: &Unit, to: &DcId) -> ApiResult<()> {
    check_open(unit)?;
    check_unlinked(unit)?;

    match closed_move_rejection(&ObservedState::of(cluster, unit), unit, to) {
        Some(rejection) => Err(rejected(rejection)),
        None => Ok(()),
    }
}

/// Returns the rule that would reject a move to `to` even if the unit were closed, or `None` if the move would be
/// allowed. For a closed unit, a different collation library is no obstacle.
pub(super) fn closed_move_rejection(
    observed: &ObservedState,
    unit: &Unit,
    to: &DcId,
) -> Option<RuleViolation> {
    let mut closed = unit.clone();
    closed.status.closed = Some(Closure {
        reason: String::new(),
        operation: None,
        since: unit.status.since,
    });

    move_rejection(&observed.view(&closed, None), to)
}

fn is_closed_by(unit: &Unit, operation: &OperationId) -> bool {
    let closure = unit.status.closed.as_ref();
    closure.is_some_and(|closure| closure.operation.as_ref() == Some(operation))
}

async fn close(
    ctx: &mut Context,
    id: &UnitId,
    to: &DcId,
    operation: &Operation,
    state: &mut Option<ReindexProgress>,
) -> ApiResult<Progress> {
    let name = OperationId::new(operation.name()).map_err(ApiError::internal)?;
    let mut unit = ctx.lock_unit(id).await?;

    if !is_closed_by(&unit, &name) {
        check_move(&ctx.cluster, &unit, to)?;
        let closed = Closure {
            reason: format!("it is being reindexed; see `dujiang operation watch {name}`"),
            operation: Some(name.clone()),
            since: ctx.cluster.now(),
        };
        closure::close(&mut unit.status, closed);
        ctx.txn.save(&unit)?;
    }

    *state = Some(ReindexProgress {
        operation: name,
        moves: Vec::new(),
    });
    Ok(Progress::Done)
}

/// Reopens the unit once the primary reports that all collation and extension versions match. Only a closure by this
/// operation or for a version mismatch is ended.
async fn reopen(ctx: &mut Context, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let name = OperationId::new(operation.name()).map_err(ApiError::internal)?;
    let mut unit = ctx.lock_unit(id).await?;
    let home = &unit.status.home;
    let remaining = mismatch::find(
        &ObservedState::of(&ctx.cluster, &unit).view(&unit, None),
        home,
    );

    if let Some(dependency) = remaining {
        // The report about a repaired collation arrives a moment later. No reindex repairs an extension.
        return if dependency.kind == DependencyKind::Collation {
            let reason = format!(
                "the reindex is complete, and the primary in {home} has yet to report the new versions"
            );
            Ok(wait(operation, reason, ctx.cluster.now()))
        } else {
            Err(rejected(format!(
                "on the primary in {home}, {dependency}; follow the runbook VersionMismatch"
            )))
        };
    }

    let closed = unit.status.closed.as_ref();
    if is_closed_by(&unit, &name) || closed.is_some_and(mismatch::is_cause_of) {
        closure::reopen(&mut unit.status);
        ctx.txn.save(&unit)?;
    }

    Ok(Progress::Done)
}

async fn undo_close(ctx: &mut Context, id: &UnitId, operation: &OperationId) -> ApiResult<()> {
    let mut unit = ctx.lock_unit(id).await?;
    if is_closed_by(&unit, operation) {
        let mut status = unit.status.clone();
        closure::reopen(&mut status);

        // A unit that has already moved must not serve, not even for a moment.
        mismatch::close_if_found(
            &ObservedState::of(&ctx.cluster, &unit).view(&unit, None),
            &mut status,
        );
        unit.status = status;
        ctx.txn.save(&unit)?;
    }

    Ok(())
}

async fn move_to(
    ctx: &mut Context,
    id: &UnitId,
    to: &DcId,
    operation: &mut Operation,
    progress: &mut ReindexProgress,
) -> ApiResult<Progress> {
    let unit = ctx.cluster.require::<UnitSpec>(id.as_str()).await?;
    let now = ctx.cluster.now();
    if !ctx.active_on(id).is_empty() || unit.status.phase != Phase::Serving {
        return Ok(Progress::Waiting);
    }
    if unit.status.home == *to {
        return Ok(Progress::Done);
    }

    if progress.moves.len() >= MOVES_MAX {
        return Err(rejected(format!(
            "the moves keep failing; see {}",
            join(&progress.moves)
        )));
    }

    let observed = ObservedState::of(&ctx.cluster, &unit);
    if let Some(rejection) = move_rejection(&observed.view(&unit, None), to) {
        return Ok(wait(operation, rejection.to_string(), now));
    }

    let reason = format!("{id} moves to {to}");
    let spec = OperationSpec::new(&Move {
        unit: id.clone(),
        to: to.clone(),
    });
    let child = child_operation(operation, spec, &reason, now);
    ctx.txn.save(&child)?;
    progress.moves.push(child.name().to_owned());
    operation.status.log("moving", reason, now);

    Ok(Progress::Waiting)
}

/// Starts or polls the reindex on the unit's primary. After a move or a failover, the reindex starts over on the new
/// primary, which may have yet another collation library.
async fn reindex(cluster: &Cluster, id: &UnitId, operation: &mut Operation) -> ApiResult<Progress> {
    let Some(outcome) =
        run_on_serving_primary::<ReindexOutcome>(cluster, operation, id, Command::Reindex).await?
    else {
        return Ok(Progress::Waiting);
    };

    if !outcome.obstacles.is_empty() {
        return Err(rejected(format!(
            "{}; correct that as the runbook VersionMismatch describes, and run `dujiang db reindex {}` again",
            outcome.obstacles.join("; "),
            name_of(id.as_str())
        )));
    }

    let reason = format!(
        "indexes rebuilt: {}; all collation versions match the primary's libraries",
        outcome.indexes
    );
    operation.status.log("reindexed", reason, cluster.now());
    Ok(Progress::Done)
}
