//! Periodic work of a replica's driver: observations, write probes, statistics and checkpoints.

use std::time::Duration;

use dujiang_api::postgres::health::Stall;
use dujiang_api::unit::Phase;
use dujiang_api::unit::rpo::ReplicaStats;
use dujiang_postgres::{PostgresError, WalCompatibility, wait_for_refusal};
use dujiang_service::clock::boottime_ms;
use dujiang_types::Lsn;
use dujiang_unit::agent::{Action, Process};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::idle::OBSERVATION_INTERVAL_MAX;
use super::member_names;
use super::state::{FailureStreak, Joined, ReplicaDriver, UPKEEP_INTERVAL, save_flushed};
use crate::replica::actions;

/// How often the agent observes PostgreSQL shortly after a change of the unit or an action, until the replica has
/// reached its desired state.
const FAST_POLL: Duration = Duration::from_millis(25);
/// Observation interval of a move's target while the controller waits for its replay position.
const SEAL_POLL: Duration = Duration::from_millis(8);
/// Observation interval of a new unit's primary. Many units may be created together.
const CLONE_POLL: Duration = Duration::from_millis(100);
/// How long a move postpones statistics and configuration checks, which would compete with the move for the CPU.
const MOVE_DEFERRAL: Duration = Duration::from_secs(1);
/// How long a standby may fail to stream before the agent checks again whether the standby's WAL is compatible with its
/// upstream's WAL.
const RECHECK_UPSTREAM_AFTER: Duration = Duration::from_secs(1);
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval of statistics and configuration checks while there is no reason to run them sooner.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(10);
/// The statistics are reported as unknown while their collection takes longer than this.
const STATS_DELAY_MAX: Duration = Duration::from_secs(1);
/// The most WAL that an idle database writes between two collections of statistics, through write probes alone. More
/// WAL shows that the application has written.
const IDLE_WAL_BYTES_MAX: u64 = 4 << 10;
/// A write probe that is overdue by this much is reported as a stall. The lease is still renewed for `probe_ms_max`.
const WRITE_STALL_MIN: Duration = Duration::from_secs(3);
/// The delay between a new primary's first admission of clients and its first checkpoint.
const CHECKPOINT_AFTER: Duration = Duration::from_secs(2);

impl ReplicaDriver {
    pub(super) fn on_upstream_checked(&mut self, result: &Joined<WalCompatibility>) {
        self.not_streaming_since = Some(Instant::now());
        // An unreachable upstream is no evidence of divergence.
        if let Ok(Ok(compatibility)) = result {
            self.set_compatibility(*compatibility);
        }
    }

    pub(super) fn may_observe(&self) -> bool {
        self.running
            .as_ref()
            .is_none_or(|running| actions::may_observe(&running.action))
    }

    pub(super) fn on_observed(&mut self, result: Joined<Process>) {
        let now = Instant::now();
        self.observed = true;

        let responds = matches!(
            result,
            Ok(Ok(Process::Primary { .. } | Process::Standby { .. }))
        );
        match result {
            Ok(Ok(mut process)) => {
                self.resolve_hosts(&mut process);
                let are_commits_stalled = self.commit_wait.observe(&process, now);
                let mut process = self.still_primary(process);
                if self.replica.unverified().is_some() {
                    // The state machine then applies and confirms the sync set again.
                    self.confirmed = None;
                }

                if let Process::Primary {
                    confirmed, healthy, ..
                } = &mut process
                {
                    confirmed.clone_from(&self.confirmed);
                    *healthy = boottime_ms() < self.healthy_until_ms;
                } else {
                    self.confirmed = None;
                }

                let streams = !matches!(
                    process,
                    Process::Standby {
                        upstream: Some(_),
                        streaming: false,
                        ..
                    }
                );
                self.not_streaming_since = if streams {
                    None
                } else {
                    self.not_streaming_since.or(Some(now))
                };
                self.local.process = process;
                self.local.data = self.replica.data();

                let health = self.replica.health();
                if let (None, Some(cause)) = (&self.local.health.damage, &health.damage) {
                    tracing::error!(unit = %self.handle.unit, cause, "the replica is damaged");
                }

                self.local.health = health;
                self.local.health.stall = self.stall(responds, now);
                self.local.health.commits_stalled = are_commits_stalled;
                self.knock();
                self.stale = false;
                if self.is_settled() {
                    self.error = None;
                }
                if matches!(self.local.process, Process::Stopped { .. })
                    && let Some(hang) = self.postmaster.take_hang()
                {
                    self.error = Some(format!("PostgreSQL was {hang}"));
                }
                if matches!(self.local.process, Process::Standby { .. }) {
                    self.probe_failures = FailureStreak::default();
                }
            }
            Ok(Err(error)) => {
                tracing::error!(unit = %self.handle.unit, error = error.chain(), "cannot observe the replica");
                self.reason = error.chain();
                self.error = Some(error.chain());
            }
            Err(_) => {}
        }

        self.expedite_checks(responds, now);

        self.is_quiet = responds && self.is_at_rest(now);
        let interval = if !self.is_settled() {
            (self.observation_interval(now) * self.slowdown()).min(self.renew_interval())
        } else if self.is_quiet {
            OBSERVATION_INTERVAL_MAX
        } else {
            self.renew_interval()
        };
        self.observe_at = now + interval;
    }

