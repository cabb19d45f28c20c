//! Runs the steps of an operation in order, with timeouts, rollback and resumption after a crash.
//!
//! An operation has effects outside the store, and its executor can crash at any time. The engine therefore saves a
//! step as current *before* running the step. After a crash the current step runs again, so steps and undos must be
//! idempotent. If a step fails, that step and all earlier steps are undone in reverse order. From the step that is
//! marked as the point of no return, nothing is undone, and a failing step is retried until its timeout.
//!
//! For example, a workflow has the steps `copy`, `verify` and `switch`, and `switch` is the point of no return. A crash
//! during `copy` makes `copy` run again. If `verify` fails, `verify` and `copy` are undone, and the operation fails. If
//! `switch` fails, the next call of [`drive`] retries `switch`.

use std::fmt::Display;
use std::time::Duration;

use dujiang_api::operation::{CurrentStep, Operation, OperationState, OperationStatus};
use jiff::Timestamp;

/// The declaration of a step. `S` is the workflow's own step enum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step<S> {
    /// The value of the workflow's step enum, by which the driver knows which step to run or undo.
    pub id: S,
    /// The name stored in `status.step`; unique within the workflow.
    pub name: &'static str,
    /// How long the step may keep waiting or retrying. The engine checks the timeout only between attempts, so a driver
    /// whose step blocks must also apply the timeout to that call.
    pub timeout: Option<Duration>,
    /// Marks the point of no return: once this step is current, nothing is undone.
    pub irreversible: bool,
    /// Whether the step keeps running while the operation is paused, so that the step can still fail. The step must not
    /// complete during a pause.
    pub runs_while_paused: bool,
}

impl<S: Copy> Step<S> {
    /// Declares a workflow step that can be undone and has no timeout. `name` is stored in the operation's status.
    pub const fn new(id: S, name: &'static str) -> Self {
        Self {
            id,
            name,
            timeout: None,
            irreversible: false,
            runs_while_paused: false,
        }
    }

    /// Returns this step with a limit, in seconds, on how long it may keep waiting or retrying.
    #[must_use]
    pub const fn timeout_s(self, seconds: u64) -> Self {
        Self {
            timeout: Some(Duration::from_secs(seconds)),
            ..self
        }
    }

    /// Returns this step, marked so that it keeps running while its operation is paused, and so can still fail. The
    /// step must not complete during a pause.
    #[must_use]
    pub const fn while_paused(self) -> Self {
        Self {
            runs_while_paused: true,
            ..self
        }
    }

    /// Marks this step as the point of no return.
    #[must_use]
    pub const fn point_of_no_return(self) -> Self {
        Self {
            irreversible: true,
            ..self
        }
    }
}

/// The result of one attempt at a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// The step is complete.
    Done,
    /// The step must be run again later. Its changes to the operation are saved.
    Waiting,
}

/// The interface through which the workflow engine acts on the outside world: reading the clock, running and undoing
/// steps, and saving the operation.
#[expect(async_fn_in_trait, reason = "drivers need not be Send")]
pub trait Driver {
    /// The enum whose variants identify the steps of the workflow that this driver runs.
    type Step: Copy;
    /// The error that running or undoing a step, or saving the operation, can return.
    type Error: Display;

    /// Returns the current wall-clock time, with which the engine dates events and checks the timeouts of steps.
    fn now(&self) -> Timestamp;

    /// Makes one attempt at a step, and returns whether the step is done or must be run again later. An error rolls the
    /// operation back, unless it is past its point of no return. Must be idempotent, because a crash repeats the step.
    async fn run(
        &mut self,
        step: &Step<Self::Step>,
        operation: &mut Operation,
    ) -> Result<Progress, Self::Error>;

    /// Reverts a step that may have run fully, partly or not at all. Must be idempotent.
    ///
    /// An undo that can never succeed finishes the operation as failed. The earlier steps are then not undone.
    async fn undo(
        &mut self,
        step: &Step<Self::Step>,
        operation: &mut Operation,
    ) -> Result<(), Self::Error>;

    /// Persists the operation, and updates it with any concurrent pause or cancellation.
    async fn save(&mut self, operation: &mut Operation) -> Result<(), Self::Error>;
}

