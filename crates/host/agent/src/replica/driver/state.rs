//! The state of a replica's driver: its last observation, running action, lease and timers.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_api::protocol::report::ReplicaReport;
use dujiang_api::unit::rpo::ReplicaStats;
use dujiang_api::unit::{Phase, SyncSet, Unit};
use dujiang_postgres::{PostgresError, PostmasterWatch, Replica, WalCompatibility};
use dujiang_service::clock::boottime_ms;
use dujiang_types::{Epoch, Lsn, Revision};
use dujiang_unit::agent::{Action, AgentView, LocalState, Process};
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio::time::Instant;

use super::commit_wait::CommitWait;
use crate::assignment::ResourceCache;
use crate::replica::actions::ActionOutcome;
use crate::replica::handle::ReplicaHandle;

/// How long after a change of the unit, or after an action, the driver observes PostgreSQL at short intervals.
pub(super) const TRANSITION_WINDOW: Duration = Duration::from_secs(10);

/// Longest retry delay after a failed action or disk write.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(2);

/// How often the driver saves the flushed WAL position, and deletes recycled WAL segments.
pub(super) const UPKEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The stop action and the reason with which a replica's driver ends before an exchange, in which a major upgrade swaps
/// the unit's database. The action is a seal, because only a clean shutdown saves the position of the reverse
/// replication's slot.
const EXCHANGE: (Action, &str) = (Action::Seal, "the unit switches to another database");

/// What the drivers of all replicas on a host share: the assignment, a way to trigger a report, and the signals for a
/// shutdown and a full disk.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaContext {
    pub(crate) resources: watch::Receiver<ResourceCache>,
    /// A replica's driver notifies this signal to make the agent report to the control plane at once, instead of at the
    /// next interval.
    pub(crate) report_now: Arc<Notify>,
    /// Becomes true when the host shuts down, which tells each replica's driver to stop PostgreSQL and end.
    pub(crate) stopping: watch::Receiver<bool>,
    /// True while the host has run out of disk space, and uses its reserved space.
    pub(crate) is_disk_full: watch::Receiver<bool>,
}

/// The action that is currently running on a replica, such as a clone or a promotion, with the task that executes it.
pub(super) struct RunningAction {
    pub(super) action: Action,
    pub(super) task: JoinHandle<Result<ActionOutcome, PostgresError>>,
}

/// The replica's action that failed last, with the error and the time and delay of its next retry.
pub(super) struct FailedAction {
    pub(super) action: Action,
    pub(super) reason: String,
    pub(super) delay: Duration,
    pub(super) retry_at: Instant,
}

/// Counts how often a periodic check of a replica, such as the write probe, has failed in a row. A success resets the
/// count.
#[derive(Default)]
pub(super) struct FailureStreak {
    pub(super) count: u32,
    /// The last error, from the second failure on: a single failure is normal while PostgreSQL stops.
    pub(super) error: Option<String>,
}

impl FailureStreak {
    pub(super) fn record(&mut self, name: &str, result: &Joined<()>) {
        match result {
            Ok(Ok(())) => *self = Self::default(),
            Ok(Err(error)) => {
                self.count = self.count.saturating_add(1);
                self.error = (self.count > 1).then(|| format!("{name} failed: {}", error.chain()));
            }
            Err(_) => {}
        }
    }
}

pub(super) type Joined<T> = Result<Result<T, PostgresError>, JoinError>;

pub(super) type Background<T> = Option<JoinHandle<Result<T, PostgresError>>>;

