//! Transitions of an operation that come from outside its steps: request, approval, pause, cancellation and expiry.

use std::time::Duration;

use dujiang_api::operation::{Approval, Operation, OperationSpec, OperationState, OperationStatus};
use dujiang_api::resource::diff::Diff;
use jiff::Timestamp;

use crate::engine::is_irreversible;

/// How long an operation may stay pending before it fails. A later start would surprise the requester.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A transition that the operation's state does not allow.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidTransition(String);

fn ensure(allowed: bool, operation: &Operation, problem: &str) -> Result<(), InvalidTransition> {
    if allowed {
        Ok(())
    } else {
        Err(InvalidTransition(format!("{} {problem}", operation.name())))
    }
}

fn ensure_awaiting(operation: &Operation) -> Result<(), InvalidTransition> {
    ensure(
        operation.status.state == OperationState::Awaiting,
        operation,
        "is not awaiting approval",
    )
}

fn ensure_interruptible(operation: &Operation) -> Result<(), InvalidTransition> {
    ensure(
        !operation.status.state.is_finished(),
        operation,
        "has finished",
    )?;
    ensure(
        !is_irreversible(&operation.status),
        operation,
        "is past its point of no return; wait for it to finish",
    )
}

/// Creates an operation. If `approval_ttl` is given, the operation awaits approval for that long; otherwise it is
/// pending at once. `summary` is the text that the approver reads.
pub fn request(
    name: &str,
    spec: OperationSpec,
    summary: &str,
    approval_ttl: Option<Duration>,
    now: Timestamp,
) -> Operation {
    let approval = approval_ttl.map(|ttl| Approval {
        changes: Diff::new(),
        data_loss: None,
        expires_at: now + ttl,
        by: None,
    });
    let state = if approval.is_some() {
        OperationState::Awaiting
    } else {
        OperationState::Pending
    };

    let mut status = OperationStatus {
        state,
        approval,
        ..OperationStatus::default()
    };
    status.log(
        "requested",
        format!("requested by {}: {summary}", spec.requested_by),
        now,
    );

    Operation::new(name, spec, status)
}

/// Grants four-eyes approval. Fails for the requester and after the approval's deadline.
pub fn approve(
    operation: &mut Operation,
    by: &str,
    now: Timestamp,
) -> Result<(), InvalidTransition> {
    ensure_awaiting(operation)?;
    let problem = format!("was requested by {by}; another operator must approve it");
    ensure(operation.spec.requested_by != by, operation, &problem)?;

    let valid = operation
        .status
        .approval
        .clone()
        .filter(|approval| now < approval.expires_at);
    ensure(
        valid.is_some(),
        operation,
        "was not approved in time; request it again",
    )?;
    operation.status.approval = valid.map(|approval| Approval {
        by: Some(by.to_owned()),
        ..approval
    });
    operation.status.state = OperationState::Pending;
    operation
        .status
        .log("approved", format!("approved by {by}"), now);

    Ok(())
}

/// Rejects an operation that awaits approval, or withdraws it if `by` is the requester. `explanation` may be empty.
pub fn reject(
    operation: &mut Operation,
    by: &str,
    explanation: &str,
    now: Timestamp,
) -> Result<(), InvalidTransition> {
    ensure_awaiting(operation)?;
    let (state, event) = if operation.spec.requested_by == by {
        (OperationState::Cancelled, "withdrawn")
    } else {
        (OperationState::Rejected, "rejected")
    };
    let reason = if explanation.is_empty() {
        format!("{event} by {by}; nothing was changed")
    } else {
        format!("{event} by {by}; nothing was changed; the reason is: {explanation}")
    };
    operation.status.finish(state, event, reason, now);

    Ok(())
}