/// Starts or resumes an operation and runs it until it finishes, waits, is paused or needs approval.
///
/// # Errors
/// A step's error is returned after all started steps are undone in reverse order and the operation is saved as failed.
/// Past the point of no return the step instead stays current, to be retried until its timeout. After an error of `undo`
/// or `save`, reload the operation and call this again.
pub async fn drive<D: Driver>(
    steps: &[Step<D::Step>],
    driver: &mut D,
    operation: &mut Operation,
) -> Result<(), D::Error> {
    let mut result = Ok(());
    while is_runnable(steps, &operation.status) {
        let status = &mut operation.status;
        match (
            position(steps, status),
            status.step.clone(),
            status.abort.clone(),
        ) {
            (_, None, None) => advance(steps, status, driver.now()),
            (_, None, Some(reason)) => finish_rollback(status, reason, driver.now()),
            (None, Some(current), _) => {
                let reason = format!(
                    "this version has no step {:?}; nothing was undone",
                    current.name
                );
                status.fail("failed", reason, driver.now());
            }
            (Some(index), Some(current), Some(reason)) if !current.irreversible => {
                driver.undo(&steps[index], operation).await?;
                match index.checked_sub(1) {
                    _ if operation.status.state.is_finished() => {}
                    Some(previous) => enter(steps, previous, &mut operation.status, driver.now()),
                    None => finish_rollback(&mut operation.status, reason, driver.now()),
                }
            }
            (Some(index), Some(current), _) => {
                let step = &steps[index];
                let before = status.clone();
                let outcome = driver.run(step, operation).await;
                let status = &mut operation.status;
                let now = driver.now();
                match (
                    outcome,
                    step.timeout
                        .filter(|timeout| now >= current.since + *timeout),
                ) {
                    (Ok(Progress::Done), _) => advance(steps, status, now),
                    (Ok(Progress::Waiting), None) if *status == before => return Ok(()),
                    (Ok(Progress::Waiting), None) => return driver.save(operation).await,
                    (Ok(Progress::Waiting), Some(timeout)) => {
                        abort(
                            status,
                            format!("step {} timed out after {} s", step.name, timeout.as_secs()),
                            now,
                        );
                    }
                    (Err(error), None) if current.irreversible => return Err(error),
                    (Err(error), _) => {
                        abort(status, error.to_string(), now);
                        result = Err(error);
                    }
                }
            }
        }

        driver.save(operation).await?;
    }

    result
}

/// Enters the first step or the next one, or marks the operation as succeeded after the last. An operation that has
/// finished or must roll back is left unchanged.
pub fn advance<S>(steps: &[Step<S>], status: &mut OperationStatus, now: Timestamp) {
    if status.state.is_finished() || (status.abort.is_some() && !is_irreversible(status)) {
        return;
    }

    let next = position(steps, status).map_or(0, |index| index + 1);
    if next < steps.len() {
        enter(steps, next, status, now);
    } else {
        status.set_state(OperationState::Succeeded);
    }
}

/// True if the operation has reached or passed its point of no return.
pub(crate) fn is_irreversible(status: &OperationStatus) -> bool {
    status.step.as_ref().is_some_and(|step| step.irreversible)
}

fn is_runnable<S>(steps: &[Step<S>], status: &OperationStatus) -> bool {
    matches!(
        status.state,
        OperationState::Pending | OperationState::Running
    ) && (!status.paused
        || status.abort.is_some()
        || position(steps, status).is_some_and(|index| steps[index].runs_while_paused))
}

fn position<S>(steps: &[Step<S>], status: &OperationStatus) -> Option<usize> {
    let current = status.step.as_ref()?;
    steps.iter().position(|step| step.name == current.name)
}

fn enter<S>(steps: &[Step<S>], index: usize, status: &mut OperationStatus, since: Timestamp) {
    let irreversible = steps[..=index].iter().any(|step| step.irreversible);
    status.state = OperationState::Running;
    status.step = Some(CurrentStep {
        name: steps[index].name.to_owned(),
        since,
        irreversible,
    });
}

fn finish_rollback(status: &mut OperationStatus, reason: String, now: Timestamp) {
    let state = match status.cancelled_by {
        Some(_) => OperationState::Cancelled,
        None => OperationState::Failed,
    };
    status.finish(state, state.as_str(), reason, now);
}

fn abort(status: &mut OperationStatus, reason: String, now: Timestamp) {
    if is_irreversible(status) {
        status.fail(
            "failed",
            format!("{reason}; past the point of no return, so nothing was undone"),
            now,
        );
    } else {
        status.abort.get_or_insert(reason);
    }
}
