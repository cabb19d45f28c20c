//! Starts, adopts and stops PostgreSQL under its guard.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_api::unit::SyncSet;
use dujiang_service::process::{ENV_RECORD, Priority, Process, Spec, children_of};
use dujiang_service::retry::Retry;
use dujiang_service::sandbox::Cgroup;
use dujiang_service::{files, lock, proc};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use uuid::Uuid;

use crate::configuration::settings::Tuning;
use crate::configuration::state::State;
use crate::error::{PostgresError, file_error};
use crate::guard::client::Client;
use crate::guard::{self, KILL_AFTER_MS, Lease, ShutdownMode};
use crate::programs::installation::{Installation, excerpt};
use crate::replica::{GuardedServer, Replica, SealCache};
use crate::wal;

/// How long a start waits for PostgreSQL to accept a connection or to exit. A longer recovery continues in the
/// background.
const START_WATCH: Duration = Duration::from_secs(3);
/// The first part of `START_WATCH`, during which the agent does not try to connect unless `postmaster.pid` says that
/// the server is ready.
const READY_WATCH: Duration = Duration::from_millis(500);
/// The interval at which the agent checks a condition of PostgreSQL that is usually met within milliseconds.
pub(crate) const POLL: Duration = Duration::from_millis(10);
/// Longest pause between two tries to connect to a server that starts.
const START_POLL_MAX: Duration = Duration::from_millis(50);
/// How long the agent waits for PostgreSQL's processes or their guard to exit after `SIGKILL`. Only a process in
/// uninterruptible sleep takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a standby's fast shutdown before a restart.
pub(crate) const RESTART_TIMEOUT: Duration = Duration::from_secs(3);
/// How many bytes of PostgreSQL's log are searched for the reason of a failed start, counted from the first byte
/// that this start has logged.
const LOG_BYTES_MAX: u64 = 64 << 10;

/// Polls a condition, such as PostgreSQL's readiness, that gateways may be holding requests for. PostgreSQL signals no
/// such condition, so the pause starts at a millisecond, and grows to [`POLL`] once the wait is long anyway.
pub(crate) fn urgent_poll(limit: Duration) -> Retry {
    Retry::proportional(50, Duration::from_millis(1), POLL).within(limit)
}

impl Replica {
    fn run_file(&self, suffix: &str) -> PathBuf {
        self.settings
            .run
            .join(format!("guard-{}{suffix}", self.settings.unit))
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.settings
            .log
            .join(format!("postgres-{}.log", self.settings.unit))
    }

    pub(crate) fn current_run(&self) -> Option<GuardedServer> {
        lock(&self.run).clone()
    }

    pub(crate) async fn adopt(&self) -> Result<(), PostgresError> {
        let record = self.run_file(".json");
        let adopted = Process::adopt(&record).map_err(file_error("read", &record))?;
        let spec = guard::Spec::read(&self.run_file(".spec.json"));
        match (adopted, spec) {
            (Some(process), Ok(spec)) if !self.state().broken => {
                let guard = Arc::new(Client::new(&spec.token));
                tracing::info!(unit = %self.settings.unit, pid = process.pid(), "adopted a guard");
                *lock(&self.run) = Some(GuardedServer {
                    process,
                    guard,
                    token: spec.token,
                });

                // Only a restart clears a recovery target, so an interrupted follow must be repeated.
                if self.state().target_timeline.is_some() {
                    self.update_state(|state| state.upstream = None).await?;
                }

                // The previous agent may have written the configuration without reloading it.
                if let Ok(session) = self.session().await {
                    self.reload(&session).await?;
                } else {
                    // An edited `pg_hba.conf` may be what rejects the agent.
                    self.files.write(&self.settings, &self.state())?;
                    self.files.drift().needs_reload = true;
                }

                Ok(())
            }
            // A server on partially rewound data must not keep running.
            (Some(process), _) => {
                let _ = process.signal(Signal::SIGKILL);
                self.kill_remaining().await
            }
            (None, spec) => {
                // The lease may have expired while no agent was running.
                if let Ok(spec) = spec {
                    self.read_exit_record(&spec.token);
                }
                self.kill_remaining().await
            }
        }
    }

