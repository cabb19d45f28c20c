//! The workflows `failover` and `restart-primary`: the operations that record an election.
//!
//! Every election begins as a `failover`. If the data center that served last wins, as it does after a reboot, the
//! operation's type becomes `restart-primary`.
//!
//! A failover must not wait in a queue or for a lock. The unit controller therefore creates, advances and finishes
//! these operations itself, and no client can request one. This workflow only makes the operation hold the unit's lock,
//! so that no move starts meanwhile.
//!
//! The state machine in `dujiang-unit` takes these steps:
//!
//! 1. The primary's lease expires, or its agent reports that the primary has stopped. The controller raises the epoch.
//! 2. Agents detach their standbys and report the final WAL positions.
//! 3. The detached replicas must prove that they hold every acknowledged commit.
//! 4. The most advanced replica is promoted, but not before the old lease has certainly expired.
//! 5. The new primary confirms its sync set, and gateways release the requests that they have held.
//!
//! # Example
//!
//! unit-1 has its primary in chengdu-1 under epoch 7, with standbys in chengdu-2 and guiyang-1 and the timing profile
//! `fast`. chengdu-1 loses power just after a lease renewal at 10:00:00.0. The lease expires at 10:00:02.5, and an
//! election starts under epoch 8. Every acknowledged commit is on at least one standby, so the two standbys together
//! prove that nothing is lost. chengdu-2 has the most WAL, and is promoted after the margin of 0.5 s, at about
//! 10:00:03. Had guiyang-1 been unreachable too, the election would have waited, because guiyang-1 might hold a commit
//! that chengdu-2 lacks.

use std::marker::PhantomData;

use dujiang_access::Action;
use dujiang_api::operation::{Failover, Operation, Params, RestartPrimary};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_workflow::{Progress, Step};

use super::cutover::{CUTOVER, CutoverStep, UNIT_LOCK};

/// Whether `operation` is a failover or the restart of a primary. These two types of operation record the election of a
/// unit's primary.
pub(super) fn is_election(operation: &Operation) -> bool {
    operation.spec.is::<Failover>() || operation.spec.is::<RestartPrimary>()
}

/// The workflow of an election, where `P` is [`Failover`] or [`RestartPrimary`].
pub(super) struct ElectionWorkflow<P>(PhantomData<P>);

impl<P: Params> Workflow for ElectionWorkflow<P> {
    type Params = P;
    type Step = CutoverStep;
    type State = ();

    const STEPS: &'static [Step<CutoverStep>] = &[CUTOVER];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = None;

    fn locks(_: &ResourceCache, params: &P) -> Vec<Lock> {
        vec![Lock::hold(UNIT_LOCK, params.target().name.as_str())]
    }

    async fn admit(_: &mut Context, _: &Caller, _: &P) -> ApiResult<Admission> {
        Err(rejected("only the unit controller starts an election"))
    }

    async fn run(
        _: &mut Context,
        _: &P,
        _: CutoverStep,
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        Ok(Progress::Waiting)
    }
}
