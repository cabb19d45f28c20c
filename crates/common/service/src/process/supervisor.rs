//! Supervises one process: adopts or starts it, probes its readiness, kills it if it hangs, and restarts it with backoff.

use std::path::PathBuf;
use std::time::Duration;

use dujiang_types::liveness::{Activity, Hang, Liveness, Probe};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::activity::{Scope, activity_of};
use super::crash_loop::Exits;
use super::handle::{ISOLATION_EXTENSION, Priority, Process, Spec};
use super::log;
use super::startup::Startup;

/// The header in which a process can add details to its answer to a readiness probe.
pub const HEADER_REPORT: &str = "dujiang-report";
/// The header in which a process says why its readiness probe fails, as a sentence for its user.
pub const HEADER_UNREADY_REASON: &str = "dujiang-unready-reason";

/// The delay before a supervised process is first restarted. The delay doubles after each early exit, up to
/// `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long a supervised process must have run, so that its next restart uses the shortest delay again.
const BACKOFF_RESET: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval of readiness probes for a telemetry process. It can be long, because no request is routed by that
/// readiness, and an exit is noticed immediately.
const TELEMETRY_PROBE_INTERVAL: Duration = Duration::from_secs(5);
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Least time between two samples of a process's activity, each of which reads several files in `/proc`.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two activity samples of a process while nothing suggests a fault.
const ROUTINE_SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const ROTATE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a running process may take to exit after `SIGTERM` when it is replaced because its spec has changed. After
/// that it is killed.
const REPLACE_GRACE: Duration = Duration::from_secs(10);

/// What a supervisor reports about its process: whether the process runs and is ready, how often it was started, and
/// why it last failed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The process ID, if the process is running.
    pub pid: Option<i32>,
    /// True if the process runs and its last readiness probe succeeded.
    pub ready: bool,
    /// How many times this supervisor has started the process. It is 0 if the supervisor found the process already
    /// running, and has not restarted it.
    pub starts: u32,
    /// A short text that says what the process is doing, or why it is not ready.
    pub note: String,
    /// The reason why the process last exited or could not start. Cleared when the process is ready.
    pub failure: Option<String>,
    /// The exception with which the process's output ended when the process last exited.
    pub exception: Option<String>,
    /// The reason for the last exit, while the process is in a crash loop. Such a process can be ready between its exits.
    pub crash_loop: Option<String>,
    /// The value of [`HEADER_REPORT`] in the answer to the last probe; `None` if that probe got no answer.
    pub report: Option<String>,
}

/// Keeps one process running: starts it or takes over a running one, probes its readiness, and restarts it after an
/// exit or a hang. Dropping the supervisor leaves the process running, for a later supervisor to take over.
#[derive(Debug)]
pub struct ProcessSupervisor {
    status: watch::Receiver<Status>,
    stop: mpsc::Sender<(Duration, oneshot::Sender<()>)>,
}

impl ProcessSupervisor {
    /// Starts a background task that keeps the process of `spec` running. A process that an earlier supervisor started
    /// with the same spec is taken over rather than restarted. `client` sends the readiness probes.
    pub fn start(spec: Spec, client: reqwest::Client) -> Self {
        Self::with_min_ready(spec, client, Duration::ZERO)
    }

    /// Like [`Self::start`], but a process without a probe is ready only once it has run for `min_ready`. An idle
    /// process with a connection needs a fifth of that time, and a busy process three times as long.
    pub fn with_min_ready(spec: Spec, client: reqwest::Client, min_ready: Duration) -> Self {
        let (sender, status) = watch::channel(Status {
            note: "starting".to_owned(),
            ..Status::default()
        });
        let (stop, stops) = mpsc::channel(1);
        let worker = Worker {
            spec,
            client,
            status: sender,
            backoff: BACKOFF_MIN,
            min_ready,
            exits: Exits::default(),
            log_offset: 0,
        };
        tokio::spawn(worker.run(stops));

        Self { status, stop }
    }

