//! Keeps one control server's copy of the host's work report current.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::HostId;
use dujiang_api::error::chain;
use dujiang_assignment::WorkReport;
use dujiang_client::{Client, Method};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::runner::{Executor, States, TaskRunner};

/// How often the databases are compared with the last report, and a failed report is repeated.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time in which a server reads a body.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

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
            path: format!("/v1/agents/{host}/work/report"),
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
        let has_changed = tasks != self.last.tasks || databases != self.last.databases;

        self.last.tasks = tasks;
        self.last.databases = databases;
        has_changed
    }

    /// Returns whether the server has accepted the report.
    async fn send(&mut self) -> bool {
        self.last.sequence += 1;
        let request = self
            .server
            .request(Method::POST, &self.path)
            .timeout(SEND_TIMEOUT)
            .body(&self.last);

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
