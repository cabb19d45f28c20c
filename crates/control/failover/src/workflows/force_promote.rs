//! The `force-promote` workflow: promotes a replica that may lack acknowledged commits, after four-eyes approval.
//!
//! An election waits until the reachable replicas prove that they hold every acknowledged commit. After the loss of a
//! region, that proof may never come. This workflow gives up the proof:
//!
//! 1. Admission checks that the promotion must be forced, and bounds the loss by the last reported WAL positions.
//! 2. A second person approves, and thereby confirms that the unreachable hosts are powered off.
//! 3. The `start` step repeats the check, fails the blocked operation, and marks the unit for the forced promotion.
//! 4. The unit controller promotes the replica and finishes the operation.
//!
//! For example, unit-1 has its primary in chengdu-1 when both chengdu-1 and chengdu-2 are lost at 10:00. The standby in
//! guiyang-1 has every commit before 09:59:57, and chengdu-2 may have acknowledged later ones. The request names
//! that time as the bound of the loss. After an approval at 10:05, guiyang-1 is promoted.

use dujiang_access::Action;
use dujiang_api::operation::{ForcePromote, Operation, OperationSpec, OperationState, Params as _};
use dujiang_api::unit::rpo::ReplicationLag;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, require_person,
};
use dujiang_types::OperationId;
use dujiang_unit::controller::{UNKNOWN_EPOCH, check_force_promote, force};
use dujiang_unit::rpo::potential_data_loss;
use dujiang_workflow::{Progress, Step};

use super::cutover::{
    CUTOVER, CutoverStep, START, passes_unapproved, unit_lock, waiver, waiver_event,
};
use super::failover::is_election;

/// The sentence that tells the approver of a forced promotion what the approval confirms.
///
/// The unreachable hosts must be off, not merely frozen: a frozen host could later send a lost commit's message to a
/// receiver that cannot check epochs.
const FENCING: &str = "approval confirms that the unreachable hosts are powered off";

pub(super) struct ForcePromoteWorkflow;

impl Workflow for ForcePromoteWorkflow {
    type Params = ForcePromote;
    type Step = CutoverStep;
    type State = ();

    const STEPS: &'static [Step<CutoverStep>] = &[START, CUTOVER];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    fn locks(_: &ResourceCache, params: &ForcePromote) -> Vec<Lock> {
        vec![unit_lock(&params.unit)]
    }

    fn overrides(_: &ForcePromote, holder: &Operation) -> bool {
        is_election(holder) || passes_unapproved(ForcePromote::TYPE, holder)
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &ForcePromote,
    ) -> ApiResult<Admission> {
        require_person(caller)?;
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.unit.as_str())
            .await?;
        assess(&ctx.cluster, &unit, params)
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &ForcePromote,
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

/// Fails unless the promotion of the replica must be forced. Otherwise returns the admission for a forced promotion,
/// which always needs approval, and shows the approver an upper bound of the data that may be lost.
pub(super) fn assess(
    cluster: &Cluster,
    unit: &Unit,
    ForcePromote { unit: id, to }: &ForcePromote,
) -> ApiResult<Admission> {
    let observed = ObservedState::of(cluster, unit);
    let view = observed.view(unit, None);
    let reason = check_force_promote(&view, to).map_err(rejected)?;
    let mut loss = potential_data_loss(&view, &cluster.observed().progress(id), to, reason.clone());
    if loss.lag.is_none() && unit.status.epoch == UNKNOWN_EPOCH {
        // The primary has not reported since the store was restored, so use the lag recorded by the restore.
        loss.lag = cluster
            .unguarded_snapshot()
            .restored
            .as_ref()
            .and_then(|restored| restored.lag.get(id)?.get(to).copied());
    }

    let bound = match loss.since {
        Some(since) => format!("may be missing in {to}: every commit since {since:.0}"),
        None => format!("what may be missing in {to} is unknown"),
    };
    let summary = match loss.lag {
        Some(lag @ ReplicationLag { bytes, lag_ms, .. }) => format!(
            "{bound}; the lag at the primary's last report was {bytes} bytes, {lag_ms} ms{}; {reason}; {FENCING}",
            lag.transactions_suffix()
        ),
        None => format!("{bound}; {reason}; {FENCING}"),
    };

    Ok(waiver(summary, loss))
}

async fn start(
    ctx: &mut Context,
    params: &ForcePromote,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let mut unit = ctx.lock_unit(&params.unit).await?;
    let risk = assess(&ctx.cluster, &unit, params)?;
    if let Some(id) = &unit.status.operation
        && let Some(mut blocked) = ctx
            .cluster
            .resources
            .get::<OperationSpec>(id.as_str())
            .await?
    {
        let reason = format!("superseded by the forced promotion {}", operation.name());
        blocked.status.events.push(waiver_event(
            "superseded",
            reason,
            &unit,
            &risk,
            ctx.cluster.now(),
        ));
        blocked.status.set_state(OperationState::Failed);
        ctx.txn.save(&blocked)?;
    }

    let reason = format!("{} will be promoted without proof", params.to);
    operation.status.events.push(waiver_event(
        "forced",
        reason,
        &unit,
        &risk,
        ctx.cluster.now(),
    ));
    unit.status = force(
        &unit,
        &params.to,
        OperationId::new(operation.name()).map_err(rejected)?,
    );
    ctx.txn.save(&unit)?;

    Ok(Progress::Done)
}