    fn slowdown(&self) -> u32 {
        self.context.resources.borrow().slowdown(&self.handle.host)
    }

    /// Watches for a refusal by the upstream while a standby of a serving unit does not stream.
    fn knock(&mut self) {
        let is_serving = self.unit().is_some_and(|unit| {
            matches!(unit.status.phase, Phase::Serving | Phase::Holding { .. })
        });
        let upstream = self
            .replica
            .state()
            .upstream
            .filter(|_| is_serving && self.not_streaming_since.is_some());

        match upstream {
            Some(_) if self.is_refused || !self.knocking.is_empty() => {}
            Some(upstream) => drop(self.knocking.spawn(wait_for_refusal(upstream.address))),
            None => (self.knocking, self.is_refused) = (JoinSet::new(), false),
        }
        self.local.health.is_refused_by_upstream = self.is_refused;
    }

    /// Which kind of work PostgreSQL currently fails to do in time: writes, new connections or queries. `None` if there
    /// is no stall. `responds` says whether the server answered the latest observation.
    fn stall(&self, responds: bool, now: Instant) -> Option<Stall> {
        let is_probe_overdue =
            self.probing.is_some() && now > self.probed.0 + self.renew_interval() + WRITE_STALL_MIN;
        let is_probe_failing = self.probe_failures.error.is_some();

        if self.is_primary() && (is_probe_overdue || is_probe_failing) {
            Some(Stall::Writes)
        } else if self.postmaster.is_unresponsive() {
            Some(Stall::Connections)
        } else if self.is_primary() && !responds {
            Some(Stall::Queries)
        } else {
            None
        }
    }

    fn observation_interval(&self, now: Instant) -> Duration {
        if now > self.transition_until {
            return self.renew_interval();
        }

        let is_detached = matches!(
            self.local.process,
            Process::Standby {
                upstream: None,
                receiving: false,
                position: Some(_),
                ..
            }
        );
        let unit = self.unit();
        match unit.as_ref().map(|unit| &unit.status.phase) {
            _ if self.stale || self.local.process == Process::Starting => FAST_POLL,
            Some(Phase::Sealing { to }) if to == self.handle.name_in(unit.as_deref()) => SEAL_POLL,
            // These replicas wait for an event, the next record or the end of the seal, so fast polling would not help.
            Some(Phase::Holding { .. } | Phase::Sealing { .. }) => self.renew_interval(),
            Some(Phase::Electing) if is_detached => self.renew_interval(),
            // A new primary waits for its first standby to be cloned.
            Some(Phase::Initializing) if self.is_primary() => CLONE_POLL,
            _ => FAST_POLL,
        }
    }

    /// Postpones statistics and configuration checks during a move or a promotion, and makes them due at once during an
    /// election.
    pub(super) fn defer_checks(&mut self) {
        let Some(unit) = self.unit() else { return };
        let at = match unit.status.phase {
            Phase::Holding { .. } | Phase::Sealing { .. } | Phase::Promoting { .. } => {
                Instant::now() + MOVE_DEFERRAL
            }
            Phase::Electing => Instant::now(),
            _ => return,
        };

        self.expedite_at = at;
        self.stats_at = at;
        self.enforce_at = at;
    }

