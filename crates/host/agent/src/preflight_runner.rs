//! Runs one preflight check at a time in the background, and tracks its progress for reports.

use std::sync::{Arc, Mutex};

use dujiang_api::readiness::{Findings, PreflightCheck, PreflightStatus};
use dujiang_service::lock;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Runs preflight checks and holds the status of the latest one.
#[derive(Debug, Default)]
pub(crate) struct PreflightRunner {
    latest: Mutex<Option<PreflightStatus>>,
    task: Mutex<Option<JoinHandle<()>>>,
    /// True once the agent is shutting down.
    pub(crate) closing: watch::Sender<bool>,
}

impl PreflightRunner {
    /// The status for the agent's report.
    pub(crate) fn report(&self) -> Option<PreflightStatus> {
        lock(&self.latest).clone()
    }

    /// Starts a check, unless it has already run or another is in progress.
    pub(crate) fn start(
        self: &Arc<Self>,
        request: PreflightCheck,
        check: impl Future<Output = Findings> + Send + 'static,
    ) {
        let mut latest = lock(&self.latest);
        let in_progress = latest
            .as_ref()
            .is_some_and(|latest| latest.findings.is_none());
        if in_progress
            || latest
                .as_ref()
                .is_some_and(|latest| latest.id == request.id)
            || *self.closing.borrow()
        {
            return;
        }

        tracing::info!(unit = %request.unit, test_promotion = request.test_promotion, id = request.id, "preflight check started");
        *latest = Some(PreflightStatus {
            id: request.id.clone(),
            unit: request.unit.clone(),
            progress: "starting".to_owned(),
            findings: None,
        });

        let runner = Arc::clone(self);
        *lock(&self.task) = Some(tokio::spawn(async move {
            let findings = check.await;
            tracing::info!(unit = %request.unit, id = request.id, ?findings, "preflight check finished");
            runner.update(|latest| {
                "done".clone_into(&mut latest.progress);
                latest.findings = Some(findings);
            });
        }));
    }

    /// Cancels a running check and waits for its cleanup.
    pub(crate) async fn close(&self) {
        self.closing.send_replace(true);
        let task = lock(&self.task).take();
        if let Some(task) = task {
            let _ = task.await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut PreflightStatus)) {
        if let Some(latest) = lock(&self.latest).as_mut() {
            change(latest);
        }
    }

    pub(crate) fn set_step(&self, step: &str) {
        self.update(|latest| step.clone_into(&mut latest.progress));
    }
}
