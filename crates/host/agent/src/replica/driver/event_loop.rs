//! The event loop of a replica's driver: opens the replica, dispatches events and publishes observations.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::unit::Phase;
use dujiang_postgres::{PostgresError, Replica, Settings, backup, test_promotion};
use dujiang_service::clock::boottime_ms;
use dujiang_types::HostId;
use dujiang_unit::agent::{self, Process};
use dujiang_unit::lease::HeldLease;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep, sleep_until};

use super::state::{
    Joined, RETRY_MAX, ReplicaContext, ReplicaDriver, RunningAction, cancel, save_flushed,
};
use crate::replica::actions::{self, ActionOutcome};
use crate::replica::handle::{Observation, ReplicaHandle};
use crate::replica::maintenance::Maintenance;

/// The time allowed for PostgreSQL's fast shutdown when the agent shuts its host down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// How often the host is searched for a missing PostgreSQL version.
const MISSING_RETRY: Duration = Duration::from_secs(10);

/// Spawns the driver of one replica, and returns the replica's handle and the driver. The driver ends when the host
/// shuts down, when the replica leaves the host, or when the replica must be reopened.
///
/// With a `failure`, such as a missing PostgreSQL version, the driver only reports that failure for ten seconds.
pub(crate) fn spawn(
    settings: Settings,
    failure: Option<PostgresError>,
    context: ReplicaContext,
) -> (Arc<ReplicaHandle>, JoinHandle<()>) {
    let handle = Arc::new(ReplicaHandle::new(settings.clone()));
    let task = match failure {
        None => tokio::spawn(open_and_run(settings, context, handle.clone())),
        Some(error) => {
            publish_failure(&handle, &context, &error);
            tokio::spawn(sleep(MISSING_RETRY))
        }
    };

    (handle, task)
}

fn publish_failure(handle: &ReplicaHandle, context: &ReplicaContext, error: &PostgresError) {
    let reason = error.chain();
    tracing::error!(unit = %handle.unit, reason, "cannot open the replica");
    handle.publish(Observation {
        observed: true,
        error: Some(reason.clone()),
        reason,
        ..Observation::default()
    });
    context.report_now.notify_one();
}

/// Opens the local replica. If a restore has made a copy the unit's database since the replica last ran, the replica's
/// data is replaced first.
async fn open(
    settings: &Settings,
    context: &ReplicaContext,
    host: &HostId,
) -> Result<Replica, PostgresError> {
    let unit = {
        let resources = context.resources.borrow();
        if resources.is_current(&settings.unit) {
            resources.unit_on(&settings.unit, host).cloned()
        } else {
            None
        }
    };

    let mut settings = settings.clone();
    if let Some(unit) = &unit
        && let Some(activation) = &unit.status.activation
    {
        let is_source = unit.status.phase == Phase::Initializing
            && unit.status.host_in(&activation.dc) == Some(&HostId::from(&settings.member));
        backup::install_activated_copy(&settings, activation, is_source).await?;

        // The copy may be from before an upgrade.
        settings.installation = settings
            .installation
            .matching(unit.version(), &settings.dir)
            .await?;
    }

    Replica::open(settings).await
}

async fn open_and_run(settings: Settings, mut context: ReplicaContext, handle: Arc<ReplicaHandle>) {
    // A leftover copy does not affect the replica, so a failed cleanup is not fatal.
    if let Err(error) = test_promotion::clean_up(&settings).await {
        tracing::warn!(unit = %settings.unit, reason = error.chain(), "cannot remove a leftover test promotion");
    }

    let replica = loop {
        match open(&settings, &context, &handle.host).await {
            Ok(replica) => break Arc::new(replica),
            Err(error) => publish_failure(&handle, &context, &error),
        }
        tokio::select! {
            () = sleep(RETRY_MAX) => {}
            _ = context.stopping.wait_for(|stopping| *stopping) => return,
        }
    };

    let maintenance = Arc::new(Maintenance::new(replica.clone(), context.resources.clone()));
    handle.set_replica(&replica, &maintenance);
    maintenance.forget_unarchived_wal();
    let stopping = context.stopping.clone();

    let mut maintaining = Some(tokio::spawn(
        maintenance.clone().run(context.is_disk_full.clone()),
    ));
    let mut task = ReplicaDriver::new(replica, context, handle);
    if let Some(lease) = task.adopted_lease().await {
        task.handle.record_lease(lease);
        // Only a primary has a lease. The first observation fills in the details.
        task.local.process = Process::Primary {
            epoch: lease.epoch,
            open: task.replica.state().open,
            applied: None,
            confirmed: None,
            standbys: BTreeMap::new(),
            position: None,
            healthy: false,
        };
    }

    let replica = task.replica.clone();
    let postmaster = task.postmaster.clone();
    let mut watching = Some(tokio::spawn(async move {
        replica.watch_postmaster(&postmaster).await;
    }));

    task.run().await;
    cancel(&mut watching).await;
    cancel(&mut maintaining).await;
    maintenance.close().await;

    // The stop has been reported by now, so a slow repository delays no failover.
    let is_host_stopping = *stopping.borrow();
    if is_host_stopping {
        maintenance.archive_last_wal().await;
    }
}