    /// Makes the collection of statistics or the configuration check due at once if the latest observation gives a
    /// reason, such as new writes or a failed probe. Acts at most once per renewal interval.
    fn expedite_checks(&mut self, responds: bool, now: Instant) {
        if now < self.expedite_at {
            return;
        }
        self.expedite_at = now + self.renew_interval();

        // Estimates of data loss pair the transaction counter with the WAL position.
        let has_written = self.visible_lsn().0.abs_diff(self.stats_lsn.0) > IDLE_WAL_BYTES_MAX;
        if has_written || !self.is_settled() || self.stats.connections.is_none() {
            self.stats_at = now;
        }

        // An override or an application's lock may be what blocks the agent, and the check removes both.
        let is_probe_slow = self.probing.is_some() && now > self.probed.0 + self.renew_interval();
        let has_failed =
            !responds || self.probe_failures.count > 0 || self.enforce_failures.count > 0;
        if self.replica.needs_check() {
            self.enforce_at = now;
        } else if self.enforcing.is_none() && (is_probe_slow || has_failed || !self.is_settled()) {
            let delay = self.renew_interval() * (self.slowdown() - 1);
            self.enforce_at = self.enforce_at.min(now + delay);
        }
    }

    /// The WAL position up to which queries see commits; 0 if unknown.
    pub(super) fn visible_lsn(&self) -> Lsn {
        match self.local.process {
            Process::Primary {
                position: Some(position),
                ..
            } => position.flushed,
            Process::Standby {
                replayed: Some(replayed),
                ..
            } => replayed,
            _ => Lsn(0),
        }
    }

    /// Replaces the host names in an observation of PostgreSQL by data center names, according to the unit's current
    /// placement. If a standby still points at an address that its upstream has left, the observed upstream is cleared.
    fn resolve_hosts(&self, process: &mut Process) {
        let resources = self.context.resources.borrow();
        member_names::to_data_centers(
            process,
            resources
                .units
                .get(&self.handle.unit)
                .map(|unit| &unit.status),
        );

        // A standby that was down may still point at a host that the upstream has left. Such a standby counts as
        // neither following nor detached.
        if let (
            Process::Standby {
                upstream,
                receiving,
                ..
            },
            Some(configured),
        ) = (process, self.replica.state().upstream)
            && resources
                .replica(&self.handle.unit, &configured.dc)
                .is_some_and(|(_, now)| now != configured.address)
        {
            *upstream = None;
            *receiving = true;
        }
    }

    /// Returns the new observation, except that a primary that has stopped responding stays a primary (without
    /// standbys) while its guard runs. Such a server may still acknowledge commits.
    pub(super) fn still_primary(&self, observed: Process) -> Process {
        match (&observed, &self.local.process) {
            (Process::Starting, Process::Primary { .. }) => {}
            _ => return observed,
        }

        let mut process = self.local.process.clone();
        if let Process::Primary { standbys, .. } = &mut process {
            standbys.clear();
        }

        process
    }

    pub(super) fn renew_interval(&self) -> Duration {
        Duration::from_millis(self.replica.timing().renew_ms)
    }

    /// True if the unit is serving, no action is running, and the replica is in its desired state: an open primary with
    /// a confirmed sync set, or a standby that streams from the home. Also true if the driver has no current record of
    /// the unit.
    pub(super) fn is_settled(&self) -> bool {
        let Some(unit) = self.unit() else { return true };
        let converged = match &self.local.process {
            Process::Primary {
                open,
                applied,
                confirmed,
                ..
            } => *open && applied == confirmed,
            Process::Standby {
                upstream,
                streaming,
                ..
            } => *streaming && upstream.as_ref() == Some(&unit.status.home),
            _ => false,
        };

        converged && unit.status.phase == Phase::Serving && self.running.is_none()
    }

