//! Runs each command of the control plane as a background job, which its caller polls by ID.

use std::sync::Arc;
use std::time::Duration;

use dujiang_database::command::{Command, JobRequest, JobState};
use dujiang_service::lock;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::state::{Job, Maintenance};

/// How long a poll waits for the outcome.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// An outcome that is not polled for this long is dropped.
const OUTCOME_RETENTION: Duration = Duration::from_secs(3600);

impl Maintenance {
    /// Starts the job unless it exists, and returns its state. An outcome is returned once.
    pub(crate) async fn poll(self: &Arc<Self>, JobRequest { id, command }: JobRequest) -> JobState {
        let mut state = {
            let mut jobs = lock(&self.jobs);
            let job = jobs
                .entry(id.clone())
                .or_insert_with(|| self.spawn(command));
            job.polled_at = Instant::now();
            job.state.clone()
        };
        let state = match timeout(
            POLL_TIMEOUT,
            state.wait_for(|state| *state != JobState::Running),
        )
        .await
        {
            Ok(Ok(state)) => state.clone(),
            // The next poll, if there is one, starts a cancelled job again.
            Ok(Err(_)) => JobState::Running,
            Err(_) => return JobState::Running,
        };

        lock(&self.jobs).remove(&id);
        state
    }

    fn spawn(self: &Arc<Self>, command: Command) -> Job {
        let (outcome, state) = watch::channel(JobState::Running);
        let this = self.clone();
        let copy = command.clone();
        let task = tokio::spawn(async move {
            let result = this.execute(copy).await;
            outcome.send_replace(
                result.map_or_else(|error| JobState::Failed(error.chain()), JobState::Succeeded),
            );
        });

        Job {
            command,
            task,
            state,
            polled_at: Instant::now(),
        }
    }

    /// Aborts the selected jobs, which kills their programs, and waits until they have ended.
    pub(super) async fn cancel_jobs(&self, select: impl Fn(&Command) -> bool) {
        let selected: Vec<Job> = {
            let mut jobs = lock(&self.jobs);
            let ids: Vec<_> = jobs
                .iter()
                .filter(|(_, job)| select(&job.command))
                .map(|(id, _)| id.clone())
                .collect();
            ids.iter().filter_map(|id| jobs.remove(id)).collect()
        };
        for job in selected {
            job.task.abort();
            let _ = job.task.await;
        }
    }

    pub(super) fn expire_jobs(&self) {
        lock(&self.jobs).retain(|_, job| {
            !job.task.is_finished() || job.polled_at.elapsed() < OUTCOME_RETENTION
        });
    }
}
