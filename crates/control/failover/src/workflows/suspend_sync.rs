//! The `suspend-sync` workflow: lets a primary without standbys acknowledge commits, after four-eyes approval.

use dujiang_access::Action;
use dujiang_api::operation::{ForcePromote, Operation, OperationState, Params as _, SuspendSync};
use dujiang_api::unit::rpo::{PotentialDataLoss, ReplicationLag};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, require_person,
};
use dujiang_unit::controller::{check_suspend_sync, suspend_sync};
use dujiang_workflow::{Progress, Step};

use super::cutover::{passes_unapproved, unit_lock, waiver, waiver_event};
use super::failover::is_election;

pub(super) struct SuspendSyncWorkflow;

impl Workflow for SuspendSyncWorkflow {
    type Params = SuspendSync;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "suspend")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    fn locks(_: &ResourceCache, params: &SuspendSync) -> Vec<Lock> {
        vec![unit_lock(&params.unit)]
    }

    fn overrides(_: &SuspendSync, holder: &Operation) -> bool {
        let is_promoting = is_election(holder)
            || holder.spec.is::<ForcePromote>() && holder.status.state != OperationState::Awaiting;
        is_promoting || passes_unapproved(SuspendSync::TYPE, holder)
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &SuspendSync,
    ) -> ApiResult<Admission> {
        require_person(caller)?;
        let unit = ctx
            .cluster
            .require::<UnitSpec>(params.unit.as_str())
            .await?;

        assess(&ctx.cluster, &unit)
    }

    async fn run(
        ctx: &mut Context,
        params: &SuspendSync,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut unit = ctx.lock_unit(&params.unit).await?;
        let risk = assess(&ctx.cluster, &unit)?;
        unit.status = suspend_sync(&unit);
        operation.status.events.push(waiver_event(
            "suspended",
            unit.status.reason.clone(),
            &unit,
            &risk,
            ctx.cluster.now(),
        ));
        ctx.txn.save(&unit)?;

        Ok(Progress::Done)
    }
}

/// Checks that the unit's commits are blocked for lack of a standby, and returns the admission for suspending
/// synchronous replication. No data is missing yet; the risk applies to future commits.
pub(super) fn assess(cluster: &Cluster, unit: &Unit) -> ApiResult<Admission> {
    let reason =
        check_suspend_sync(&ObservedState::of(cluster, unit).view(unit, None)).map_err(rejected)?;
    let to = unit.status.home.clone();
    let summary =
        format!("{reason}; until a standby streams again, losing {to} loses acknowledged commits");
    Ok(waiver(
        summary,
        PotentialDataLoss {
            to,
            since: None,
            lag: Some(ReplicationLag::default()),
            unreported_ms: 0,
            reason,
        },
    ))
}
