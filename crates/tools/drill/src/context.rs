//! The state of a running drill, and the actions that its scenarios share.

use std::time::Duration;

use dujiang_api::operation::Operation;
use dujiang_api::status::Status;
use dujiang_client::Client;
use dujiang_hooks::Hook;
use dujiang_hooks::environment::Environment;
use dujiang_hooks::protocol::WorkloadRequest;
use dujiang_types::Failure;
use jiff::Timestamp;
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep_until};

use crate::faults::PowerFailure;
use crate::health::ClientExt as _;
use crate::outage::Fault;
use crate::recorder::Recorder;
use crate::report::Report;
use crate::scenario::Options;

/// How long a drill waits for a failover, a move or a healthy platform. This is far above any target, so that a missed
/// target is measured instead of cut off.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a drill waits for the platform to recover. This allows for base backups of the rejoining replicas.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
pub(crate) const CANCELLED: &str = "the drill was cancelled";

pub(crate) struct DrillContext<'a> {
    pub(crate) environment: &'a Environment,
    pub(crate) options: &'a Options,
    /// How long the drill keeps its fault in effect or, in a drill of planned moves, how long it pauses between the
    /// moves.
    pub(crate) duration: Duration,
    pub(crate) client: Client,
    pub(crate) progress: &'a dyn Fn(&str),
    pub(crate) recorder: Option<&'a Recorder>,
    /// The prefix of all idempotency keys that this drill's workload sends. It tells this drill's requests from earlier
    /// requests in the same journal.
    pub(crate) run: String,
    pub(crate) workload: Option<Hook>,
    pub(crate) power_failure: Option<PowerFailure>,
    pub(crate) fault: Fault,
    pub(crate) report: Report,
}

pub(crate) fn cancelled_early() -> Failure {
    Failure::failed(format!("{CANCELLED} before the fault was injected"))
}

impl DrillContext<'_> {
    /// Shows `message` as the drill's progress, adds it to the drill's operation as the event `name`, and queues the
    /// operation's status for upload.
    pub(crate) fn event(&self, operation: &mut Operation, name: &str, message: &str) {
        (self.progress)(message);
        operation.status.log(name, message, Timestamp::now());
        if let Some(recorder) = self.recorder {
            recorder.publish(&operation.status);
        }
    }

    pub(crate) async fn call_workload<T: DeserializeOwned>(
        &mut self,
        request: WorkloadRequest,
    ) -> Result<T, Failure> {
        self.workload
            .as_mut()
            .ok_or_else(|| Failure::failed("the workload is not running"))?
            .call(&request)
            .await
    }

    pub(crate) async fn notify_workload(
        &mut self,
        request: WorkloadRequest,
    ) -> Result<(), Failure> {
        self.call_workload::<IgnoredAny>(request).await.map(drop)
    }

    pub(crate) async fn wait_for(
        &self,
        timeout: Duration,
        unmet: impl Fn(&Status) -> Option<String>,
    ) -> Result<Status, Failure> {
        let report = |reason: &String| (self.progress)(&format!("waiting: {reason}"));
        self.client
            .wait_for(timeout, |status| unmet(status).inspect(report))
            .await
    }

    /// Returns the value of a successful `result`. An error is recorded as a failure in the report and gives `None`, so
    /// that the drill can continue.
    pub(crate) fn tolerate<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result
            .map_err(|failure| self.report.failures.push(failure.message().to_owned()))
            .ok()
    }

    /// Sleeps until `deadline`, or returns early if the drill is cancelled.
    pub(crate) async fn sleep_until(&self, deadline: Instant) {
        self.options
            .cancel
            .run_until_cancelled(sleep_until(deadline))
            .await;
    }
}
