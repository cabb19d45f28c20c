//! Fault injection for workflow tests: fails and repeats every step, and repeats every undo.

use dujiang_api::operation::{Operation, OperationState};
use jiff::Timestamp;

use crate::engine::{Driver, Progress, Step, drive};

/// Calls of [`drive`] within which an operation must finish.
const ROUNDS_MAX: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The step fails without running.
    FailBefore,
    /// The step runs and then fails.
    FailAfter,
    /// The step runs, and the process crashes before saving, so the step is repeated.
    Crash,
}

struct FaultyDriver<D> {
    inner: D,
    fault: Option<(&'static str, Fault)>,
    crashed: bool,
    saved: Operation,
}

impl<D: Driver> Driver for FaultyDriver<D> {
    type Step = D::Step;
    type Error = String;

    fn now(&self) -> Timestamp {
        self.inner.now()
    }

    async fn run(
        &mut self,
        step: &Step<D::Step>,
        operation: &mut Operation,
    ) -> Result<Progress, String> {
        if self
            .fault
            .take_if(|fault| *fault == (step.name, Fault::FailBefore))
            .is_some()
        {
            return Err("injected failure".to_owned());
        }

        let progress = self
            .inner
            .run(step, operation)
            .await
            .map_err(|error| error.to_string())?;
        match self
            .fault
            .take_if(|(name, _)| *name == step.name && progress == Progress::Done)
        {
            Some((_, Fault::Crash)) => self.crashed = true,
            Some(_) => return Err("injected failure".to_owned()),
            None => {}
        }

        Ok(progress)
    }

    async fn undo(
        &mut self,
        step: &Step<D::Step>,
        operation: &mut Operation,
    ) -> Result<(), String> {
        self.inner
            .undo(step, &mut operation.clone())
            .await
            .map_err(|error| error.to_string())?;
        self.inner
            .undo(step, operation)
            .await
            .map_err(|error| error.to_string())
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), String> {
        if std::mem::take(&mut self.crashed) {
            return Err("injected crash".to_owned());
        }

        self.inner
            .save(operation)
            .await
            .map_err(|error| error.to_string())?;
        self.saved = operation.clone();
        Ok(())
    }
}

/// Runs a workflow three times per step: the step fails before its effect, fails after it, and is repeated after a crash.
///
/// `setup` returns a fresh driver and an approved operation. `verify` gets them back once the operation has finished, and
/// should assert that a successful one took effect exactly once and a failed one not at all.
///
/// # Panics
/// If a step is never reached, or the outcome is wrong: only a failure before the point of no return may fail the operation.
pub async fn check_every_step<D: Driver>(
    steps: &[Step<D::Step>],
    mut setup: impl AsyncFnMut() -> (D, Operation),
    mut verify: impl AsyncFnMut(D, Operation),
) {
    let mut irreversible = false;
    for step in steps {
        irreversible |= step.irreversible;
        for fault in [Fault::FailBefore, Fault::FailAfter, Fault::Crash] {
            let (inner, saved) = setup().await;
            let mut driver = FaultyDriver {
                inner,
                fault: Some((step.name, fault)),
                crashed: false,
                saved,
            };
            let mut result = Ok(());

            for _ in 0..ROUNDS_MAX {
                let mut operation = driver.saved.clone();
                if operation.status.state.is_finished() {
                    break;
                }
                result = drive(steps, &mut driver, &mut operation).await;
            }

            let succeeds = irreversible || fault == Fault::Crash;
            let expected = if succeeds {
                OperationState::Succeeded
            } else {
                OperationState::Failed
            };
            let case = format!("{fault:?} at {}: {result:?}, {:?}", step.name, driver.saved);
            assert_eq!(
                (driver.fault, driver.saved.status.state),
                (None, expected),
                "{case}"
            );

            verify(driver.inner, driver.saved).await;
        }
    }
}
