//! A set of supervised processes, which starts and stops processes until it matches a desired list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::application::member_set::MemberReport;
use dujiang_api::application::process::WORKER_MIN_READY;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_service::process::{Process, ProcessSupervisor, Spec};
use dujiang_service::sandbox::{read_isolation, read_refused_writes};
use dujiang_types::tolerant;
use futures_util::future::join_all;

/// The time that a process gets to finish its in-flight requests after it was asked to stop, before it is killed.
pub(crate) const GRACE: Duration = Duration::from_secs(10);

/// A child process that the agent should keep running, with its address and whether it may start yet.
#[derive(Debug)]
pub(crate) struct DesiredProcess {
    pub(crate) spec: Spec,
    pub(crate) address: SocketAddr,
    /// False while something that the process needs is not ready. The process is then not started, but keeps running if
    /// it already runs.
    pub(crate) can_start: bool,
    /// The revision of the application that this process runs. The value is 0 for a process that is not an application
    /// instance, such as a cache server.
    pub(crate) revision: u64,
}

#[derive(Debug)]
pub(crate) struct ProcessSet {
    /// The HTTP client with which the readiness of the supervised processes is probed.
    client: reqwest::Client,
    running: BTreeMap<String, (DesiredProcess, ProcessSupervisor)>,
}

impl ProcessSet {
    pub(crate) fn new(client: reqwest::Client) -> Self {
        Self {
            client,
            running: BTreeMap::new(),
        }
    }

    /// Removes the running processes whose spec is not in `desired` from the set, and returns them for the caller to
    /// stop.
    pub(crate) fn take_outdated(
        &mut self,
        desired: &[DesiredProcess],
    ) -> BTreeMap<String, (DesiredProcess, ProcessSupervisor)> {
        let (kept, outdated) = std::mem::take(&mut self.running)
            .into_iter()
            .partition::<BTreeMap<_, _>, _>(|(_, (old, _))| {
                desired.iter().any(|new| new.spec == old.spec)
            });
        self.running = kept;
        outdated
    }

    /// Makes the running processes match `desired`. Stops each process whose spec is no longer desired and waits for
    /// its exit, then starts the missing processes whose `can_start` is true.
    pub(crate) async fn apply(&mut self, desired: Vec<DesiredProcess>) {
        let outdated = self.take_outdated(&desired).into_values();
        join_all(outdated.map(|(_, supervisor)| supervisor.stop(GRACE))).await;

        for process in desired {
            let running = self
                .running
                .remove(&process.spec.name)
                .map(|(_, supervisor)| supervisor);
            // Among an application's processes, only workers have no probe.
            let min_ready = if process.revision > 0 {
                WORKER_MIN_READY
            } else {
                Duration::ZERO
            };
            let start = || {
                process.can_start.then(|| {
                    ProcessSupervisor::with_min_ready(
                        process.spec.clone(),
                        self.client.clone(),
                        min_ready,
                    )
                })
            };

            if let Some(supervisor) = running.or_else(start) {
                self.running
                    .insert(process.spec.name.clone(), (process, supervisor));
            }
        }
    }

    /// Ends the supervision of a process without sending it a signal. The process is not restarted when it exits.
    pub(crate) fn abandon(&mut self, name: &str) {
        self.running.remove(name);
    }

    /// Stops a process. The next [`Self::apply`] starts it again.
    pub(crate) async fn stop_until_applied(&mut self, name: &str) {
        if let Some((_, supervisor)) = self.running.remove(name) {
            supervisor.stop(GRACE).await;
        }
    }

    /// How often a supervised process has been started.
    pub(crate) fn starts(&self, name: &str) -> Option<u32> {
        let (_, supervisor) = self.running.get(name)?;
        Some(supervisor.status().starts)
    }

    /// The status of each supervised process, such as its readiness, PID and last failure, by process name.
    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        let report = |(process, supervisor): &(DesiredProcess, ProcessSupervisor)| {
            let mut status = supervisor.status();
            // The supervisor may know more than the sidecar, for example that a signal has stopped the server.
            let member = status
                .report
                .and_then(|report| {
                    tolerant::from_slice::<Box<MemberReport>>(report.as_bytes()).ok()
                })
                .filter(|member| member.health.synced == status.ready);
            if let Some(member) = member
                .as_ref()
                .filter(|member| !member.health.reason.is_empty())
            {
                status.note.clone_from(&member.health.reason);
            }

            let exception = status.exception.filter(|_| process.revision > 0);
            let cause = |exit| InstanceReport::cause(exit, exception.as_deref());

            InstanceReport {
                address: process.address,
                ready: status.ready,
                pid: status.pid.and_then(|pid| u32::try_from(pid).ok()),
                starts: status.starts,
                note: status.note,
                revision: process.revision,
                waiting: false,
                failure: status.failure.map(cause),
                crash_loop: status.crash_loop.map(cause),
                log_tail: None,
                database_clients: None,
                settings_failure: None,
                member,
                dumped_at: None,
                refused_writes: if process.revision > 0 {
                    read_refused_writes(&process.spec.record)
                } else {
                    Vec::new()
                },
                isolation: status
                    .pid
                    .and_then(|_| read_isolation(&process.spec.record)),
            }
        };
        self.running
            .iter()
            .map(|(name, entry)| (name.clone(), report(entry)))
            .collect()
    }
}

/// Stops the process that the record file at `record` describes, if that process still runs.
pub(crate) async fn stop_recorded(record: PathBuf, grace: Duration) {
    if let Ok(Some(process)) = Process::adopt(&record)
        && let Err(error) = process.stop(grace).await
    {
        tracing::error!(%error, "cannot stop a process");
    }
}
