//! The periodic maintenance of a replica: applying parameters, archiving WAL, scheduled backups and the leases of copies.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::dependency::DataDependency;
use dujiang_api::unit::{Phase, Unit};
use dujiang_database::replication::ReplicationReport;
use dujiang_postgres::backup::{
    Archiver, Repository, drop_archive_slot, list_copies, remove_unmasked_data,
};
use dujiang_postgres::reconciliation::ReplicaReconciler;
use dujiang_postgres::{DivergenceMonitor, size_parameters};
use dujiang_service::lock;
use dujiang_types::Epoch;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::state::Maintenance;
use crate::cache::ResourceCache;

const INSPECTION_INTERVAL: Duration = Duration::from_secs(60);
/// The interval between inspections while discrepancies or mismatched versions are open. The interval is short, so that
/// the status soon shows a correction.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between inspections while PostgreSQL does not respond.
const INSPECTION_RETRY: Duration = Duration::from_secs(1);
/// The delay of the first inspection after a change of epoch, so that the requests that gateways held for the promotion
/// are served first.
const INSPECTION_DELAY: Duration = Duration::from_millis(200);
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

    /// Inspects what the replica's data depends on, such as collation versions, and updates the replica's report.
    /// Returns true if a version does not match, or if the inspection fails.
    pub(super) async fn inspect_dependencies(&self) -> bool {
        match self.replica.inspect_dependencies().await {
            Ok(dependencies) => dependencies.iter().any(DataDependency::is_mismatched),
            Err(error) => {
                tracing::warn!(unit = %self.name(), error = error.chain(), "cannot inspect the database's dependencies");
                true
            }
        }
    }

    async fn inspect_periodically(&self) {
        let mut resources = self.resources.clone();
        self.refresh_copies().await;
        let mut database_bytes = 0;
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
                match self.replica.apply_parameters(&unit).await {
                    Ok(mut report) => {
                        database_bytes = report.bytes.unwrap_or(database_bytes);
                        if report.version.is_some() {
                            report.unresolved = self.count_unresolved().await;
                            let has_mismatch = Box::pin(self.inspect_dependencies()).await;
                            let is_unresolved =
                                report.awaits_reconciliation || report.unresolved > Some(0);
                            pause = if is_unresolved || has_mismatch {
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

            if matches!(
                timeout(pause, resources.wait_for(is_changed)).await,
                Ok(Err(_))
            ) {
                return;
            }

            if epoch.is_some_and(|epoch| epoch < self.replica.state().epoch_seen) {
                sleep(INSPECTION_DELAY).await;
            }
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
        (status.phase == Phase::Serving && status.home == self.replica.settings().dc).then(|| {
            ArchiveTarget {
                epoch: status.epoch,
                repository: resources
                    .repositories
                    .get(unit.spec.repository())
                    .map(|repository| repository.spec.clone()),
            }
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

    async fn archive(&self, target: Option<ArchiveTarget>) -> Infallible {
        let Some(ArchiveTarget { repository, .. }) = target else {
            return pending().await;
        };

        let Some(spec) = repository else {
            sleep(ARCHIVE_INTERVAL).await;
            while drop_archive_slot(&self.replica).await.is_err() {
                sleep(ARCHIVE_RETRY).await;
            }
            return pending().await;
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
            let mut flush_at = Instant::now();
            loop {
                sleep(ARCHIVE_INTERVAL).await;
                let is_flush_due = Instant::now() >= flush_at;
                let previous = archiver.status().error;
                let outcome = if is_flush_due {
                    archiver.flush_at_standby_pace().await
                } else {
                    archiver.archive(false).await
                };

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