impl ReplicaDriver {
    /// Reads the remaining lease from the guard of a primary that was already running when this driver started, for
    /// example after a restart of the agent. `None` if the replica is not a primary, or its lease cannot be read.
    async fn adopted_lease(&self) -> Option<HeldLease> {
        let epoch = self.local.primary_epoch?;
        let left_ms = self.replica.lease_left_ms().await?;
        Some(HeldLease {
            epoch,
            until_ms: boottime_ms() + left_ms,
        })
    }

    async fn run(mut self) {
        loop {
            if self.observed {
                self.handle
                    .restart()
                    .observe(&self.local.process, boottime_ms());
            }

            if let Some(unit) = self.unit() {
                self.replica.set_timing(unit.status.timing);
                let dc = self.handle.name_in(Some(&unit));
                self.replica.set_remote(!unit.status.is_in_home_region(dc));
            }

            self.update_urgency();
            self.decide().await;
            self.publish();
            if self.is_finished() {
                return;
            }

            let wake = self.wake_at();
            let replica = self.replica.clone();
            let watch_end = self.may_observe();
            let interval = self.renew_interval();
            tokio::select! {
                () = sleep_until(wake) => self.start_due_work().await,
                changed = self.context.resources.changed() => match changed {
                    Ok(()) => self.on_resources_changed().await,
                    Err(_) => return,
                },
                () = self.handle.granted.notified() => {}
                _ = self.context.stopping.changed() => return self.shut_down().await,
                () = replica.wait_for_exit(), if watch_end && self.observing.is_none() => self.observe_at = Instant::now(),
                () = replica.wait_for_disconnect(), if watch_end && self.observing.is_none() => self.observe_at = Instant::now(),
                () = replica.wait_for_wal(interval), if self.is_quiet && self.observing.is_none() => {
                    self.is_quiet = false;
                    self.observe_at = Instant::now();
                }
                Some(Ok(())) = self.knocking.join_next() => {
                    self.is_refused = true;
                    self.local.health.is_refused_by_upstream = true;
                }
                result = join(&mut self.persisting) => self.on_epoch_persisted(result),
                result = join(&mut self.observing) => self.on_observed(result),
                result = join_action(&mut self.running) => self.on_action_finished(result),
                result = join(&mut self.probing) => self.on_probed(result),
                result = join(&mut self.enforcing) => self.on_enforced(&result),
                result = join(&mut self.collecting_stats) => self.stats = result.unwrap_or_default(),
                result = join(&mut self.checking_upstream) => self.on_upstream_checked(&result),
            }
        }
    }

    /// Whether the replica's driver may end: the driver has a reason to exit, and PostgreSQL was observed as stopped after
    /// the last action. An older observation does not count, because a cancelled start leaves PostgreSQL running.
    fn is_finished(&self) -> bool {
        let is_current = self.running.is_none() && !self.stale;
        self.exit().is_some() && is_current && matches!(self.local.process, Process::Stopped { .. })
    }

