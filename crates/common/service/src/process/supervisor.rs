//! Supervises one process: adopts or starts it, probes its readiness, and restarts it with backoff.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::handle::{ISOLATION_EXTENSION, Priority, Process, Spec};
use super::log;

/// First restart delay; doubles after each early exit.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Uptime after which the backoff resets.
const BACKOFF_RESET: Duration = Duration::from_secs(30);
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// No request is routed by the readiness of a telemetry process, and its exit is noticed at once.
const TELEMETRY_PROBE_INTERVAL: Duration = Duration::from_secs(5);
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const ROTATE_INTERVAL: Duration = Duration::from_secs(10);
/// Grace period for a process whose spec has changed.
const REPLACE_GRACE: Duration = Duration::from_secs(10);

/// Status of a supervised process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// Process id, if it runs.
    pub pid: Option<i32>,
    /// True if the process runs and its last readiness probe succeeded.
    pub ready: bool,
    /// Number of starts by this supervisor; 0 for an adopted process.
    pub starts: u32,
    /// What it is doing, or why it is not ready.
    pub note: String,
    /// Why it last exited or could not start. Cleared when it is ready.
    pub failure: Option<String>,
}

/// Keeps one process running. Dropping the supervisor leaves the process running for later adoption.
#[derive(Debug)]
pub struct ProcessSupervisor {
    status: watch::Receiver<Status>,
    stop: mpsc::Sender<(Duration, oneshot::Sender<()>)>,
}

impl ProcessSupervisor {
    /// Starts supervising. `client` sends the readiness probes.
    pub fn start(spec: Spec, client: reqwest::Client) -> Self {
        Self::with_min_ready(spec, client, Duration::ZERO)
    }

    /// Like [`Self::start`], but a process without a probe is ready only once it has run for `min_ready`.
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
        };
        tokio::spawn(worker.run(stops));

        Self { status, stop }
    }

    /// The current status.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Subscribes to status changes.
    pub fn watch(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// Sends `SIGTERM`, then `SIGKILL` to the process group after `grace`, and waits for the exit.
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
}

type Stops = mpsc::Receiver<(Duration, oneshot::Sender<()>)>;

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

    /// Stops the process, unless `stop` is `None` because the supervisor was dropped.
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

        let isolation = self.spec.record.with_extension(ISOLATION_EXTENSION);
        if let Err(error) =
            crate::files::remove_file(&self.spec.record).and(crate::files::remove_file(&isolation))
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
                self.record_failure(note);
                None
            }
        }
    }

    /// Probes readiness and rotates the log until the process exits.
    async fn monitor(&mut self, process: &Process) {
        let started = Instant::now();
        self.status
            .send_modify(|status| status.pid = Some(process.pid()));

        let mut rotate = interval(ROTATE_INTERVAL);
        rotate.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let exit = loop {
            tokio::select! {
                exit = process.wait() => break exit,
                () = self.probe(started) => {}
                _ = rotate.tick() => self.rotate().await,
            }
        };
        if started.elapsed() >= BACKOFF_RESET {
            self.backoff = BACKOFF_MIN;
        }

        self.record_failure(exit.to_string());
    }

    fn record_failure(&self, note: String) {
        let starts = self.status.borrow().starts;
        self.status.send_replace(Status {
            pid: None,
            ready: false,
            starts,
            failure: Some(note.clone()),
            note,
        });
    }

    /// Probes readiness once, then waits for the probe interval.
    async fn probe(&self, started: Instant) {
        let (ready, note) = match &self.spec.ready {
            None if started.elapsed() < self.min_ready => (false, "started".to_owned()),
            None => (true, "running".to_owned()),
            Some(url) => match self.client.get(url).timeout(PROBE_TIMEOUT).send().await {
                Ok(response) if response.status().is_success() => (true, "ready".to_owned()),
                Ok(response) => (false, format!("{url} returned {}", response.status())),
                Err(error) if error.is_timeout() => (false, format!("{url} timed out")),
                Err(_) => (false, format!("{url} cannot be reached")),
            },
        };
        self.status.send_if_modified(|status| {
            let changed = status.ready != ready || status.note != note;
            status.ready = ready;
            status.note = note;
            status.failure.take_if(|_| ready);
            changed
        });
        sleep(match self.spec.priority {
            _ if !ready => STARTUP_PROBE_INTERVAL,
            Priority::Telemetry => TELEMETRY_PROBE_INTERVAL,
            _ => PROBE_INTERVAL,
        })
        .await;
    }

    async fn rotate(&self) {
        let path: PathBuf = self.spec.log.clone();
        let rotated = tokio::task::spawn_blocking(move || log::rotate(&path)).await;
        if let Ok(Err(error)) = rotated {
            tracing::warn!(process = self.spec.name, %error, "the log cannot be rotated");
        }
    }
}