    /// Returns a snapshot of whether the supervised process runs and is ready, and of why it last failed.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Returns a receiver that is notified whenever the supervised process's status changes, for example when the
    /// process becomes ready or exits.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Stops the supervised process for good: sends `SIGTERM`, kills the process group after at most `grace`, waits for
    /// the exit, and removes the process's record file.
    pub async fn stop(self, grace: Duration) {
        let (done, stopped) = oneshot::channel();
        if self.stop.send((grace, done)).await.is_ok() {
            let _ = stopped.await;
        }
    }
}

struct Worker {
    spec: Spec,
    client: reqwest::Client,
    status: watch::Sender<Status>,
    backoff: Duration,
    min_ready: Duration,
    exits: Exits,
    /// The length of the log when the process was started. The earlier output is that of other runs.
    log_offset: u64,
}

/// What the probes have found out about one run of the process.
struct Run {
    startup: Startup,
    /// When the process first was ready.
    ready_since: Option<Instant>,
}

impl Run {
    fn ready_for(&self) -> Option<Duration> {
        self.ready_since.map(|since| since.elapsed())
    }
}

type Stops = mpsc::Receiver<(Duration, oneshot::Sender<()>)>;

/// Looks for a process that a signal has stopped, in a process tree whose readiness probe succeeds. For example, a
/// sidecar keeps answering the probe for several seconds after its program has stopped.
struct StopCheck {
    root: i32,
    scope: Scope,
    checked_at: Instant,
    found_stopped: bool,
}

impl StopCheck {
    fn new(root: i32, scope: Scope) -> Self {
        Self {
            root,
            scope,
            checked_at: Instant::now(),
            found_stopped: false,
        }
    }

    /// Whether the latest sample of the tree found a stopped process. Takes a new sample if one is due.
    fn finds_stopped(&mut self) -> bool {
        if self.checked_at.elapsed() >= ROUTINE_SAMPLE_INTERVAL {
            self.checked_at = Instant::now();
            self.found_stopped = activity_of(self.root, self.scope) == Activity::Stopped;
        }

        self.found_stopped
    }
}

/// The reason that a process has given in its response to a readiness probe, cut to 512 characters.
pub fn unready_reason(response: &reqwest::Response) -> Option<String> {
    let value = response.headers().get(HEADER_UNREADY_REASON)?;
    let reason = String::from_utf8_lossy(value.as_bytes());
    Some(reason.chars().take(512).collect())
}

impl Worker {
    async fn run(mut self, mut stops: Stops) {
        let mut adopted = self.adopt().await;
        loop {
            let process = adopted.take().or_else(|| self.launch());
            let exited = match &process {
                Some(process) => {
                    tokio::select! {
                        () = self.monitor(process) => true,
                        stop = stops.recv() => return self.finish(stop, Some(process)).await,
                    }
                }
                None => false,
            };

            if exited {
                tracing::warn!(
                    process = self.spec.name,
                    note = self.status.borrow().note,
                    "process exited"
                );
            }

            tokio::select! {
                () = sleep(self.backoff) => {}
                stop = stops.recv() => return self.finish(stop, None).await,
            }
            self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        }
    }

    /// Ends the supervision. On a request to stop, stops the process, removes its record file and notifies the
    /// requester. If `stop` is `None`, the supervisor was dropped, and the process is left running.
    async fn finish(
        &self,
        stop: Option<(Duration, oneshot::Sender<()>)>,
        process: Option<&Process>,
    ) {
        let Some((grace, done)) = stop else { return };
        if let Some(process) = process
            && let Err(error) = process.stop(grace).await
        {
            tracing::error!(process = self.spec.name, %error, source = %error.source, "cannot stop the process");
        }

        let refusals = self
            .spec
            .record
            .with_extension(super::handle::REFUSALS_EXTENSION);
        let isolation = self.spec.record.with_extension(ISOLATION_EXTENSION);
        if let Err(error) = crate::files::remove_file(&self.spec.record)
            .and(crate::files::remove_file(&isolation))
            .and(crate::files::remove_file(&refusals))
        {
            tracing::warn!(process = self.spec.name, %error, "a process record cannot be removed");
        }

        self.status.send_replace(Status {
            note: "stopped".to_owned(),
            ..Status::default()
        });

        let _ = done.send(());
    }

