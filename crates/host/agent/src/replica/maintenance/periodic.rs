//! The periodic maintenance of a replica: applying parameters, archiving WAL, scheduled backups and the leases of copies.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::{Phase, Unit};
use dujiang_database::replication::ReplicationReport;
use dujiang_postgres::backup::{
    Archiver, Repository, drop_archive_slot, list_copies, remove_unmasked_data,
};
use dujiang_postgres::reconciliation::ReplicaReconciler;
use dujiang_postgres::{DivergenceMonitor, Inspection, size_parameters};
use dujiang_service::lock;
use dujiang_types::{Epoch, HostId};
use futures_util::future::join_all;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::state::Maintenance;
use crate::assignment::ResourceCache;

const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between inspections while discrepancies or mismatched versions are open. The interval is short, so that
/// the status soon shows a correction.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between inspections while PostgreSQL does not respond.
const INSPECTION_RETRY: Duration = Duration::from_secs(1);
/// The delay of the first inspection after a change of epoch, so that the requests that gateways held for the promotion
/// are served first.
const INSPECTION_DELAY: Duration = Duration::from_millis(200);
/// The longest turn of one replica in a [`HostQueue`].
const TURN_MAX: Duration = Duration::from_secs(2);
/// The longest time for which the transitions of many units postpone an inspection or the start of archiving.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(10);
/// How often complete WAL segments are archived. The first round also waits this long, so that archiving does not
/// compete with a cutover.
const ARCHIVE_INTERVAL: Duration = Duration::from_secs(2);
const ARCHIVE_RETRY: Duration = Duration::from_secs(10);
/// How often the backup schedule is checked. The first check comes this long after a promotion.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(60);
const BACKUP_RETRY: Duration = Duration::from_secs(600);
const REPLICATION_INTERVAL: Duration = Duration::from_secs(2);
/// How often the leases of running database copies are renewed: a third of such a lease's duration.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(10);

/// The epoch and the backup repository for which a serving primary archives WAL. A change of either needs a new
/// [`Archiver`].
#[derive(Debug, Clone, PartialEq)]
struct ArchiveTarget {
    epoch: Epoch,
    repository: Option<BackupRepositorySpec>,
}

/// The host's queue of periodic inspections, each of which logs in up to twice. The rests lengthen the interval between a
/// replica's inspections only if the host is overloaded.
static ROUTINE_INSPECTIONS: HostQueue = HostQueue::new(2);
/// The host's queue of the inspections that follow a change. A rolling upgrade waits for several of these in each unit,
/// so they must not wait behind the periodic inspections of all other units.
static URGENT_INSPECTIONS: HostQueue = HostQueue::new(0);
/// The host's queue of new primaries' first rounds of archiving, each of which runs pgBackRest several times.
static ARCHIVE_STARTS: HostQueue = HostQueue::new(0);

/// A queue in which the replicas of a host take turns at one kind of work.
struct HostQueue {
    semaphore: Semaphore,
    /// The rest after each turn, as a multiple of the turn's duration.
    rest_factor: u32,
}

impl HostQueue {
    const fn new(rest_factor: u32) -> Self {
        Self {
            semaphore: Semaphore::const_new(1),
            rest_factor,
        }
    }
}

/// Waits for a replica's turn in `queue`, because the loss of a data center makes the work of all units due at once.
/// The turn ends when the result is dropped, or after [`TURN_MAX`], so that a hung database does not block the queue.
async fn take_turn(queue: &'static HostQueue) -> oneshot::Sender<()> {
    let permit = queue.semaphore.acquire().await;
    let (turn, ended) = oneshot::channel();
    tokio::spawn(async move {
        let started_at = Instant::now();
        let _ = timeout(TURN_MAX, ended).await;
        sleep(started_at.elapsed().min(TURN_MAX) * queue.rest_factor).await;
        drop(permit);
    });

    turn
}

impl Maintenance {
    /// Runs all background maintenance of the replica, such as inspections, WAL archiving, backups and size checks,
    /// until the task is aborted.
    pub(crate) async fn run(self: Arc<Self>, is_disk_full: watch::Receiver<bool>) {
        tokio::join!(
            self.inspect_periodically(),
            self.archive_while_primary(),
            self.renew_copies(),
            self.remove_unmasked_data_periodically(),
            self.resume_cleanups(),
            self.observe_replication(),
            self.maintain_imports(),
            self.keep_feeds_while_primary(),
            self.apply_options_while_primary(),
            self.keep_tables_logged(),
            self.enforce_space_while_primary(is_disk_full),
            self.enforce_while_primary()
        );
    }

    /// Ends the replica's maintenance: withdraws the WAL archiver from commands, cancels all running commands, and
    /// stops the servers of database copies.
    pub(crate) async fn close(&self) {
        self.archiver.send_replace(None);
        self.cancel_jobs(|_| true).await;

        let servers = std::mem::take(&mut *lock(&self.servers));
        // A copy that fails to stop is stopped by its guard.
        join_all(
            servers
                .values()
                .map(|(server, _)| server.replica().stop_now()),
        )
        .await;
    }