#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct ReplicaDriver {
    pub(super) replica: Arc<Replica>,
    pub(super) context: ReplicaContext,
    pub(super) handle: Arc<ReplicaHandle>,
    pub(super) local: LocalState,
    /// The sync set that this agent process has confirmed to be in effect on the primary.
    pub(super) confirmed: Option<SyncSet>,
    pub(super) running: Option<RunningAction>,
    pub(super) failed: Option<FailedAction>,
    /// The error of the last failed action or observation. The error is kept across the restart that follows a failed
    /// promotion.
    pub(super) error: Option<String>,
    pub(super) enforcing: Background<()>,
    pub(super) enforce_at: Instant,
    /// When the latest collection of statistics started.
    pub(super) stats_started_at: Instant,
    pub(super) enforce_failures: FailureStreak,
    pub(super) probe_failures: FailureStreak,
    pub(super) commit_wait: CommitWait,
    pub(super) persisting: Background<()>,
    pub(super) persist_at: Instant,
    pub(super) observing: Background<Process>,
    /// True once PostgreSQL has been observed at least once.
    pub(super) observed: bool,
    /// True from the end of an action to the next observation. No action starts meanwhile.
    pub(super) stale: bool,
    pub(super) observe_at: Instant,
    pub(super) transition_until: Instant,
    /// Until when PostgreSQL should have precedence on a busy CPU.
    pub(super) urgent_until: Instant,
    /// Whether PostgreSQL has that precedence; `None` until this driver has set it.
    pub(super) is_urgent: Option<bool>,
    pub(super) probing: Background<()>,
    /// The time before which an observation cannot make statistics or the configuration check due early. This limits
    /// the extra checks, and postpones them during a move.
    pub(super) expedite_at: Instant,
    pub(super) collecting_stats: Option<JoinHandle<ReplicaStats>>,
    pub(super) stats_at: Instant,
    pub(super) stats: ReplicaStats,
    /// The WAL position at which the statistics were last collected.
    pub(super) stats_lsn: Lsn,
    pub(super) healthy_until_ms: u64,
    pub(super) postmaster: Arc<PostmasterWatch>,
    pub(super) checking_upstream: Background<WalCompatibility>,
    pub(super) not_streaming_since: Option<Instant>,
    /// The task that ends when the upstream of a standby that does not stream refuses a connection.
    pub(super) knocking: JoinSet<()>,
    pub(super) is_refused: bool,
    /// Whether the next observation waits for new WAL, because the last observation has found the replica at rest.
    pub(super) is_quiet: bool,
    /// When the last write probe started, and the WAL position at that time.
    pub(super) probed: (Instant, Lsn),
    /// The last epoch in which this replica served as primary, and when the first checkpoint of that epoch is due. The
    /// time is `None` once the checkpoint has been started.
    pub(super) checkpoint: (Epoch, Option<Instant>),
    pub(super) upkeep_at: Instant,
    pub(super) certificate_check_at: Instant,
    /// The replica's report without values such as lags, and the epoch whose lease it asked to renew, as of the last
    /// triggered report. A change of either triggers another report at once.
    pub(super) reported: Option<(ReplicaReport, Option<Epoch>)>,
    pub(super) reason: String,
    /// The revision of the unit's record that the driver has last processed, by which the driver notices a change of the
    /// unit.
    pub(super) revision: Option<Revision>,
}

/// Whether a replica of `unit` that has no data takes its major version from its upstream. Around a major upgrade, the
/// upstream's address may lead to the unit's other database.
pub(crate) fn takes_upstream_version(unit: &Unit) -> bool {
    unit.version().is_none() && unit.status.link().is_none() && unit.status.exchange().is_none()
}

impl ReplicaDriver {
    pub(super) fn new(
        replica: Arc<Replica>,
        context: ReplicaContext,
        handle: Arc<ReplicaHandle>,
    ) -> Self {
        let now = Instant::now();
        let state = replica.state();
        let local = LocalState {
            epoch_seen: state.epoch_seen,
            primary_epoch: state.primary_epoch,
            data: replica.data(),
            process: Process::Starting,
            diverged: false,
            wal_removed: false,
            health: replica.health(),
            busy: None,
        };

        Self {
            replica,
            context,
            handle,
            local,
            confirmed: None,
            running: None,
            failed: None,
            error: None,
            enforcing: None,
            enforce_at: now,
            stats_started_at: now,
            enforce_failures: FailureStreak::default(),
            probe_failures: FailureStreak::default(),
            commit_wait: CommitWait::default(),
            persisting: None,
            persist_at: now,
            observing: None,
            observed: false,
            stale: true,
            observe_at: now,
            transition_until: now + TRANSITION_WINDOW,
            urgent_until: now,
            is_urgent: None,
            probing: None,
            expedite_at: now,
            collecting_stats: None,
            stats_at: now,
            stats_lsn: Lsn(0),
            stats: ReplicaStats::default(),
            healthy_until_ms: 0,
            postmaster: Arc::default(),
            checking_upstream: None,
            not_streaming_since: None,
            knocking: JoinSet::new(),
            is_refused: false,
            is_quiet: false,
            probed: (now, Lsn(0)),
            checkpoint: (Epoch(0), None),
            upkeep_at: now + UPKEEP_INTERVAL,
            certificate_check_at: now,
            reported: None,
            reason: String::new(),
            revision: None,
        }
    }

