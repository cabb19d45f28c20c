//! How a workflow's typed state is kept in `status.result`, and how a step records why it waits.

use dujiang_api::operation::Operation;
use dujiang_types::tolerant;
use dujiang_workflow::Progress;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::{ApiResult, rejected};

/// The name of the event that says what a step waits for.
pub const WAITING_EVENT: &str = "waiting";
/// Once an operation has this many events, a new reason for waiting replaces the previous reason.
const EVENTS_MAX: usize = 200;

/// Decodes an operation's [`State`](super::Workflow::State), which is the default until a step changes it.
///
/// Steps get their state from the engine. This function is for other readers, such as a handler.
///
/// # Errors
/// 409 if `status.result` is not a `T`. Unknown fields are skipped, because a later version may have added them.
pub fn state_of<T: DeserializeOwned + Default>(operation: &Operation) -> ApiResult<T> {
    // A workflow without a state also skips whatever a later version has stored.
    let is_stateless = size_of::<T>() == 0;

    match &operation.status.result {
        Some(result) if !is_stateless => tolerant::from_value(result).map_err(|error| {
            rejected(format!(
                "status.result of {} cannot be decoded: {error}; start the operation again",
                operation.name()
            ))
        }),
        _ => Ok(T::default()),
    }
}

/// Unwraps the workflow state that an earlier step should have recorded, for a workflow whose state is an `Option`
/// because it has no meaningful default.
///
/// # Errors
/// 409 if the state is `None`, which fails the step.
pub fn recorded<T>(state: &mut Option<T>) -> ApiResult<&mut T> {
    state.as_mut().ok_or_else(|| {
        rejected("status.result lacks the state of the earlier steps; start the operation again")
    })
}

/// Decodes an operation's workflow state for the undo of `step`. If the state cannot be decoded, marks the operation as
/// failed, which stops the rollback, and returns `None`.
///
/// With a default state, an undo could skip its work or restore a wrong value. An error would be retried forever, while
/// the operation keeps its locks.
pub(super) fn state_for_undo<T: DeserializeOwned + Default>(
    operation: &mut Operation,
    step: &str,
    now: Timestamp,
) -> Option<T> {
    let state = state_of(operation).ok();
    if state.is_none() {
        let cause = operation.status.abort.as_deref().unwrap_or_default();
        let reason = format!(
            "{cause}; the rollback has stopped, because status.result cannot be decoded: step {step} and the steps before it were not undone; check the operation's target, and correct it by hand"
        );
        operation.status.fail("failed", reason, now);
    }

    state
}

/// Copies a workflow's state `after` a step into the operation's `status.result`. If the state equals `before`, the
/// result is left untouched, so that it keeps any fields that a later version of Dujiang has written.
pub(super) fn store(operation: &mut Operation, before: &Value, after: Value) {
    if after != *before {
        operation.status.result = (!after.is_null()).then_some(after);
    }
}

/// Returns `Progress::Waiting`, for a workflow step that must be tried again later. Also adds `reason` to the
/// operation's events, unless the reason is empty or is already the last event.
pub fn wait(operation: &mut Operation, reason: impl Into<String>, now: Timestamp) -> Progress {
    let reason = reason.into();
    let events = &mut operation.status.events;
    if reason.is_empty() || events.last().is_some_and(|last| last.reason == reason) {
        return Progress::Waiting;
    }

    // A reason that keeps changing must not grow the record without a limit.
    if events.len() >= EVENTS_MAX {
        events.pop_if(|last| last.name == WAITING_EVENT);
    }

    operation.status.log(WAITING_EVENT, reason, now);
    Progress::Waiting
}