    /// Counts the open discrepancies with the application's `unresolved` hook; `None` without such a hook. Standbys
    /// count too, so that the number is known right after a promotion.
    async fn count_unresolved(&self) -> Option<u64> {
        let application = self
            .resources
            .borrow()
            .applications
            .get(&self.replica.settings().application)
            .cloned()?;
        let hooks = application.spec.hooks.as_ref()?.reconcile.as_ref()?;

        // A failed call must not clear the status.
        let counted = ReplicaReconciler::new(&self.replica)
            .unresolved(hooks)
            .await;
        counted.or_else(|| lock(&self.inspection).as_ref()?.unresolved)
    }

    /// Waits while many units of this host are in a transition, for at most [`POSTPONEMENT_MAX`].
    async fn yield_to_transitions(&self) {
        let host = HostId::from(&self.replica.settings().member);
        let mut resources = self.resources.clone();
        let calm = resources.wait_for(|cache| cache.slowdown(&host) == 1);
        drop(timeout(POSTPONEMENT_MAX, calm).await);
    }

    /// Waits for `pause`. If the next inspection is a periodic one, also waits for the replica's turn and returns the turn.
    async fn await_inspection(&self, pause: Duration) -> Option<oneshot::Sender<()>> {
        sleep(pause).await;
        if pause != INSPECTION_INTERVAL {
            return None;
        }

        self.yield_to_transitions().await;
        Some(take_turn(&ROUTINE_INSPECTIONS).await)
    }

    async fn inspect_periodically(&self) {
        let mut resources = self.resources.clone();
        self.refresh_copies().await;
        let mut database_bytes = 0;
        let mut turn = take_turn(&URGENT_INSPECTIONS).await;
        loop {
            let unit = self.unit(&resources.borrow_and_update());
            let size_mib = self.size_mib(&resources.borrow());
            let extensions = resources.borrow().platform.database_extensions.clone();
            let mut pause = INSPECTION_RETRY;
            if let Some(unit) = &unit {
                let mut unit = Unit::clone(unit);
                unit.spec.parameters = resources.borrow().parameters_of(&unit);
                for (name, value) in size_parameters(database_bytes) {
                    unit.spec.parameters.entry(name.to_owned()).or_insert(value);
                }
                let unit = Self::with_temp_file_limit(&unit, size_mib);
                match self.replica.configure_and_inspect(&unit).await {
                    Ok(Inspection {
                        mut report,
                        may_have_mismatch,
                    }) => {
                        database_bytes = report.bytes.unwrap_or(database_bytes);
                        if report.version.is_some() {
                            report.unresolved = self.count_unresolved().await;
                            let is_unresolved =
                                report.awaits_reconciliation || report.unresolved > Some(0);
                            pause = if is_unresolved || may_have_mismatch {
                                UNRESOLVED_INTERVAL
                            } else {
                                INSPECTION_INTERVAL
                            };
                        }

                        *lock(&self.inspection) = Some(report);
                    }
                    Err(error) => {
                        tracing::debug!(unit = %self.name(), error = error.chain(), "cannot inspect the database");
                    }
                }
            }
            drop(turn);

            // An inspection during a cutover would only prolong it.
            let epoch = unit.as_ref().map(|unit| unit.status.epoch);
            let revision = unit.map(|unit| unit.metadata.revision);
            let is_changed = |resources: &ResourceCache| {
                self.unit(resources).is_some_and(|unit| {
                    let is_new = Some(unit.metadata.revision) != revision
                        || resources.platform.database_extensions != extensions
                        || self.size_mib(resources) != size_mib;
                    is_new && unit.status.phase == Phase::Serving
                })
            };

            // A change also ends the wait in the queue of periodic inspections, which can take minutes.
            let changed = async { resources.wait_for(is_changed).await.is_ok() };
            let routine_turn = tokio::select! {
                is_open = changed => if is_open { None } else { return },
                granted = Box::pin(self.await_inspection(pause)) => granted,
            };
            if let Some(granted) = routine_turn {
                turn = granted;
                continue;
            }

            if epoch.is_some_and(|epoch| epoch < self.replica.state().epoch_seen) {
                sleep(INSPECTION_DELAY).await;
            }

            // An election may need the inspection of a server that has just started.
            if pause == INSPECTION_INTERVAL {
                self.yield_to_transitions().await;
            }
            turn = take_turn(&URGENT_INSPECTIONS).await;
        }
    }