/// Cancels an operation that has not reached its point of no return. An operation that has not started ends at once; a
/// running operation is rolled back by its driver.
pub fn cancel(
    operation: &mut Operation,
    by: &str,
    now: Timestamp,
) -> Result<(), InvalidTransition> {
    ensure_interruptible(operation)?;
    let status = &mut operation.status;
    let reason = format!("cancelled by {by}");
    if status.state != OperationState::Running {
        let reason = format!("{reason}; nothing was changed");
        status.finish(OperationState::Cancelled, "cancelled", reason, now);
    } else if status.abort.is_none() {
        status.log("cancelling", &reason, now);
        status.abort = Some(reason);
        status.cancelled_by = Some(by.to_owned());
    }

    Ok(())
}

/// Pauses an approved operation before its point of no return. An attempt in progress is not interrupted.
pub fn pause(operation: &mut Operation, by: &str, now: Timestamp) -> Result<(), InvalidTransition> {
    ensure_interruptible(operation)?;
    ensure(
        operation.status.state != OperationState::Awaiting,
        operation,
        "is awaiting approval",
    )?;
    ensure(
        operation.status.abort.is_none(),
        operation,
        "is rolling back",
    )?;

    if !std::mem::replace(&mut operation.status.paused, true) {
        operation
            .status
            .log("paused", format!("paused by {by}"), now);
    }

    Ok(())
}

/// Resumes a paused operation and restarts its step's timeout.
pub fn resume(
    operation: &mut Operation,
    by: &str,
    now: Timestamp,
) -> Result<(), InvalidTransition> {
    ensure(
        !operation.status.state.is_finished(),
        operation,
        "has finished",
    )?;
    if std::mem::take(&mut operation.status.paused) {
        operation
            .status
            .log("resumed", format!("resumed by {by}"), now);
        if let Some(step) = &mut operation.status.step {
            step.since = now;
        }
    }

    Ok(())
}

/// Cancels an operation that was not approved in time, and fails an operation that was not started in time. Returns
/// true if the operation has been ended.
pub fn expire(status: &mut OperationStatus, now: Timestamp) -> bool {
    let reason = match (status.state, &status.approval, status.events.last()) {
        (OperationState::Awaiting, Some(approval), _) if now >= approval.expires_at => {
            format!("not approved by {:.0}", approval.expires_at)
        }
        (OperationState::Pending, _, Some(event))
            if !status.paused && now >= event.at + START_TIMEOUT =>
        {
            format!(
                "not started within {} s; check that its executor is running",
                START_TIMEOUT.as_secs()
            )
        }
        _ => return false,
    };

    let state = match status.state {
        OperationState::Awaiting => OperationState::Cancelled,
        _ => OperationState::Failed,
    };
    status.finish(state, "expired", reason, now);

    true
}

/// Merges the status that a remote driver reports into the stored operation. Repeating a report has no further effect
/// while the operation runs.
///
/// The driver cannot change the approval, and cannot clear a pause or a cancellation. While the operation is paused or
/// cancelled, the driver cannot pass the point of no return.
pub fn merge(
    operation: &mut Operation,
    reported: OperationStatus,
    now: Timestamp,
) -> Result<(), InvalidTransition> {
    ensure(
        operation.status.state != OperationState::Awaiting,
        operation,
        "is awaiting approval",
    )?;
    ensure(
        !operation.status.state.is_finished(),
        operation,
        "has finished",
    )?;

    let expired = expire(&mut operation.status.clone(), now) && !reported.state.is_unsuccessful();
    ensure(
        !expired,
        operation,
        "was not started in time; request it again",
    )?;

    let status = &mut operation.status;
    let interrupted = status.paused || status.abort.is_some();
    if !(interrupted && is_irreversible(&reported)) {
        status.step = reported.step;
    }

    status.abort = status.abort.take().or(reported.abort);
    status.result = reported.result;
    for event in reported.events {
        if !status.events.contains(&event) {
            status.events.push(event);
        }
    }

    // A driver that stops for a cancellation sees only that its step did not complete.
    let is_cancelled = reported.state == OperationState::Failed && status.cancelled_by.is_some();
    status.set_state(if is_cancelled {
        OperationState::Cancelled
    } else {
        reported.state
    });

    Ok(())
}