    /// Publishes the replica's latest observation, and triggers a report if the observation has changed significantly.
    ///
    /// Nothing is published between the end of an action and the next observation. The new persisted state together
    /// with the old process state would make a successful promotion look failed.
    fn publish(&mut self) {
        if self.stale && self.reported.is_some() {
            return;
        }

        let errors = [
            &self.error,
            &self.probe_failures.error,
            &self.enforce_failures.error,
        ];
        let observation = Observation {
            error: errors.into_iter().find_map(Clone::clone),
            observed: self.observed,
            local: Some(self.local.clone()),
            reason: self.reason.clone(),
            healthy_until_ms: self.healthy_until_ms,
            stats: self.stats,
        };

        self.handle.publish(observation);
        let unit = self.unit();
        let moving = unit
            .as_ref()
            .is_some_and(|unit| unit.status.phase != Phase::Serving);
        let view = self.view(unit.as_deref());

        // A renewal is requested immediately, because an adopted lease may be about to expire.
        let current = (
            significant_fields(agent::report(&view, ""), moving),
            agent::renewal(&view),
        );
        if self.reported.as_ref() != Some(&current) {
            self.reported = Some(current);
            self.context.report_now.notify_one();
        }
    }

    async fn shut_down(mut self) {
        if let Some(running) = self.running.take() {
            if actions::may_cancel(&running.action) {
                cancel(&mut Some(running.task)).await;
            } else {
                let _ = running.task.await;
            }
        }

        cancel(&mut self.observing).await;
        cancel(&mut self.checking_upstream).await;

        let stopped = self.replica.stop_gracefully(SHUTDOWN_TIMEOUT).await;
        if let Err(error) = stopped {
            tracing::error!(unit = %self.handle.unit, error = error.chain(), "graceful shutdown failed");
        }

        save_flushed(self.replica.clone()).await;
        if let Ok(process) = self.replica.observe().await {
            self.local.process = process;
        }

        "the data center is shut down".clone_into(&mut self.reason);
        self.local.busy = None;
        self.stale = false;
        self.publish();
    }
}

/// Returns the report without the values whose changes can wait for the next periodic report, such as lags. WAL
/// positions are kept only while the unit is `moving`, which means in any phase but serving.
fn significant_fields(mut report: ReplicaReport, moving: bool) -> ReplicaReport {
    report.promised_ms = 0;
    if let Some(replay) = &mut report.health.replay {
        replay.lag_bytes = 0;
        replay.lag_ms = 0;
    }

    if let ReplicaState::Primary { standbys, .. } = &mut report.state {
        for standby in standbys.values_mut() {
            standby.flushed = dujiang_types::Lsn(0);
            standby.lag_bytes = 0;
        }
    }

    if !moving {
        report.position = None;
        report.replayed = None;
    }

    report
}

async fn join<T>(task: &mut Option<JoinHandle<T>>) -> Result<T, JoinError> {
    let Some(handle) = task.as_mut() else {
        return pending().await;
    };
    let result = handle.await;
    *task = None;
    result
}

async fn join_action(running: &mut Option<RunningAction>) -> Joined<ActionOutcome> {
    match running {
        Some(running) => (&mut running.task).await,
        None => pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dujiang_api::postgres::health::ReplicaHealth;
    use dujiang_api::protocol::report::{DataState, StandbyReport};
    use dujiang_types::{DcId, Epoch, Lsn, Position, Revision};

    use super::*;

    fn primary(flushed: u64, open: bool) -> ReplicaReport {
        let standby = StandbyReport {
            streaming: true,
            flushed: Lsn(flushed),
            lag_bytes: flushed,
        };
        ReplicaReport {
            revision: Revision(1),
            epoch_seen: Epoch(1),
            data: DataState::Present {
                primary_epoch: Some(Epoch(1)),
            },
            health: ReplicaHealth::default(),
            state: ReplicaState::Primary {
                epoch: Epoch(1),
                open,
                confirmed: None,
                standbys: BTreeMap::from([(DcId::new("b").unwrap(), standby)]),
            },
            position: Some(Position {
                timeline: 2,
                flushed: Lsn(flushed),
            }),
            replayed: None,
            promised_ms: flushed,
            note: String::new(),
            error: None,
            drift: Vec::new(),
            unverified: None,
            loss_history: None,
            declined_move: None,
            unlogged_tables: Vec::new(),
        }
    }

    #[test]
    fn positions_are_significant_only_during_transitions() {
        assert_eq!(
            significant_fields(primary(1, true), false),
            significant_fields(primary(2, true), false)
        );
        assert_ne!(
            significant_fields(primary(1, true), true),
            significant_fields(primary(2, true), true)
        );
        assert_ne!(
            significant_fields(primary(1, true), false),
            significant_fields(primary(1, false), false)
        );
    }
}