    async fn observe_replication(&self) {
        let mut monitor = DivergenceMonitor::default();
        let mut resources = self.resources.clone();
        loop {
            let unit = self.serving_unit(&resources.borrow_and_update());
            let is_linked = unit
                .as_ref()
                .is_some_and(|unit| unit.status.link().is_some());
            let stage = unit
                .as_ref()
                .and_then(|unit| Some(unit.status.import()?.stage));
            let report = if let Some(stage) = stage {
                Some(ReplicationReport {
                    subscription: None,
                    slot: self.observe_import(stage).await,
                })
            } else if is_linked {
                Box::pin(monitor.report(&self.replica)).await.ok()
            } else {
                None
            };

            *lock(&self.replication) = report;
            sleep(REPLICATION_INTERVAL).await;

            if stage.is_none() && !is_linked && resources.changed().await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn refresh_copies(&self) {
        let settings = self.replica.settings().clone();
        match spawn_blocking(move || list_copies(&settings)).await {
            Ok(Ok(copies)) => *lock(&self.copies) = copies,
            Ok(Err(error)) => {
                tracing::warn!(unit = %self.name(), error = error.chain(), "cannot list the copies");
            }
            Err(_) => {}
        }
    }

    fn archive_target(&self, resources: &ResourceCache) -> Option<ArchiveTarget> {
        let unit = self.unit(resources)?;
        let status = &unit.status;
        (status.phase == Phase::Serving && status.is_home(&self.host())).then(|| ArchiveTarget {
            epoch: status.epoch,
            repository: resources
                .repositories
                .get(unit.spec.repository())
                .map(|repository| repository.spec.clone()),
        })
    }

    async fn archive_while_primary(&self) {
        let mut resources = self.resources.clone();
        loop {
            let target = self.archive_target(&resources.borrow_and_update());
            let changed = async {
                resources
                    .wait_for(|cache| self.archive_target(cache) != target)
                    .await
                    .is_ok()
            };
            let is_open = tokio::select! {
                is_open = changed => is_open,
                never = self.archive(target.clone()) => match never {},
            };
            self.archiver.send_replace(None);

            if !is_open {
                return;
            }
        }
    }

    async fn archive(&self, target: Option<ArchiveTarget>) -> ! {
        let Some(ArchiveTarget { repository, .. }) = target else {
            pending::<!>().await;
        };

        let Some(spec) = repository else {
            sleep(ARCHIVE_INTERVAL).await;
            while drop_archive_slot(&self.replica).await.is_err() {
                sleep(ARCHIVE_RETRY).await;
            }
            pending::<!>().await;
        };

        let schedule = spec.schedule;
        let archiver = Arc::new(Archiver::new(Repository::new(self.replica.clone(), spec)));
        self.archiver.send_replace(Some(archiver.clone()));

        // No restore needs the WAL from before the first backup. The WAL of a transfer's initial copy is larger than
        // the database, so archiving begins with the backup that the transfer requests afterwards.
        while self.is_transfer_target() && archiver.status().series.is_none() {
            sleep(ARCHIVE_INTERVAL).await;
        }

        let archive_wal = async {
            self.yield_to_transitions().await;
            sleep(ARCHIVE_INTERVAL).await;
            let mut first_turn = Some(take_turn(&ARCHIVE_STARTS).await);

            let mut flush_at = Instant::now();
            loop {
                let is_flush_due = Instant::now() >= flush_at;
                let previous = archiver.status().error;
                let outcome = if is_flush_due {
                    archiver.flush_at_standby_pace().await
                } else {
                    archiver.archive(false).await
                };
                drop(first_turn.take());

                match outcome {
                    Ok(_) if is_flush_due => {
                        // A flush takes long on a slow link. The pause after the flush lets every standby catch up.
                        let pause = Duration::from_secs(schedule.archive_timeout_s.into());
                        flush_at = Instant::now() + pause;
                    }
                    Ok(_) => {}
                    Err(error) => {
                        if archiver.status().error != previous {
                            tracing::warn!(unit = %self.name(), error = error.chain(), "cannot archive WAL");
                        }
                        sleep(ARCHIVE_RETRY).await;
                    }
                }
                sleep(ARCHIVE_INTERVAL).await;
            }
        };

        let take_backups = async {
            loop {
                let _ = timeout(SCHEDULE_INTERVAL, archiver.key_changed()).await;
                match archiver.back_up_if_due().await {
                    Ok(None) => {}
                    Ok(Some(backup)) => {
                        tracing::info!(unit = %self.name(), backup = backup.label, "backup completed");
                    }
                    Err(error) => {
                        tracing::warn!(unit = %self.name(), error = error.chain(), "the scheduled backup failed");
                        sleep(BACKUP_RETRY).await;
                    }
                }
            }
        };

        tokio::select! {
            never = archive_wal => never,
            never = take_backups => never,
        }
    }

    /// Cleans up after a masked restore that failed while this agent was down, and so could not delete its copy.
    async fn remove_unmasked_data_periodically(&self) {
        loop {
            sleep(INSPECTION_INTERVAL).await;
            if let Err(error) = Box::pin(remove_unmasked_data(self.replica.settings())).await {
                tracing::error!(unit = %self.name(), error = error.chain(), "cannot remove the unmasked data of a restore");
            }
        }
    }

    /// Periodically renews the leases of the running database copies, until each copy's uptime ends. A copy whose lease
    /// is no longer renewed is stopped by its guard.
    async fn renew_copies(&self) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            lock(&self.servers).retain(|_, (_, until)| Instant::now() < *until);

            let servers = lock(&self.servers).clone();
            for (name, (server, _)) in servers {
                if let Err(error) = server.renew().await {
                    tracing::warn!(unit = %self.name(), copy = name, error = error.chain(), "cannot renew a copy's lease");
                }
            }
        }
    }
}