    pub(super) fn wake_at(&self) -> Instant {
        let mut wake = self.upkeep_at;
        if self.observing.is_none() && self.may_observe() {
            wake = wake.min(self.observe_at);
        }
        if self.may_probe() {
            wake = wake.min(self.probe_at());
        }
        if self.may_enforce() {
            wake = wake.min(self.enforce_at);
        }
        if self.collecting_stats.is_none() && self.may_collect_stats() {
            wake = wake.min(self.stats_at);
        }

        let now = Instant::now();
        if self.persisting.is_none() && self.persist_at > now {
            wake = wake.min(self.persist_at);
        }
        if let Some(failed) = self.failed.as_ref().filter(|failed| failed.retry_at > now) {
            wake = wake.min(failed.retry_at);
        }
        if let Some(left_ms) = self.lease_left_ms().filter(|left_ms| *left_ms > 0) {
            wake = wake.min(now + Duration::from_millis(left_ms));
        }

        wake
    }

    /// The milliseconds left of a primary's lease: 0 if the lease is missing or has expired, and `None` if the replica
    /// is not a primary.
    pub(super) fn lease_left_ms(&self) -> Option<u64> {
        let Process::Primary { epoch, .. } = self.local.process else {
            return None;
        };
        let lease = self.handle.lease().filter(|lease| lease.epoch == epoch);
        Some(lease.map_or(0, |lease| lease.until_ms.saturating_sub(boottime_ms())))
    }

    /// Whether the replica's statistics may be collected now: PostgreSQL responds, and no action is running.
    fn may_collect_stats(&self) -> bool {
        let responsive = matches!(
            self.local.process,
            Process::Primary { .. } | Process::Standby { .. }
        );
        responsive && self.running.is_none()
    }

    /// True if a configuration check may start: PostgreSQL runs, and no action is starting or stopping it.
    fn may_enforce(&self) -> bool {
        self.enforcing.is_none()
            && self.may_observe()
            && !matches!(self.local.process, Process::Stopped { .. })
    }

    /// Whether a write probe may start: the replica is a primary whose promotion has completed, and neither a probe nor
    /// a seal is running.
    ///
    /// A seal's shutdown would wait for the probe's new connection. The result of the last probe stays valid for longer
    /// than a seal may take.
    fn may_probe(&self) -> bool {
        let is_sealing = self
            .running
            .as_ref()
            .is_some_and(|running| running.action == Action::Seal);
        // After an interrupted promotion, the probe must keep the former primary's time, which dates a loss.
        let is_fenced = matches!(self.local.process, Process::Primary { epoch, .. } if Some(epoch) == self.local.primary_epoch);
        self.probing.is_none() && is_fenced && !is_sealing
    }

    pub(super) fn is_primary(&self) -> bool {
        matches!(self.local.process, Process::Primary { .. })
    }

    /// Starts the replica's periodic work that is due, such as observations, write probes, statistics, configuration
    /// checks and log rotation. If a primary's lease has expired, first cancels the running action where possible, so
    /// that the primary can be stopped.
    pub(super) async fn start_due_work(&mut self) {
        let now = Instant::now();
        if self.lease_left_ms() == Some(0)
            && self
                .running
                .as_ref()
                .is_some_and(|running| actions::may_cancel(&running.action))
        {
            // Stopping a primary without a lease takes precedence.
            self.cancel_action().await;
        }

        if self.observing.is_none() && self.may_observe() && now >= self.observe_at {
            let replica = self.replica.clone();
            self.observing = Some(tokio::spawn(async move { replica.inspect().await }));
        }

        if self.may_probe() && now >= self.probe_at() {
            self.probed = (now, self.visible_lsn());
            // A probe that hangs writes no WAL, and must still be noticed.
            self.observe_at = self.observe_at.min(now + 2 * self.renew_interval());
            let replica = self.replica.clone();
            self.probing = Some(tokio::spawn(async move { replica.write_probe().await }));
        }

        if self.collecting_stats.is_some() && now > self.stats_started_at + STATS_DELAY_MAX {
            self.stats = ReplicaStats::default();
        }
        if self.collecting_stats.is_none() && self.may_collect_stats() && now >= self.stats_at {
            self.stats_started_at = now;
            self.stats_at = now + ROUTINE_INTERVAL;
            self.stats_lsn = self.visible_lsn();
            let replica = self.replica.clone();
            self.collecting_stats = Some(tokio::spawn(async move { replica.stats().await }));
        }

        if self.may_enforce() && now >= self.enforce_at {
            self.enforce_at = now + ROUTINE_INTERVAL;
            let replica = self.replica.clone();
            self.enforcing = Some(tokio::spawn(async move {
                replica.enforce_configuration().await
            }));
        }

        if now >= self.certificate_check_at {
            self.certificate_check_at = now + CERTIFICATE_CHECK_INTERVAL;
            let replica = self.replica.clone();
            let unit = self.handle.unit.clone();
            tokio::spawn(async move {
                if let Err(error) = replica.reload_certificate().await {
                    tracing::warn!(%unit, error = error.chain(), "cannot reload the database certificate");
                }
            });
        }

        if now >= self.upkeep_at {
            self.upkeep_at = now + UPKEEP_INTERVAL;
            tokio::spawn(save_flushed(self.replica.clone()));

            if self.is_settled() {
                let replica = self.replica.clone();
                tokio::task::spawn_blocking(move || {
                    if let Err(error) = replica.discard_recycled_segments() {
                        tracing::warn!(%error, "cannot delete the recycled WAL segments");
                    }
                });
            }
        }

        self.recheck_upstream(now);
        self.checkpoint(now);
    }

