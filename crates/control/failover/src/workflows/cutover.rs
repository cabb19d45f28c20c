//! Steps and checks shared by the workflows that hand a unit to the failover state machine.
//!
//! A workflow must not change a unit's primary itself, because a failover may have to interrupt the change at any
//! moment. A move or a forced promotion therefore has only two steps:
//!
//! 1. `start` records the operation in the unit's status as its active operation.
//! 2. `cutover` only waits. The unit controller runs the state machine, logs each transition in the operation, and
//!    finishes the operation.
//!
//! An automatic failover has only the second step, because the controller creates that operation itself.
//!
//! For example, a move of unit-1 from chengdu-1 to chengdu-2 is in `cutover` when chengdu-1 loses power. The controller
//! does not wait for the workflow engine: it starts an election, and updates the unit and the affected operations in
//! one store transaction.

use std::time::Duration;

use dujiang_api::operation::{
    ForcePromote, Operation, OperationEvent, OperationSpec, OperationState, PARENT_LABEL,
    Params as _, SuspendSync,
};
use dujiang_api::unit::Unit;
use dujiang_api::unit::rpo::PotentialDataLoss;
use dujiang_control_core::operations::{Admission, Lock, child_operation};
use dujiang_types::UnitId;
use dujiang_unit::safety::Rule;
use dujiang_workflow::Step;
use jiff::Timestamp;

use crate::controller::CUTOVER_STEP;

/// How long a request for a move, a forced promotion or a similar operation waits for approval before it expires. That
/// is long enough to find an approver, and short enough that the request still describes the situation.
pub(crate) const APPROVAL_TTL: Duration = Duration::from_secs(15 * 60);
/// The number of events that `log_bounded` keeps, so that the record of an operation on all units fits into one store
/// value.
const EVENTS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CutoverStep {
    /// Records the operation in the unit's status as the unit's active operation.
    Start,
    /// Waits while the state machine, which has its own timeouts, runs the cutover and finishes the operation.
    Cutover,
}

pub(super) const START: Step<CutoverStep> = Step::new(CutoverStep::Start, "start").timeout_s(60);
pub(super) const CUTOVER: Step<CutoverStep> =
    Step::new(CutoverStep::Cutover, CUTOVER_STEP).point_of_no_return();

/// The kind of the lock that allows only one move, forced promotion or similar operation on a unit at a time.
pub(super) const UNIT_LOCK: &str = "unit";

/// Returns the exclusive lock for an operation that changes a unit's primary or its synchronous standbys, such as a
/// move. A request is refused while another such operation on the unit is unfinished, even if that operation only
/// awaits approval.
pub(super) fn unit_lock(unit: &UnitId) -> Lock {
    Lock::exclusive(UNIT_LOCK, unit.as_str())
        .counting_awaiting()
        .explained(|unit, holder| {
            format!(
                "{}: {} is in progress on {unit}",
                Rule::OneOperation,
                holder.name()
            )
        })
}

/// Whether a new operation of type `kind` may start although `holder` has the unit's lock.
///
/// That is allowed only if `holder` still awaits approval and exactly one of the two is an emergency operation
/// (`force-promote` or `suspend-sync`). An unapproved move thus never blocks a forced promotion, or vice versa.
pub(super) fn passes_unapproved(kind: &str, holder: &Operation) -> bool {
    let is_emergency = |kind: &str| [ForcePromote::TYPE, SuspendSync::TYPE].contains(&kind);
    holder.status.state == OperationState::Awaiting
        && is_emergency(kind) != is_emergency(&holder.spec.kind)
}

/// Builds the admission for an operation that may lose acknowledged commits, such as a forced promotion. The operation
/// overrides the safety rule `nothing-lost`, so it always needs approval, and the approver is shown `data_loss`.
pub(super) fn waiver(summary: String, data_loss: PotentialDataLoss) -> Admission {
    let rules = vec![Rule::NothingLost.rejects(&summary)];
    Admission {
        data_loss: Some(data_loss),
        rules,
        ..Admission::new(summary).approval(APPROVAL_TTL)
    }
}

/// Builds the event that records that an operation has overridden the `nothing-lost` rule, with the rule's verdict from
/// `waiver`.
pub(super) fn waiver_event(
    name: &str,
    reason: String,
    unit: &Unit,
    waiver: &Admission,
    now: Timestamp,
) -> OperationEvent {
    OperationEvent {
        name: name.to_owned(),
        at: now,
        epoch: unit.status.epoch,
        reason,
        rules: waiver.rules.clone(),
    }
}

/// Creates a child operation on one unit for a platform-wide `parent`, such as a failback. The child has the unit's
/// scope and a label with the parent's name.
pub(super) fn unit_operation(
    parent: &Operation,
    unit: &Unit,
    spec: OperationSpec,
    summary: &str,
    now: Timestamp,
) -> Operation {
    let mut child = child_operation(parent, spec, summary, now);
    child.metadata.scope = unit.scope().clone();
    child
        .metadata
        .labels
        .insert(PARENT_LABEL.to_owned(), parent.name().to_owned());
    child
}

/// Appends an event to an operation. Once the operation has more than `EVENTS_MAX` events, the new event replaces the
/// last event.
pub(super) fn log_bounded(operation: &mut Operation, name: &str, reason: String, now: Timestamp) {
    operation.status.events.truncate(EVENTS_MAX);
    operation.status.log(name, reason, now);
}
