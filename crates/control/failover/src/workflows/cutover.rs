//! Steps and checks shared by the workflows that hand a unit to the failover state machine.

use std::time::Duration;

use dujiang_api::operation::{
    ForcePromote, Operation, OperationEvent, OperationSpec, OperationState, PARENT_LABEL,
    Params as _, SuspendSync,
};
use dujiang_api::rpo::PotentialDataLoss;
use dujiang_api::unit::Unit;
use dujiang_control_core::operations::{Admission, Lock, child_operation};
use dujiang_types::UnitId;
use dujiang_unit::safety::Rule;
use dujiang_workflow::Step;
use jiff::Timestamp;

use crate::controller::CUTOVER_STEP;

/// Long enough to find an approver, short enough that the request still describes the situation.
pub(crate) const APPROVAL_TTL: Duration = Duration::from_secs(15 * 60);
/// Keeps the record of an operation on all units within the size of a store value.
const EVENTS_MAX: usize = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CutoverStep {
    /// Makes the operation the unit's active one.
    Start,
    /// Waits while the state machine, which has its own timeouts, runs the cutover and finishes the operation.
    Cutover,
}

pub(super) const START: Step<CutoverStep> = Step::new(CutoverStep::Start, "start").timeout_s(60);
pub(super) const CUTOVER: Step<CutoverStep> =
    Step::new(CutoverStep::Cutover, CUTOVER_STEP).point_of_no_return();

/// The kind of the lock that enforces one operation per unit.
pub(super) const UNIT_LOCK: &str = "unit";

/// The lock of an operation that changes a unit's primary or its synchronous standbys.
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

/// Whether a request of type `kind` may pass `holder`, because `holder` awaits approval and only one of the two is an
/// emergency. An unapproved planned operation never blocks an emergency operation, or vice versa.
pub(super) fn passes_unapproved(kind: &str, holder: &Operation) -> bool {
    let is_emergency = |kind: &str| [ForcePromote::TYPE, SuspendSync::TYPE].contains(&kind);
    holder.status.state == OperationState::Awaiting
        && is_emergency(kind) != is_emergency(&holder.spec.kind)
}

/// The admission of an operation that overrides the `nothing-lost` rule and therefore always needs approval.
pub(super) fn waiver(summary: String, data_loss: PotentialDataLoss) -> Admission {
    let rules = vec![Rule::NothingLost.rejects(&summary)];
    Admission {
        data_loss: Some(data_loss),
        rules,
        ..Admission::new(summary).approval(APPROVAL_TTL)
    }
}

/// The event that records a waiver taking effect.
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

/// An operation on one unit, for a `parent` that spans the platform.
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

/// Logs an event, in place of the last one if the log is full.
pub(super) fn log_bounded(operation: &mut Operation, name: &str, reason: String, now: Timestamp) {
    operation.status.events.truncate(EVENTS_MAX);
    operation.status.log(name, reason, now);
}
