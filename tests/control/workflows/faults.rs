//! Fails and repeats every step of a workflow, on one server with a paused clock.
//!
//! The test takes the place of the operations controller for its own operation. All other controllers keep running.

use std::time::{Duration, Instant};

use async_trait::async_trait;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_apiserver::operations::{CONTROLLER, ServerDriver};
use dujiang_control_core::operations::controller_operation;
use dujiang_harness::server::{DEADLINE, TestServer};
use dujiang_types::Scope;
use dujiang_workflow::testing::FaultPlan;
use dujiang_workflow::{Driver, Progress, Step};
use jiff::Timestamp;
use serde_json::Value;

/// The amount by which the clock's advance grows with each consecutive wait of a step, up to the agents' reporting
/// interval.
const WAIT_INCREMENT: Duration = Duration::from_millis(100);

/// The fixture for injecting faults into one workflow. All runs of the workflow share the fixture, and only the last
/// run succeeds.
#[async_trait(?Send)]
pub(crate) trait Case {
    fn server(&self) -> &TestServer;

    /// Returns the parameters of the next run, after restoring any precondition that a rollback does not.
    async fn prepare(&mut self) -> Value;

    /// An existing operation to run, instead of a new operation with the parameters from `prepare`.
    fn started(&mut self) -> Option<Operation> {
        None
    }

    /// Lets the fakes do their pending work and report. Called while a step waits.
    async fn tick(&mut self) {}

    /// The current value of the state that the workflow changes. A successful run must change the value, and a failed
    /// run must not.
    async fn effect(&self) -> Option<Value>;

    /// Whether a failed run keeps the effect of its finished steps, such as a verified backup.
    fn keeps_finished_work(&self) -> bool {
        false
    }

    /// Further assertions after each run.
    async fn verify(&mut self, _operation: &Operation) {}
}

/// Defines a test for each `name => "workflow"`, whose [`Case`] comes from `setup(workflow)`, and lists them in `KINDS`.
macro_rules! cases {
    ($setup:ident: $($(#[$attribute:meta])* $name:ident => $kind:literal),+ $(,)?) => {
        pub(crate) const KINDS: &[&str] = &[$($kind),+];

        mod survives_faults_at_every_step {
            /// Runs the fault injection for one workflow. The function is not generic, so that the tests share one copy
            /// of the runtime's code.
            #[tokio::main]
            async fn run(kind: &str) {
                let mut case = Box::pin(super::$setup(kind)).await;
                Box::pin($crate::workflows::faults::check(kind, &mut case)).await;
            }

            $(#[test]
            $(#[$attribute])*
            fn $name() {
                run($kind);
            })+
        }
    };
}
pub(crate) use cases;

/// The part of a stored record at a JSON pointer.
pub(crate) async fn stored(server: &TestServer, key: &str, pointer: &str) -> Option<Value> {
    let entry = server.app().store().get(key).await.unwrap()?;
    let record: Value = serde_json::from_slice(&entry.value).unwrap();
    record.pointer(pointer).cloned()
}

pub(crate) async fn check(kind: &str, case: &mut dyn Case) {
    let (_, steps) = ServerDriver::new(case.server().app(), kind).unwrap();
    for plan in FaultPlan::sequence(&steps) {
        let params = case.prepare().await;
        let app = case.server().app().clone();
        let (driver, _) = ServerDriver::new(&app, kind).unwrap();
        let operation = case.started().unwrap_or_else(|| {
            let spec = driver.spec(&params).unwrap();
            let mut operation = controller_operation(spec, "test", &Scope::PLATFORM, app.now());
            operation.spec = operation.spec.by("test");
            operation
        });

        app.events.exclude(CONTROLLER, operation.id());
        case.server().settle().await;
        let before = case.effect().await;

        let mut driver = CaseDriver {
            case: &mut *case,
            driver,
            waits: 0,
            started: Instant::now(),
            last_error: None,
        };
        let finished = plan.run(&steps, &mut driver, operation).await;
        drop(driver);

        case.server().settle().await;
        let after = case.effect().await;
        let succeeded = finished.status.state == OperationState::Succeeded;
        assert!(
            (after != before) == succeeded || !succeeded && case.keeps_finished_work(),
            "{plan:?} turned {before:?} into {after:?}: {finished:?}"
        );
        case.verify(&finished).await;
    }
}

/// Wraps the server's workflow driver, and lets the rest of the platform make progress between attempts.
struct CaseDriver<'a> {
    case: &'a mut dyn Case,
    driver: ServerDriver,
    /// Consecutive attempts that have not completed.
    waits: u32,
    started: Instant,
    last_error: Option<String>,
}

impl CaseDriver<'_> {
    async fn before_attempt(&mut self, operation: &mut Operation) {
        assert!(
            self.started.elapsed() < DEADLINE,
            "stuck after {:?}: {operation:?}",
            self.last_error
        );

        // The previous driver may hold a unit's lock, for which the unit controller would wait.
        let app = self.case.server().app().clone();
        (self.driver, _) = ServerDriver::new(&app, &operation.spec.kind).unwrap();

        if self.waits > 0 {
            let step_max = Duration::from_millis(app.timing().renew_ms);
            self.case
                .server()
                .pass(step_max.min(WAIT_INCREMENT * self.waits))
                .await;
            self.case.tick().await;
        }
        self.case.server().settle().await;

        // The unit controller also writes to operations, and completes their cutover steps.
        if let Some(stored) = app
            .unguarded_snapshot()
            .get::<OperationSpec>(operation.id())
            && stored.metadata.revision > operation.metadata.revision
        {
            operation.clone_from(stored);
        }
    }
}

impl Driver for CaseDriver<'_> {
    type Step = usize;
    type Error = String;

    fn now(&self) -> Timestamp {
        self.driver.now()
    }

    async fn run(
        &mut self,
        step: &Step<usize>,
        operation: &mut Operation,
    ) -> Result<Progress, String> {
        self.before_attempt(operation).await;
        if operation.status.state.is_finished() {
            return Ok(Progress::Done);
        }

        let result = self
            .driver
            .run(step, operation)
            .await
            .map_err(|error| error.to_string());
        self.waits = if result == Ok(Progress::Done) {
            0
        } else {
            self.waits + 1
        };
        self.last_error = result.clone().err();
        result
    }

    async fn undo(&mut self, step: &Step<usize>, operation: &mut Operation) -> Result<(), String> {
        self.before_attempt(operation).await;

        let result = self
            .driver
            .undo(step, operation)
            .await
            .map_err(|error| error.to_string());
        self.waits = if result.is_ok() { 0 } else { self.waits + 1 };
        self.last_error = result.clone().err();
        result
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), String> {
        self.driver
            .save(operation)
            .await
            .map_err(|error| error.to_string())
    }
}
