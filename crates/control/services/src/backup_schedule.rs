//! Starts the scheduled backups of services, of applications' own members and of durable caches, and exports whether
//! they are overdue.

use std::time::Duration;

use dujiang_api::application::Application;
use dujiang_api::operation::OperationSpec;
use dujiang_api::service::{BackupService, Service};
use dujiang_api::storage::cache::{BackupCache, Cache};
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_control_core::{Cluster, backup_history};
use dujiang_databases::file_backups;
use dujiang_store::Txn;
use dujiang_types::AppId;
use dujiang_types::version::Feature;
use jiff::Timestamp;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The controller that starts at most one backup a minute. Its only queue key is [`SINGLETON`].
pub(crate) struct BackupScheduler;

impl Controller for BackupScheduler {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let schedule = file_backups::repository(cluster)
            .ok()
            .map(|repository| repository.schedule);
        let unfinished: Vec<&OperationSpec> = cache
            .list::<OperationSpec>()
            .filter(|operation| !operation.status.state.is_finished())
            .map(|operation| &operation.spec)
            .collect();

        let services = backup_history::services(&cache)
            .map(|(service, history)| (Subject::Service(service), history));
        let members = backup_history::members(&cache)
            .map(|(application, history)| (Subject::Members(application), history));
        let caches = backup_history::caches(&cache)
            .map(|(durable, history)| (Subject::Cache(durable), history));
        let subjects: Vec<_> = services.chain(members).chain(caches).collect();

        let mut overdue = Vec::new();
        let mut due = Vec::new();
        for (subject, history) in subjects {
            let is_overdue = history.is_overdue(schedule.unwrap_or_default(), cluster.now());
            overdue.push((
                vec![("application", subject.id().to_owned())],
                f64::from(is_overdue),
            ));

            let is_deferred = match subject {
                // A deleted service gets its final backup instead.
                Subject::Service(service) => service.metadata.deleted_at.is_some(),
                Subject::Members(application) => {
                    application.metadata.deleted_at.is_some()
                        || cluster.check_feature(Feature::MemberBackup).is_err()
                }
                Subject::Cache(_) => cluster.check_feature(Feature::CacheBackup).is_err(),
            };
            let is_busy = is_deferred
                || unfinished
                    .iter()
                    .any(|spec| spec.target.name == subject.id());
            if !is_busy && schedule.is_some_and(|schedule| history.is_due(schedule, cluster.now()))
            {
                due.push((subject, history.scheduled_at));
            }
        }
        cluster.metrics.set_gauge(
            "service_backup_overdue",
            "Whether the backup of a service or a durable cache has failed, or is late by a whole interval",
            overdue,
        );

        let running = unfinished
            .iter()
            .filter(|spec| spec.is::<BackupService>() || spec.is::<BackupCache>())
            .count();
        let next = due
            .into_iter()
            .min_by_key(|(_, scheduled_at)| *scheduled_at);
        if let Some((subject, _)) = next
            && running < file_backups::CONCURRENT_MAX
        {
            cluster.commit(subject.start(cluster.now())?).await?;
        }
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

/// What has scheduled backups.
#[derive(Clone, Copy)]
enum Subject<'a> {
    Service(&'a Service),
    Members(&'a Application),
    Cache(&'a Cache),
}

impl<'a> Subject<'a> {
    fn id(self) -> &'a str {
        match self {
            Self::Service(service) => service.id(),
            Self::Members(application) => application.id(),
            Self::Cache(cache) => cache.id(),
        }
    }

    /// The transaction that starts a backup, and records the attempt.
    fn start(self, now: Timestamp) -> ApiResult<Txn> {
        let id = AppId::new(self.id()).map_err(ApiError::internal)?;
        let mut txn = Txn::new();

        let operation = match self {
            Self::Service(stored) => {
                let mut service = stored.clone();
                service.status.backup_scheduled_at = Some(now);
                txn.save(&service)?;

                let spec = OperationSpec::new(&BackupService { service: id });
                let summary = format!("back up the service {}", service.name());
                controller_operation(spec, &summary, service.scope(), now)
            }
            Self::Members(stored) => {
                let mut application = stored.clone();
                let backups = application.status.member_backups.get_or_insert_default();
                backups.backup_scheduled_at = Some(now);
                txn.save(&application)?;

                let spec = OperationSpec::new(&BackupService { service: id });
                let summary = format!("back up the members of {}", application.name());
                controller_operation(spec, &summary, application.scope(), now)
            }
            Self::Cache(stored) => {
                let mut cache = stored.clone();
                cache.status.backup_scheduled_at = Some(now);
                txn.save(&cache)?;

                let spec = OperationSpec::new(&BackupCache { application: id });
                let summary = format!("back up the durable cache of {}", cache.name());
                controller_operation(spec, &summary, cache.scope(), now)
            }
        };

        txn.save(&operation)?;
        Ok(txn)
    }
}