    async fn adopt(&self) -> Option<Process> {
        match Process::adopt(&self.spec.record) {
            Ok(Some(process)) if process.fingerprint() == self.spec.fingerprint() => {
                tracing::info!(process = self.spec.name, pid = process.pid(), "adopted");
                Some(process)
            }
            Ok(Some(process)) => {
                tracing::info!(
                    process = self.spec.name,
                    pid = process.pid(),
                    "replacing: its specification changed"
                );
                if let Err(error) = process.stop(REPLACE_GRACE).await {
                    tracing::error!(process = self.spec.name, %error, "cannot stop the outdated process");
                }

                None
            }
            Ok(None) => None,
            Err(error) => {
                tracing::error!(process = self.spec.name, %error, "cannot adopt the process");
                None
            }
        }
    }

    fn launch(&mut self) -> Option<Process> {
        self.log_offset = self.spec.log.metadata().map_or(0, |log| log.len());
        match Process::start(&self.spec) {
            Ok(process) => {
                self.status.send_modify(|status| {
                    status.pid = Some(process.pid());
                    status.starts += 1;
                    "started".clone_into(&mut status.note);
                });
                Some(process)
            }
            Err(error) => {
                tracing::error!(process = self.spec.name, %error, source = %error.source, "cannot start a process");
                let note = format!("{error}: {}", error.source);
                self.exits.record(Duration::ZERO);
                self.record_failure(note, None);
                None
            }
        }
    }

    /// Watches a running process until it exits: probes its readiness, rotates its log, and kills the process if it
    /// hangs. Then records the reason for the exit in the status.
    async fn monitor(&mut self, process: &Process) {
        let started = Instant::now();
        self.status
            .send_modify(|status| status.pid = Some(process.pid()));

        let mut rotate = interval(ROTATE_INTERVAL);
        rotate.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut run = Run {
            startup: Startup::new(process.pid(), self.min_ready),
            ready_since: None,
        };
        let failure = {
            let mut hang = std::pin::pin!(self.probe_until_hung(process, &mut run));
            loop {
                tokio::select! {
                    exit = process.wait() => break exit.to_string(),
                    hang = &mut hang => break self.kill_hung(process, hang).await,
                    _ = rotate.tick() => self.rotate().await,
                }
            }
        };
        if started.elapsed() >= BACKOFF_RESET {
            self.backoff = BACKOFF_MIN;
        }

        self.exits.record(run.ready_for().unwrap_or_default());
        self.record_failure(
            failure,
            log::exception_after(&self.spec.log, self.log_offset),
        );
    }

    /// Probes the process repeatedly and publishes whether it is ready. Returns only when the process is found to be
    /// hung, with the kind of hang. A process of critical priority is never judged hung.
    async fn probe_until_hung(&self, process: &Process, run: &mut Run) -> Hang {
        let mut liveness = Liveness::default();
        let mut sampled_at = Instant::now();
        let sample_interval = match self.spec.ready {
            Some(_) => SAMPLE_INTERVAL,
            None => ROUTINE_SAMPLE_INTERVAL,
        };

        // The lease protocol deals with a hung process on the lease path, and tolerates longer stalls than this check.
        let is_exempt = self.spec.priority == Priority::Critical;
        let mut stop_check = (!is_exempt).then(|| StopCheck::new(process.pid(), self.scope()));

        loop {
            let (probe, is_ready) = self.probe(run, stop_check.as_mut()).await;
            let elapsed = sampled_at.elapsed();

            if is_exempt || (probe == Probe::Answered && is_ready) {
                liveness.observe(Probe::Answered, Activity::Busy, 0);
                sampled_at = Instant::now();
            } else if elapsed >= sample_interval {
                sampled_at = Instant::now();
                if let Some(hang) = self.sample(&mut liveness, process, probe, elapsed) {
                    return hang;
                }
            }

            sleep(match self.spec.priority {
                _ if !is_ready => STARTUP_PROBE_INTERVAL,
                Priority::Telemetry => TELEMETRY_PROBE_INTERVAL,
                _ => PROBE_INTERVAL,
            })
            .await;
        }
    }