    pub(super) fn recheck_upstream(&mut self, now: Instant) {
        let due = self
            .not_streaming_since
            .is_some_and(|since| now - since > RECHECK_UPSTREAM_AFTER);
        if !due || self.checking_upstream.is_some() || self.running.is_some() {
            return;
        }

        let Some(upstream) = self.replica.state().upstream else {
            return;
        };

        let replica = self.replica.clone();
        self.checking_upstream = Some(tokio::spawn(async move {
            replica.resume_following(&upstream).await
        }));
    }

    /// Schedules a checkpoint after a promotion: a primary that crashes before its first checkpoint cannot be
    /// rewound. The delay lets held requests use the disk first.
    pub(super) fn checkpoint(&mut self, now: Instant) {
        let Process::Primary {
            epoch, open: true, ..
        } = self.local.process
        else {
            return;
        };

        if self.checkpoint.0 < epoch {
            self.checkpoint = (epoch, Some(now + CHECKPOINT_AFTER));
        }

        if self.checkpoint.1.is_some_and(|due| now >= due) {
            self.checkpoint.1 = None;
            let replica = self.replica.clone();
            let unit = self.handle.unit.clone();
            tokio::spawn(async move {
                if let Err(error) = replica.checkpoint().await {
                    tracing::warn!(%unit, error = error.chain(), "checkpoint failed");
                }
            });
        }
    }

    /// True if PostgreSQL is stopped or about to be. A failed check is then a consequence, and reporting it would make a
    /// stalled home look faulty.
    fn is_stopping(&self) -> bool {
        self.lease_left_ms() == Some(0) || matches!(self.local.process, Process::Stopped { .. })
    }

    pub(super) fn on_enforced(&mut self, result: &Joined<()>) {
        if !self.is_stopping() {
            self.enforce_failures.record("configuration check", result);
        }
    }

    pub(super) fn on_probed(&mut self, result: Joined<()>) {
        if self.is_stopping() {
            return;
        }

        self.probe_failures.record("write probe", &result);
        match result {
            Ok(Ok(())) => {
                let valid_ms = self.replica.timing().probe_ms_max + self.probe_delay_ms();
                self.healthy_until_ms = boottime_ms() + valid_ms;
                if let Process::Primary { healthy, .. } = &mut self.local.process {
                    *healthy = true;
                }
            }
            Ok(Err(error)) => {
                tracing::warn!(unit = %self.handle.unit, error = error.chain(), "write probe failed");
                // Only a probe that timed out keeps the long health limit. Any other error shortens the limit.
                if !matches!(error, PostgresError::Timeout(_)) {
                    let retry_until_ms = boottime_ms() + self.replica.timing().fresh_ms;
                    self.healthy_until_ms = self.healthy_until_ms.min(retry_until_ms);
                }
            }
            Err(_) => {}
        }
    }
}
