//! The leader's background task for operations: drives their steps, expires them, and prunes old ones.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::Code;
use dujiang_api::operation::Operation;
use dujiang_cache::Transaction;
use dujiang_workflow::{Driver, Progress, Step};
use jiff::Timestamp;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::submission;
use super::workflow::{Context, Execution, Registration, lookup};
use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Interval at which waiting steps are retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one attempt at a step.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// Finished operations retained: years of history in a few MiB.
const FINISHED_MAX: usize = 2_000;
const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// Runs a registered workflow against the store. Each step's writes commit atomically with its completion.
pub struct ServerDriver {
    entry: Registration,
    ctx: Context,
    /// Spans one attempt at a step and its commit. After a conflict, the step is repeated.
    transaction: Transaction,
    undoing: bool,
}

impl ServerDriver {
    /// The driver and the steps for an operation type.
    pub fn new(app: &App, kind: &str) -> ApiResult<(Self, Vec<Step<usize>>)> {
        let entry = lookup(app, kind)?;
        Ok((
            Self {
                entry: entry.clone(),
                ctx: Context::new(app),
                transaction: Transaction::new(),
                undoing: false,
            },
            entry.steps.clone(),
        ))
    }

    fn reset(&mut self, undoing: bool) {
        self.ctx = Context::new(&self.ctx.app);
        self.transaction = Transaction::new();
        self.undoing = undoing;
    }
}

impl Driver for ServerDriver {
    type Step = usize;
    type Error = String;

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    async fn run(
        &mut self,
        step: &Step<usize>,
        operation: &mut Operation,
    ) -> Result<Progress, String> {
        self.reset(false);
        let before = operation.status.clone();
        let problem = match timeout(
            ATTEMPT_TIMEOUT,
            self.transaction
                .run(self.entry.workflow.run(&mut self.ctx, step.id, operation)),
        )
        .await
        {
            Ok(Ok(progress)) => return Ok(progress),
            Ok(Err(error)) => error.0,
            Err(_) => ApiError::new(Code::Internal, "the attempt timed out").0,
        };

        let has_conflicted = self.transaction.has_conflicted();
        self.reset(false);
        operation.status = before;
        if problem.status < 500 && !has_conflicted {
            return Err(problem.detail);
        }

        tracing::warn!(
            operation = operation.name(),
            step = step.name,
            error = problem.detail,
            "retrying step"
        );
        Ok(Progress::Waiting)
    }

    async fn undo(&mut self, step: &Step<usize>, operation: &mut Operation) -> Result<(), String> {
        self.reset(true);
        self.ctx.operation_uid.clone_from(&operation.metadata.uid);
        self.ctx
            .operation_result
            .clone_from(&operation.status.result);

        let attempt = self
            .entry
            .workflow
            .undo(&mut self.ctx, step.id, &operation.spec.params);
        timeout(ATTEMPT_TIMEOUT, self.transaction.run(attempt))
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.0.detail)
    }

    async fn save(&mut self, operation: &mut Operation) -> Result<(), String> {
        if operation.status.abort.is_some() && !self.undoing {
            // Discard the writes of the aborted step.
            self.reset(false);
        }

        if self.ctx.txn.writes.is_empty() {
            // Recording progress depends on nothing that the step has read.
            self.transaction = Transaction::new();
        }
        self.transaction
            .run(self.ctx.commit(operation))
            .await
            .map_err(|error| error.0.detail)
    }
}

/// Runs until the server stops.
pub(crate) async fn run(app: App) {
    tokio::join!(reconcile_all(&app), prune_periodically(&app));
}

/// Runs at most one task per operation. A task that started from a stale copy fails its revision check.
async fn reconcile_all(app: &App) {
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::<_, AbortHandle>::new();
    let mut changes = app.cache.watch();
    loop {
        let _ = timeout(RETRY_INTERVAL, changes.changed()).await;
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());
        if app.leader.term().is_none() {
            tasks.abort_all();
            continue;
        }

        for (id, operation) in &app.cache().operations {
            running
                .entry(id.clone())
                .or_insert_with(|| tasks.spawn(reconcile(app.clone(), operation.clone())));
        }
    }
}

async fn reconcile(app: App, mut operation: Operation) {
    let Ok((mut driver, steps)) = ServerDriver::new(&app, &operation.spec.kind) else {
        return;
    };

    let result = if dujiang_workflow::expire(&mut operation.status, Timestamp::now()) {
        driver.save(&mut operation).await
    } else if driver.entry.execution == Execution::Remote {
        Ok(())
    } else {
        dujiang_workflow::drive(&steps, &mut driver, &mut operation).await
    };

    if let Err(error) = result {
        tracing::warn!(
            operation = operation.name(),
            error,
            "operation did not advance"
        );
    }

    drop(driver);
    // Wait for the cache to catch up, or the next task would repeat a completed step.
    let _ = app.cache.reach(operation.metadata.revision).await;
}

async fn prune_periodically(app: &App) {
    let mut tick = interval(PRUNE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        if app.leader.term().is_some()
            && let Err(error) = prune(app).await
        {
            tracing::warn!(error = error.0.detail, "cannot delete old operations");
        }
    }
}

async fn prune(app: &App) -> ApiResult<()> {
    for operation in surplus(submission::list(app).await?, FINISHED_MAX) {
        // Finished operations never change, so a conflict means that it is already deleted.
        let _ = app
            .store()
            .delete_if(&operation.key(), operation.metadata.revision)
            .await?;
    }
    Ok(())
}

/// The finished operations other than the newest `keep`.
fn surplus(mut operations: Vec<Operation>, keep: usize) -> Vec<Operation> {
    operations.retain(|operation| operation.status.state.is_finished());
    operations.sort_by_key(|operation| operation.metadata.revision);
    operations.truncate(operations.len().saturating_sub(keep));
    operations
}

#[cfg(test)]
mod tests {
    use dujiang_api::operation::OperationState::{Failed, Pending, Running, Succeeded};
    use dujiang_api::operation::{Drain, OperationSpec, OperationStatus};
    use dujiang_api::{DcId, Revision};

    use super::*;

    #[test]
    fn prunes_only_oldest_finished() {
        let spec = OperationSpec::new(&Drain {
            dc: DcId::new("a").unwrap(),
        });
        let all = [
            (5, Succeeded),
            (1, Running),
            (2, Pending),
            (3, Failed),
            (4, Succeeded),
        ]
        .map(|(revision, state)| {
            let status = OperationStatus {
                state,
                ..OperationStatus::default()
            };
            Operation::new("op", spec.clone(), status).with_revision(Revision(revision))
        });

        let revisions = |keep| {
            surplus(all.to_vec(), keep)
                .iter()
                .map(|operation| operation.metadata.revision.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(revisions(3), Vec::<u64>::new());
        assert_eq!(revisions(1), [3, 4]);
        assert_eq!(revisions(0), [3, 4, 5]);
    }
}