    /// The unit's record, if the driver may act on it. `None` until the cache is synced, because the cache file may be
    /// older than what the replica has already acted on. Also `None` if a restore or an exchange has replaced this
    /// replica's data.
    pub(super) fn unit(&self) -> Option<Arc<Unit>> {
        let resources = self.context.resources.borrow();
        let is_current = |unit: &&Arc<Unit>| {
            resources.is_current(&self.handle.unit)
                && !unit.status.supersedes(self.local.epoch_seen)
        };
        resources
            .unit_on(&self.handle.unit, &self.handle.host)
            .filter(is_current)
            .cloned()
    }

    /// If the replica's driver must end, returns the action that stops PostgreSQL first, and the reason.
    ///
    /// If the unit still has a replica on this host, the agent then starts another driver, which installs an activated
    /// copy and uses the current settings.
    pub(super) fn exit(&self) -> Option<(Action, &'static str)> {
        if self.handle.is_abandoned.load(Ordering::Relaxed) {
            return Some((Action::StopNow, "a recovery drill has killed the replica"));
        }

        let resources = self.context.resources.borrow();
        let takes_over = |other: &Arc<Unit>| {
            let exchange = other.status.exchange_after(self.local.epoch_seen);
            exchange.is_some_and(|exchange| exchange.peer == self.handle.unit)
        };

        let unit = match resources.unit_on(&self.handle.unit, &self.handle.host) {
            _ if !resources.is_current(&self.handle.unit) => return None,
            None if resources.units.values().any(takes_over) => return Some(EXCHANGE),
            None => {
                return Some((
                    Action::StopNow,
                    "the unit has no replica on this host any more",
                ));
            }
            Some(unit) => unit,
        };
        let status = &unit.status;
        if status.exchange_after(self.local.epoch_seen).is_some() {
            return Some(EXCHANGE);
        }
        if status.supersedes(self.local.epoch_seen) {
            return Some((Action::StopNow, "a copy replaces the unit's database"));
        }

        if self.replica.needs_other_version() && takes_upstream_version(unit) {
            return Some((Action::StopNow, "the primary runs another major version"));
        }

        let is_standby = status.phase == Phase::Serving
            && !status.is_home(&self.handle.host)
            && !self.is_primary();
        self.handle
            .maintenance()?
            .is_restart_due(is_standby)
            .then_some((Action::Seal, "restarting with new settings"))
    }

    pub(super) fn view<'a>(&'a self, unit: Option<&'a Unit>) -> AgentView<'a> {
        let dc = self.handle.name_in(unit);
        let local = &self.local;
        let promises = self.handle.promises();
        AgentView {
            dc,
            unit,
            local,
            lease: self.handle.lease(),
            promises,
            now_ms: boottime_ms(),
        }
    }
}

pub(super) async fn save_flushed(replica: Arc<Replica>) {
    if let Err(error) = replica.save_flushed().await {
        tracing::warn!(unit = %replica.settings().unit, error = error.chain(), "cannot save the WAL position");
    }
}

/// Aborts a task and waits for it to end.
pub(super) async fn cancel<T>(task: &mut Option<JoinHandle<T>>) {
    if let Some(task) = task.take() {
        task.abort();
        let _ = task.await;
    }
}