    /// Kills the programs, such as `pg_basebackup` or pgBackRest, that a previous agent process started for this
    /// replica. They could otherwise write into recreated directories.
    pub(crate) fn kill_orphaned_tools(&self) -> Result<(), PostgresError> {
        let proc_dir = Path::new("/proc");
        let marker = format!("{ENV_RECORD}={}", self.tool_marker().display());
        for pid in proc::pids().map_err(file_error("read", proc_dir))? {
            if proc::has_env(pid, &marker) && proc::is_alive(pid) {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }

        Ok(())
    }

    pub(crate) fn tool_marker(&self) -> PathBuf {
        self.settings.dir.join("tool")
    }

    /// Whether the replica's PostgreSQL server has no process left. If its guard has just exited, closes the agent's
    /// sessions, and kills any PostgreSQL process that has outlived the guard.
    pub(crate) async fn is_stopped(&self) -> Result<bool, PostgresError> {
        let Some(run) = self.current_run() else {
            return Ok(true);
        };
        if run.process.exited().is_none() {
            return Ok(false);
        }

        if let Some(exit) = self.read_exit_record(&run.token) {
            // The guard writes this record after it has reaped the last process.
            tracing::info!(
                unit = %self.settings.unit, status = exit.status, signal = exit.signal, lease_expired = exit.lease_expired,
                "PostgreSQL exited"
            );
        } else {
            // The guard was killed. The kernel signalled the postmaster, but its exit is unconfirmed.
            tracing::warn!(unit = %self.settings.unit, "the guard exited before PostgreSQL");
            self.kill_remaining().await?;
        }

        *lock(&self.run) = None;
        *lock(&self.sealed) = SealCache::Unread;
        self.close_sessions().await;
        Ok(true)
    }

    /// Reads the record that the guard wrote when it exited; `None` unless the record is of the run with `token`. If
    /// the guard exited because the lease expired, keeps the record's time for [`Self::lease_lost`].
    fn read_exit_record(&self, token: &str) -> Option<guard::Exit> {
        let record = self.run_file(".exit.json");
        let exit: Option<guard::Exit> = files::read_json(&record).unwrap_or_default();
        let exit = exit.filter(|exit| exit.token == token)?;
        if exit.lease_expired {
            *lock(&self.lease_lost) = std::fs::metadata(&record)
                .and_then(|meta| meta.modified())
                .ok();
        }

        Some(exit)
    }

    /// When the guard last stopped the primary because its lease expired. `None` if this agent process knows of no such
    /// stop.
    pub fn lease_lost(&self) -> Option<SystemTime> {
        *lock(&self.lease_lost)
    }

    /// Kills every process of this data directory and waits until none is left.
    async fn kill_remaining(&self) -> Result<(), PostgresError> {
        let mut poll = Retry::every(POLL).within(KILL_TIMEOUT);
        loop {
            // A host with dozens of replicas has a thousand processes to examine.
            let data = self.pgdata();
            let remaining = spawn_blocking(move || proc::processes_in(&data))
                .await
                .unwrap_or_else(|error| Err(error.into()))
                .map_err(file_error("list the processes in", &self.pgdata()))?;
            if remaining.is_empty() {
                return Ok(());
            }
            for pid in remaining {
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
            }

            if !poll.pause().await {
                return Err(PostgresError::Timeout(
                    "kill PostgreSQL, which is in uninterruptible sleep",
                ));
            }
        }
    }

    /// Starts PostgreSQL as a standby that follows no primary and refuses the application's connections, so that the
    /// replica stays passive until the agent gives it a role. Does nothing if PostgreSQL already runs.
    ///
    /// Returns when the agent can connect, or after three seconds of recovery. If PostgreSQL exits, the error quotes
    /// its log.
    pub async fn start(&self) -> Result<(), PostgresError> {
        self.start_detached()
            .await
            .inspect_err(|error| self.record_failure(error))
    }

    async fn start_detached(&self) -> Result<(), PostgresError> {
        if !self.is_stopped().await? {
            return Ok(());
        }

        self.kill_remaining().await?;

        // A sealed primary is about to follow another timeline, and its replay would pause to delete the recycled WAL
        // segments.
        if self.sealed_timeline().is_some() {
            self.set_aside_recycled_segments().await;
        }

        let target = self.recovery_target().await?;
        let state = State {
            upstream: None,
            target_timeline: target,
            sync_set: None,
            open: false,
            ..self.state()
        };
        self.update_state(|now| *now = state).await?;
        self.files.write(&self.settings, &self.state())?;

        self.start_configured().await
    }

    /// Starts PostgreSQL with the current configuration files.
    pub(crate) async fn start_configured(&self) -> Result<(), PostgresError> {
        self.install_certificate()?;
        let data = self.pgdata();
        let installation = self.settings.installation.clone();
        self.run_blocking(move |_| prepare_data(&data, &installation))
            .await?;

        // A sealed primary has written its newest timeline itself.
        if self.sealed_timeline().is_none() {
            self.remove_partial_segments().await?;
        }

        self.start_prepared().await
    }

    /// Starts a stopped copy outside recovery, on the timeline that it has. The copy refuses the application's
    /// connections, and waits for no standby.
    pub(crate) async fn start_standalone(&self, set: SyncSet) -> Result<(), PostgresError> {
        self.update_state(|state| state.sync_set = Some(set))
            .await?;
        self.files.write(&self.settings, &self.state())?;
        self.install_certificate()?;

        let data = self.pgdata();
        let installation = self.settings.installation.clone();
        self.run_blocking(move |_| {
            prepare_data(&data, &installation)?;
            let signal = data.join("standby.signal");
            std::fs::remove_file(&signal).map_err(file_error("remove", &signal))
        })
        .await?;

        self.start_prepared().await
    }

    async fn start_prepared(&self) -> Result<(), PostgresError> {
        let (files, installation) = (self.files.clone(), self.settings.installation.clone());
        self.run_blocking(move |_| files.load_commit_module(&installation))
            .await?;

        let log = self.log_file();
        let log_from = std::fs::metadata(&log).map_or(0, |meta| meta.size());
        lock(&self.monitor).log_from = Some(log_from);

        let run = self.launch()?;
        *lock(&self.run) = Some(run.clone());
        *lock(&self.sealed) = SealCache::Unread;

        // Each attempt to connect makes the starting server fork.
        let mut retry = Retry::doubling(POLL, START_POLL_MAX).within(START_WATCH);

        // A refused connection would cost the starting server a fork and a TLS handshake.
        let mut poll = urgent_poll(READY_WATCH);
        while run.process.exited().is_none() && !self.is_ready() && poll.pause().await {}

        loop {
            // If another program has the port, the connection may hang while PostgreSQL exits.
            let connected = tokio::select! {
                biased;
                _ = run.process.wait() => None,
                connected = self.session() => Some(connected),
            };
            let Some(connected) = connected else {
                self.is_stopped().await?;
                return Err(PostgresError::NotStarted(startup_error(&log, log_from)));
            };

            match connected {
                Ok(_) => return Ok(()),
                Err(error) if error.sqlstate().is_some() => tracing::debug!(%error, "starting"),
                Err(_) => {}
            }
            if !retry.pause().await {
                return Ok(());
            }
        }
    }

    /// Whether PostgreSQL has marked itself as ready for connections in `postmaster.pid`, which `pg_ctl` also reads.
    /// False if the file is missing.
    fn is_ready(&self) -> bool {
        std::fs::read_to_string(self.pgdata().join("postmaster.pid"))
            .is_ok_and(|text| text.trim_end().ends_with("\nready"))
    }

    fn launch(&self) -> Result<GuardedServer, PostgresError> {
        let installation = &self.settings.installation;
        let token = Uuid::new_v4().simple().to_string();
        let spec_file = self.run_file(".spec.json");
        for dir in [&self.settings.run, &self.settings.log] {
            std::fs::create_dir_all(dir).map_err(file_error("create", dir))?;
        }

        let spec = guard::Spec {
            token: token.clone(),
            program: installation.path("postgres"),
            args: [
                vec!["-D".to_owned(), self.pgdata().display().to_string()],
                self.files.options(&self.settings),
            ]
            .concat(),
            user: installation.user(),
            lock: self.run_file(".lock"),
            exit: self.run_file(".exit.json"),
            budget: self.settings.budget.clone(),
            memory: self.settings.memory_limits(self.settings.tuning),
        };

        if self.settings.tuning.memory_mib.is_some() && self.settings.is_in_memory() {
            tracing::warn!(unit = %self.settings.unit, "memory_mib is not enforced, because the data directory is on a tmpfs");
        }

        guard::write_record(&spec_file, &spec).map_err(file_error("write", &spec_file))?;
        let process = Process::start(&Spec {
            name: format!("guard-{}", self.settings.unit),
            program: self.settings.guard.clone(),
            args: vec![
                "guard".to_owned(),
                "--spec".to_owned(),
                spec_file.display().to_string(),
            ],
            env: self.settings.env.clone(),
            dir: PathBuf::from("/"),
            log: self.log_file(),
            record: self.run_file(".json"),
            ready: None,
            priority: Priority::Critical,
        })?;

        Ok(GuardedServer {
            process,
            guard: Arc::new(Client::new(&token)),
            token,
        })
    }

    /// Whether the running server was started with other memory limits than `tuning` requires.
    pub(crate) fn has_other_memory_limits(&self, tuning: Tuning) -> bool {
        guard::Spec::read(&self.run_file(".spec.json"))
            .is_ok_and(|spec| spec.memory != self.settings.memory_limits(tuning))
    }

    /// Gives the running server precedence on a busy CPU over its application's other processes, or ends that precedence.
    /// A restart ends the precedence too. Blocks on the cgroup file system.
    pub fn set_urgent(&self, is_urgent: bool) {
        let Some(run) = self.current_run() else {
            return;
        };
        for postmaster in children_of(run.process.pid()) {
            if let Err(error) = Cgroup::set_urgent(postmaster, is_urgent) {
                tracing::debug!(unit = %self.settings.unit, %error, "cannot change the CPU weight of PostgreSQL");
            }
        }
    }

    /// Waits for the running server to exit; pends forever if none is running.
    pub async fn wait_for_exit(&self) {
        match self.current_run() {
            Some(run) if run.process.exited().is_none() => drop(run.process.wait().await),
            _ => std::future::pending().await,
        }
    }

    /// Tells the guard that the primary may run until `until_ms`, in milliseconds of `CLOCK_BOOTTIME`. Fails if
    /// PostgreSQL is not running, or the guard does not answer or refuses, for example because the lease has already
    /// expired.
    pub async fn lease(&self, until_ms: u64) -> Result<(), PostgresError> {
        let run = self
            .current_run()
            .ok_or_else(|| PostgresError::State("PostgreSQL is not running".to_owned()))?;
        let status = run
            .guard
            .lease(until_ms)
            .await
            .map_err(PostgresError::GuardUnreachable)?;

        status
            .rejected
            .map_or(Ok(()), |reason| Err(PostgresError::GuardRejected(reason)))
    }

    /// Remaining lease in milliseconds; `None` if the guard holds none or does not respond.
    pub async fn lease_left_ms(&self) -> Option<u64> {
        match self.current_run()?.guard.status().await.ok()?.lease {
            Lease::Held {
                remaining_ms: left_ms,
            } => Some(left_ms),
            Lease::None | Lease::Expired => None,
        }
    }

    /// Stops PostgreSQL with an immediate shutdown, so the next start runs crash recovery. An unresponsive guard is
    /// killed together with PostgreSQL.
    pub async fn stop_now(&self) -> Result<(), PostgresError> {
        let Some(run) = self.current_run() else {
            return Ok(());
        };

        let result = run.guard.stop(ShutdownMode::Immediate).await;
        let limit = Duration::from_millis(2 * KILL_AFTER_MS);
        if result.is_err() || timeout(limit, run.process.wait()).await.is_err() {
            // The postmaster might not act on the parent-death signal, so its processes are killed too.
            let _ = run.process.signal(Signal::SIGKILL);
            self.kill_remaining().await?;
            timeout(KILL_TIMEOUT, run.process.wait())
                .await
                .map_err(|_| PostgresError::Timeout("kill the guard"))?;
        }

        self.is_stopped().await.map(drop)
    }

    /// Stops PostgreSQL with a fast shutdown, which lets waiting commits reach the sync set first. After
    /// `budget`, falls back to an immediate shutdown, which leaves a primary unsealed.
    pub async fn stop_gracefully(&self, budget: Duration) -> Result<(), PostgresError> {
        let Some(run) = self.current_run() else {
            return Ok(());
        };

        let result = run.guard.stop(ShutdownMode::Fast).await;
        if result.is_err() || timeout(budget, run.process.wait()).await.is_err() {
            tracing::warn!(unit = %self.settings.unit, "fast shutdown failed; using immediate shutdown");
            return self.stop_now().await;
        }

        self.is_stopped().await.map(drop)
    }
}

/// Extracts the cause of a failed start from the log.
fn startup_error(log: &Path, from: u64) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut log = File::open(log)?;
        log.seek(SeekFrom::Start(from))?;
        let mut text = Vec::new();
        log.take(LOG_BYTES_MAX).read_to_end(&mut text)?;
        Ok(text)
    };
    let text = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&text);

    // Errors in settings and addresses are logged before the generic FATAL line.
    let words = [
        "FATAL",
        "PANIC",
        "ERROR",
        "HINT",
        "DETAIL",
        "cannot",
        "could not",
        "parameter",
        "syntax error",
    ];

    let relevant: Vec<&str> = text
        .lines()
        .filter(|line| words.iter().any(|word| line.contains(word)))
        .collect();
    if relevant.is_empty() {
        excerpt(text.as_bytes())
    } else {
        excerpt(relevant.join("\n").as_bytes())
    }
}

/// Prepares the data directory for a start as a standby.
fn prepare_data(data: &Path, installation: &Installation) -> Result<(), PostgresError> {
    // `ALTER SYSTEM` settings would override the generated configuration.
    for name in ["standby.signal", "postgresql.auto.conf"] {
        let path = data.join(name);
        std::fs::write(&path, b"").map_err(file_error("write", &path))?;
        installation.chown(&path)?;
    }

    // The server is stopped, so a live process with the recorded PID is unrelated.
    for stale in ["postmaster.pid", "recovery.signal"] {
        let stale = data.join(stale);
        files::remove_file(&stale).map_err(file_error("remove", &stale))?;
    }

    let pg_wal = data.join("pg_wal");
    wal::remove_trailing_placeholders(&pg_wal).map_err(file_error("clean", &pg_wal))
}
