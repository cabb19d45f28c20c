//! Collects evidence of damage for the damage detector, and measures and resumes WAL replay.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::time::SystemTime;

use dujiang_api::postgres::health::{ReplayMode, ReplicaHealth};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_unit::agent::Process;
use dujiang_unit::damage::{is_corruption, is_crash};
use tokio_postgres::error::SqlState;

use crate::error::PostgresError;
use crate::programs::installation::excerpt;
use crate::replica::Replica;

/// Files without which a directory is not a database.
pub(crate) const REQUIRED_FILES: [&str; 2] = ["global/pg_control", "PG_VERSION"];
/// How much of the end of PostgreSQL's log is searched for the cause of a failure.
const LOG_TAIL_BYTES: u64 = 16 << 10;

impl Replica {
    /// Observes PostgreSQL like [`Replica::observe`], and checks the result against earlier observations for damage. A
    /// standby that has lost WAL is reported without a position. Updates [`Replica::health`].
    pub async fn inspect(&self) -> Result<Process, PostgresError> {
        let began_at = SystemTime::now();
        let process = self.record_observation(self.observe().await?);
        if let Process::Primary { position, .. } | Process::Standby { position, .. } = process {
            self.watch_wal(position, began_at);
        }

        // Observations are frequent during a move or a failover, which is when replay must not wait.
        if let Process::Standby { streaming, .. } = process
            && let Err(error) = Box::pin(self.unblock_replay(streaming)).await
        {
            tracing::warn!(unit = %self.settings.unit, error = error.chain(), "cannot end the queries that block replay");
        }

        Ok(process)
    }

    fn record_observation(&self, mut process: Process) -> Process {
        let ended = matches!(process, Process::Stopped { .. });
        let log = if ended {
            self.log_tail()
        } else {
            String::new()
        };
        let mut monitor = lock(&self.monitor);
        let now_ms = boottime_ms();

        if is_crash(&log) {
            let causes = ["FATAL", "PANIC", "WARNING", "CONTEXT", "(PID "];
            let lines: Vec<_> = log
                .lines()
                .filter(|line| causes.iter().any(|word| line.contains(word)))
                .collect();
            monitor.detector.failed(&format!(
                "PostgreSQL crashed: {}",
                excerpt(lines.join("\n").as_bytes())
            ));
        }

        if ended || matches!(process, Process::Primary { .. }) {
            monitor.log_from = None;
        }

        monitor.detector.observe(&mut process, now_ms);
        monitor.replay = monitor.measure_replay(&process, now_ms);
        process
    }

    /// The replica's health: damage and WAL replay as of the last [`Replica::inspect`], and past rebuilds. The field
    /// `remedy` is left empty.
    pub fn health(&self) -> ReplicaHealth {
        let state = self.state();
        let data = self.pgdata();
        let missing = REQUIRED_FILES
            .iter()
            .find(|name| !state.broken && !data.join(name).is_file());
        let exists = data.exists();
        let monitor = lock(&self.monitor);
        let damage = state
            .lost
            .or(missing.map(|name| format!("{name} is missing")));

        ReplicaHealth {
            stall: None,
            lease_expired: false,
            restarting: false,
            damage: if exists {
                damage.or_else(|| monitor.detector.damage())
            } else {
                None
            },
            has_read_leases: state.open
                && state.primary_epoch.is_some()
                && state.primary_epoch == *lock(&self.read_leases),
            remedy: None,
            timeline: monitor.detector.flushed().timeline,
            replay: monitor.replay,
            recent_rebuilds: state.rebuilds.recent().count(),
            quarantine: state.rebuilds.quarantine,
            last_request: state.rebuilds.last_request,
            dependencies: lock(&self.dependencies).clone(),
            // These change between observations, so the agent adds them when it reports.
            repair: None,
            commits_stalled: false,
            is_refused_by_upstream: false,
            size_limit_reached: false,
            write_restriction: None,
            inherited_write_restriction: false,
        }
    }

    /// Saves the highest WAL position that the replica is known to have flushed, so that WAL that later disappears from
    /// the disk is detected even after the agent restarts. Does nothing while other disk work is in progress.
    pub async fn save_flushed(&self) -> Result<(), PostgresError> {
        if self.disk.try_lock().is_err() {
            return Ok(());
        }
        let monitor = self.monitor.clone();
        self.update_state(move |state| state.flushed = lock(&monitor).detector.flushed())
            .await
    }

    /// Ends a pause or a delay of WAL replay.
    pub async fn resume_replay(&self) -> Result<(), PostgresError> {
        let session = self.session().await?;
        session
            .rows("resume WAL replay", "SELECT pg_wal_replay_resume()")
            .await?;
        if lock(&self.monitor).mode == ReplayMode::Delayed {
            session
                .rows(
                    "remove the replay delay",
                    "ALTER SYSTEM RESET recovery_min_apply_delay",
                )
                .await?;
            self.reload(&session).await?;
        }

        Ok(())
    }

    /// Reports a failure to start or to observe PostgreSQL to the damage detector, if damaged data can be the cause.
    /// The detector decides whether the replica is reported as damaged. Other errors are ignored.
    pub(crate) fn record_failure(&self, error: &PostgresError) {
        let cause = match error {
            PostgresError::NotStarted(_) | PostgresError::Tool { .. } => {
                // The next observation must not count the same exit again.
                lock(&self.monitor).log_from = None;
                error.chain()
            }
            PostgresError::File { path, .. } if path.starts_with(self.pgdata()) => error.chain(),
            PostgresError::Sql { source, .. } => match source.code() {
                Some(code) if is_corruption(code.code(), &error.chain()) => error.chain(),
                Some(&SqlState::CANNOT_CONNECT_NOW) if self.recovery_is_stuck() => {
                    "WAL ends before the consistent recovery point".to_owned()
                }
                _ => return,
            },
            _ => return,
        };
        lock(&self.monitor).detector.failed(&cause);
    }

    /// True if recovery has run out of WAL before reaching consistency, and has no source for more.
    fn recovery_is_stuck(&self) -> bool {
        let log = self.log_tail();
        self.state().upstream.is_none()
            && log.contains("waiting for WAL to become available")
            && !["consistent recovery state reached", "shutdown request"]
                .iter()
                .any(|text| log.contains(text))
    }

    /// The end of the current standby's log; empty if it cannot be read.
    fn log_tail(&self) -> String {
        let Some(from) = lock(&self.monitor).log_from else {
            return String::new();
        };

        let read = || -> io::Result<Vec<u8>> {
            let mut log = File::open(self.log_file())?;
            log.seek(SeekFrom::Start(
                from.max(log.metadata()?.len().saturating_sub(LOG_TAIL_BYTES)),
            ))?;
            let mut bytes = Vec::new();
            log.take(LOG_TAIL_BYTES).read_to_end(&mut bytes)?;
            Ok(bytes)
        };

        String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
    }
}
