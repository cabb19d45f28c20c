//! Fault injection for workflow tests: fails and repeats every step, and repeats every undo.

use std::collections::VecDeque;

use dujiang_api::operation::{Operation, OperationState};
use jiff::Timestamp;

use crate::engine::{Driver, Progress, Step, drive};

/// Calls of [`drive`] within which an operation must finish.
const ROUNDS_MAX: usize = 10_000;

/// An injected fault, or an error of the driver under test.
#[derive(Debug, thiserror::Error)]
enum FaultError {
    #[error("injected failure")]
    Failure,
    #[error("injected crash")]
    Crash,
    #[error("{0}")]
    Driver(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The test makes the workflow's step fail before the step has done anything.
    FailBefore,
    /// The test runs the workflow's step, and then reports a failure although the step has had its effects.
    FailAfter,
    /// The step runs, and the process crashes before saving, so the step is repeated.
    Crash,
}

const FAULTS: [Fault; 3] = [Fault::FailBefore, Fault::FailAfter, Fault::Crash];

struct FaultyDriver<'a, D> {
    inner: &'a mut D,
    /// The faults that are still to come, in order.
    faults: VecDeque<(&'static str, Fault)>,
    crashed: bool,
    saved: Operation,
}

impl<D> FaultyDriver<'_, D> {
    /// Whether the next planned fault is `fault` at `step`. If so, that fault is removed from the plan.
    fn injects(&mut self, step: &'static str, fault: Fault) -> bool {
        self.faults.front() == Some(&(step, fault)) && self.faults.pop_front().is_some()
    }
}

impl<D: Driver> Driver for FaultyDriver<'_, D> {
    type Step = D::Step;
    type Error = FaultError;

    fn now(&self) -> Timestamp {
        self.inner.now()
    }

    async fn run(
        &mut self,
        step: &Step<D::Step>,
        operation: &mut Operation,
    ) -> Result<Progress, FaultError> {
        if self.injects(step.name, Fault::FailBefore) {
            return Err(FaultError::Failure);
        }

        let progress = self
            .inner
            .run(step, operation)
            .await
            .map_err(|error| FaultError::Driver(error.to_string()))?;
        if progress == Progress::Done {
            if self.injects(step.name, Fault::FailAfter) {
                return Err(FaultError::Failure);
            }
            self.crashed = self.injects(step.name, Fault::Crash);
        }

        Ok(progress)
    }

    async fn undo(
        &mut self,
        step: &Step<D::Step>,
        operation: &mut Operation,
    ) -> Result<(), FaultError> {
        self.inner
            .undo(step, &mut operation.clone())
            .await
            .map_err(|error| FaultError::Driver(error.to_string()))?;
        self.inner
            .undo(step, operation)
            .await
            .map_err(|error| FaultError::Driver(error.to_string()))
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), FaultError> {
        if std::mem::take(&mut self.crashed) {
            return Err(FaultError::Crash);
        }

        self.inner
            .save(operation)
            .await
            .map_err(|error| FaultError::Driver(error.to_string()))?;
        self.saved = operation.clone();
        Ok(())
    }
}

/// Tests a workflow by running it three times for each step: the step fails before its effect, fails after its effect,
/// and is repeated after a crash.
///
/// `setup` returns a fresh driver and an approved operation. `verify` receives both once the operation has finished.
/// `verify` should assert that a successful operation took effect exactly once, and a failed operation not at all.
///
/// # Panics
/// If a step is never reached, or the outcome is wrong: only a failure before the point of no return may fail the
/// operation.
pub async fn check_every_step<D: Driver>(
    steps: &[Step<D::Step>],
    mut setup: impl AsyncFnMut() -> (D, Operation),
    mut verify: impl AsyncFnMut(D, Operation),
) {
    for plan in FaultPlan::separate(steps) {
        let (mut driver, operation) = setup().await;
        let finished = plan.run(steps, &mut driver, operation).await;
        verify(driver, finished).await;
    }
}

/// The faults to inject into one operation, and its expected outcome.
#[derive(Debug)]
pub struct FaultPlan {
    faults: Vec<(&'static str, Fault)>,
    succeeds: bool,
}

impl FaultPlan {
    /// Builds one test plan for each combination of a workflow step and an injected fault: a failure before the step, a
    /// failure after it, or a crash. Each plan records whether the operation must still succeed.
    fn separate<S>(steps: &[Step<S>]) -> Vec<Self> {
        let mut plans = Vec::new();
        let mut irreversible = false;
        for step in steps {
            irreversible |= step.irreversible;
            plans.extend(FAULTS.map(|fault| Self {
                faults: vec![(step.name, fault)],
                succeeds: irreversible || fault == Fault::Crash,
            }));
        }

        plans
    }

    /// Arranges the faults of [`check_every_step`] into plans that can run one after another on the same fixture.
    ///
    /// Every plan but the last ends in a rollback. The last plan has all the faults that an operation must survive, and
    /// its success also shows that the rollbacks left nothing in the way.
    pub fn sequence<S>(steps: &[Step<S>]) -> Vec<Self> {
        let (survivable, mut plans): (Vec<_>, Vec<_>) = Self::separate(steps)
            .into_iter()
            .partition(|plan| plan.succeeds);
        plans.push(Self {
            faults: survivable
                .into_iter()
                .flat_map(|plan| plan.faults)
                .collect(),
            succeeds: true,
        });

        plans
    }

    /// Drives an approved operation to its end, and returns it. Panics if a fault is not reached or the outcome is wrong.
    pub async fn run<D: Driver>(
        &self,
        steps: &[Step<D::Step>],
        driver: &mut D,
        operation: Operation,
    ) -> Operation {
        let mut driver = FaultyDriver {
            inner: driver,
            faults: self.faults.iter().copied().collect(),
            crashed: false,
            saved: operation,
        };
        let mut result = Ok(());

        for _ in 0..ROUNDS_MAX {
            let mut operation = driver.saved.clone();
            if operation.status.state.is_finished() {
                break;
            }
            result = drive(steps, &mut driver, &mut operation).await;
        }

        let expected = if self.succeeds {
            OperationState::Succeeded
        } else {
            OperationState::Failed
        };
        assert_eq!(
            (driver.faults.front(), driver.saved.status.state),
            (None, expected),
            "{self:?}: {result:?}, {:?}",
            driver.saved
        );

        driver.saved
    }
}
