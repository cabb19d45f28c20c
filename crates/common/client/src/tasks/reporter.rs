//! Keeps one control server's copy of the host's work report current.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dujiang_assignment::{TaskState, WorkReport};
use dujiang_types::HostId;
use dujiang_types::error::chain;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use super::runner::{Executor, States, TaskRunner};
use crate::{Client, Method};

/// How often the databases are compared with the last report, and a failed report is repeated.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which a server reads a body.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// Shared by all reporters, so that a server does not discard the reports of one that replaces another.
static NEXT_SEQUENCE: AtomicU64 = AtomicU64::new(1);

/// Reports to one server, so that a slow one delays no other.
pub struct WorkReporter {
    server: Client,
    path: String,
    executor: Arc<dyn Executor>,
    states: watch::Receiver<States>,
    last: WorkReport,
}

impl WorkReporter {
    /// `server` has a single endpoint, and `session` is that of the agent's other reports.
    pub fn new(runner: &TaskRunner, server: Client, host: &HostId, session: &str) -> Self {
        Self {
            server,
            path: format!("/v1/agents/{host}/assignment/report"),
            executor: Arc::clone(&runner.executor),
            states: runner.states.subscribe(),
            last: WorkReport {
                session: session.to_owned(),
                ..WorkReport::default()
            },
        }
    }

    /// Sends the report whenever it changes or `requested` is notified, until the runner is dropped.
    pub async fn run(mut self, requested: Arc<Notify>) {
        let mut is_due = true;
        loop {
            is_due |= self.update();
            if is_due {
                is_due = !self.send().await;
            }

            tokio::select! {
                () = requested.notified() => is_due = true,
                () = sleep(CHECK_INTERVAL) => {}
                changed = self.states.changed() => if changed.is_err() {
                    return;
                },
            }
        }
    }

    /// Returns whether the report has changed.
    fn update(&mut self) -> bool {
        // In this order, the databases show the effect of every finished task.
        let tasks = self.states.borrow_and_update().clone();
        let databases = self.executor.databases();
        let storage = self.executor.storage();
        let has_changed = tasks != self.last.tasks
            || storage != self.last.storage
            || databases != self.last.databases;

        self.last.tasks = tasks;
        self.last.databases = databases;
        self.last.storage = storage;
        has_changed
    }

    /// Returns whether the server has accepted the report.
    async fn send(&mut self) -> bool {
        self.last.sequence = NEXT_SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let report = WorkReport {
            session: self.last.session.clone(),
            sequence: self.last.sequence,
            tasks: smallest_first(&self.last.tasks, WorkReport::BYTES_MAX / 2),
            databases: self.last.databases.clone(),
            storage: self.last.storage.clone(),
        };

        let request = self
            .server
            .request(Method::POST, &self.path)
            .timeout(SEND_TIMEOUT)
            .body(&report);

        // The reports that renew leases already warn of an unreachable server.
        let result = request.send().await;
        if let Err(error) = &result {
            tracing::debug!(
                url = self.server.endpoint(),
                error = chain(error),
                "cannot send the work report"
            );
        }

        result.is_ok()
    }
}

/// Reports the states that exceed `bytes_max` as running, until others are acknowledged. A server refuses an oversized
/// report as a whole, so one unit's large results would otherwise withhold the outcomes of all tasks on the host.
fn smallest_first(states: &States, bytes_max: usize) -> States {
    let size = |state: &TaskState| serde_json::to_vec(state).map_or(0, |json| json.len());
    let mut sizes: Vec<(usize, &String)> =
        states.iter().map(|(id, state)| (size(state), id)).collect();
    sizes.sort_unstable();

    let mut reported = states.clone();
    let mut total = 0;
    for (bytes, id) in sizes {
        total += bytes;
        if total > bytes_max {
            reported.insert(id.clone(), Arc::new(TaskState::Running(Value::Null)));
        }
    }

    reported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_results_wait_for_each_other_and_withhold_no_small_one() {
        let task = |id: &str, bytes: usize| {
            (
                id.to_owned(),
                Arc::new(TaskState::Succeeded("x".repeat(bytes).into())),
            )
        };
        let states = States::from([task("a", 600), task("b", 600), task("c", 1)]);

        let reported = smallest_first(&states, 1_000);
        assert_eq!(
            ["a", "b", "c"].map(|id| reported[id].is_finished()),
            [true, false, true]
        );
    }
}