    /// The processes whose states decide whether the supervised process is hung.
    fn scope(&self) -> Scope {
        match self.spec.priority {
            // These processes supervise their own children. For example, the collector replaces a stopped Prometheus,
            // and the agent must not kill the collector meanwhile.
            Priority::Critical | Priority::Telemetry => Scope::Process,
            Priority::Serving | Priority::Bulk => Scope::Tree,
        }
    }

    fn sample(
        &self,
        liveness: &mut Liveness,
        process: &Process,
        probe: Probe,
        elapsed: Duration,
    ) -> Option<Hang> {
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let activity = activity_of(process.pid(), self.scope());
        let hang = liveness.observe(probe, activity, elapsed_ms)?;

        // An expensive query can delay the answer of a telemetry process, and a restart would leave a gap in the metrics.
        let may_be_busy = self.spec.priority == Priority::Telemetry && hang == Hang::Unresponsive;
        (!may_be_busy).then_some(hang)
    }

    /// Kills a hung process, waits for its exit, and returns the reason.
    async fn kill_hung(&self, process: &Process, hang: Hang) -> String {
        let reason = hang.to_string();
        tracing::error!(process = self.spec.name, reason, "the process is hung");

        // The failure is reported first, because a process in uninterruptible sleep survives SIGKILL.
        self.record_failure(reason.clone(), None);
        if let Err(error) = process.stop(Duration::ZERO).await {
            tracing::error!(process = self.spec.name, %error, source = %error.source, "cannot stop the process");
        }
        process.wait().await;

        reason
    }

    fn record_failure(&self, note: String, exception: Option<String>) {
        let starts = self.status.borrow().starts;
        self.status.send_replace(Status {
            pid: None,
            ready: false,
            starts,
            failure: Some(note.clone()),
            exception,
            crash_loop: self.exits.is_loop(None).then(|| note.clone()),
            report: None,
            note,
        });
    }

    /// Probes the process once and publishes its readiness. Returns the probe's result, and whether the process is ready.
    /// The process is not ready while `stop_check` finds a stopped process, whatever the probe returns.
    async fn probe(&self, run: &mut Run, stop_check: Option<&mut StopCheck>) -> (Probe, bool) {
        let mut report = None;
        let keep_report = |response: &reqwest::Response| {
            let value = response.headers().get(HEADER_REPORT);
            report = value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        };

        let (probe, ready, note) = match &self.spec.ready {
            None if !run.startup.is_complete() => (Probe::NotSent, false, "started".to_owned()),
            None => (Probe::NotSent, true, "running".to_owned()),
            Some(url) => match self
                .client
                .get(url)
                .timeout(PROBE_TIMEOUT)
                .send()
                .await
                .inspect(keep_report)
            {
                Ok(response) if response.status().is_success() => {
                    if stop_check.is_some_and(StopCheck::finds_stopped) {
                        let note = "a signal has stopped the process".to_owned();
                        (Probe::Answered, false, note)
                    } else {
                        (Probe::Answered, true, "ready".to_owned())
                    }
                }
                Ok(response) => (
                    Probe::Answered,
                    false,
                    unready_reason(&response)
                        .unwrap_or_else(|| format!("{url} returned {}", response.status())),
                ),
                Err(error) if error.is_timeout() => {
                    (Probe::TimedOut, false, format!("{url} timed out"))
                }
                Err(_) => (Probe::NotSent, false, format!("{url} cannot be reached")),
            },
        };
        if ready {
            run.ready_since.get_or_insert_with(Instant::now);
        }

        let is_loop = self.exits.is_loop(run.ready_for());
        self.status.send_if_modified(|status| {
            let has_recovered = status.crash_loop.take_if(|_| !is_loop).is_some();
            let changed = status.ready != ready || status.note != note || has_recovered;
            status.ready = ready;
            status.note = note;
            status.report = report;
            status.failure.take_if(|_| ready);
            changed
        });

        (probe, ready)
    }

    async fn rotate(&self) {
        let path: PathBuf = self.spec.log.clone();
        let rotated = tokio::task::spawn_blocking(move || log::rotate(&path)).await;
        if let Ok(Err(error)) = rotated {
            tracing::warn!(process = self.spec.name, %error, "the log cannot be rotated");
        }
    }
}
