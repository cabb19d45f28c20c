//! Runs each command as a job, which another command or the closing of the replica can cancel.

use std::sync::Arc;

use dujiang_database::command::Command;
use dujiang_postgres::PostgresError;
use dujiang_service::lock;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::state::{Job, Maintenance};

impl Maintenance {
    /// Starts a control plane command on the replica as a background job, which can be cancelled. The returned handle
    /// yields the command's JSON result.
    pub(crate) fn start_job(
        self: Arc<Self>,
        command: Command,
    ) -> JoinHandle<Result<Value, PostgresError>> {
        let (running, ended) = oneshot::channel();
        let maintenance = Arc::clone(&self);
        let executed = command.clone();

        // The lock is taken first, so that no job runs without being listed.
        let mut jobs = lock(&self.jobs);
        let handle = tokio::spawn(async move {
            let _running = running;
            Box::pin(maintenance.execute(executed)).await
        });

        jobs.retain(|job| !job.task.is_finished());
        jobs.push(Job {
            command,
            task: handle.abort_handle(),
            ended,
        });
        handle
    }

    /// Aborts the selected jobs, which kills their programs, and waits until they have ended.
    pub(super) async fn cancel_jobs(&self, select: impl Fn(&Command) -> bool) {
        let selected: Vec<Job> = lock(&self.jobs)
            .extract_if(.., |job| select(&job.command))
            .collect();

        for job in selected {
            job.task.abort();
            let _ = job.ended.await;
        }
    }
}
