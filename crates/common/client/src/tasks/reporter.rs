//! Keeps one control server's copy of the host's work report current.

use std::collections::BTreeSet;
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

/// How often the reporter checks whether the host's state differs from the last report, and retries a report that
/// failed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for sending one report. It matches the time that a server allows for reading a request body.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The next sequence number of a work report. All reporters share the counter, so that a server does not discard a new
/// reporter's reports as older than the reports of the reporter that it replaces.
static NEXT_SEQUENCE: AtomicU64 = AtomicU64::new(1);

/// Sends the host's work report (task states, databases and storage) to one control server. Each server has its own
/// reporter, so that a slow server does not delay the reports to the others.
pub struct WorkReporter {
    server: Client,
    path: String,
    executor: Arc<dyn Executor>,
    states: watch::Receiver<States>,
    commands: watch::Receiver<BTreeSet<String>>,
    last: WorkReport,
}

impl WorkReporter {
    /// Creates a reporter for the tasks of `runner`. `server` must have a single endpoint, and `session` must be the
    /// session ID that the agent uses in its other reports.
    pub fn new(runner: &TaskRunner, server: Client, host: &HostId, session: &str) -> Self {
        Self {
            server,
            path: format!("/v1/agents/{host}/assignment/report"),
            executor: Arc::clone(&runner.executor),
            states: runner.states.subscribe(),
            commands: runner.commands.subscribe(),
            last: WorkReport {
                session: session.to_owned(),
                ..WorkReport::default()
            },
        }
    }

    /// Sends the host's work report to the control server at the start, whenever the report changes, and whenever
    /// `requested` is notified. Retries a failed report, and returns when the task runner is dropped.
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

    /// Refreshes the report from the current task states, databases, storage and addresses. Returns whether the report
    /// has changed.
    fn update(&mut self) -> bool {
        // Read the tasks before the databases, so that the reported databases show the effect of every task reported as
        // finished.
        let mut tasks = self.states.borrow_and_update().clone();
        // A restore waits until a withdrawn command has stopped.
        for id in self.commands.borrow().iter() {
            let stopping = || Arc::new(TaskState::Running(Value::Null));
            tasks.entry(id.clone()).or_insert_with(stopping);
        }
        let databases = self.executor.databases();
        let storage = self.executor.storage();
        let addresses = self.executor.addresses();
        let has_changed = tasks != self.last.tasks
            || addresses != self.last.addresses
            || storage != self.last.storage
            || databases != self.last.databases;

        self.last.tasks = tasks;
        self.last.databases = databases;
        self.last.storage = storage;
        self.last.addresses = addresses;
        has_changed
    }

    /// Sends the current report with a new sequence number. Returns whether the server accepted the report.
    async fn send(&mut self) -> bool {
        self.last.sequence = NEXT_SEQUENCE.fetch_add(1, Ordering::Relaxed);
        let report = WorkReport {
            session: self.last.session.clone(),
            sequence: self.last.sequence,
            tasks: smallest_first(&self.last.tasks, WorkReport::BYTES_MAX / 2),
            databases: self.last.databases.clone(),
            storage: self.last.storage.clone(),
            addresses: self.last.addresses.clone(),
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

/// Fits the task states into about `bytes_max` bytes of JSON, smallest first. A state that does not fit is reported as
/// running, until the acknowledgement of other tasks makes room.
///
/// A server refuses an oversized report as a whole, so without this limit one unit's large results would withhold the
/// outcomes of all tasks on the host.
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
