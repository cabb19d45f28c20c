//! Starts the scheduled backups of services, and exports whether they are overdue.

use std::time::Duration;

use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::ApplicationSpec;
use dujiang_api::service::{BackupService, Service, ServiceSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_databases::file_backups::{self, BackupHistory};
use dujiang_store::Txn;
use dujiang_types::AppId;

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
        let has_backups = |service: &&Service| {
            let application = cache.get::<ApplicationSpec>(service.id());
            application.is_some_and(|application| {
                let mut members = application.spec.members.iter();
                application.is_active() && members.any(|spec| !spec.scripts.backup.is_empty())
            })
        };
        let unfinished: Vec<&OperationSpec> = cache
            .list::<OperationSpec>()
            .filter(|operation| !operation.status.state.is_finished())
            .map(|operation| &operation.spec)
            .collect();

        let mut overdue = Vec::new();
        let mut due = Vec::new();
        for service in cache.list::<ServiceSpec>().filter(has_backups) {
            let history = BackupHistory {
                created_at: service.metadata.created_at.unwrap_or_default(),
                last: service.status.backups.last(),
                has_failed: service.status.backup_failure.is_some(),
                scheduled_at: service.status.backup_scheduled_at,
            };
            let is_overdue = history.is_overdue(schedule.unwrap_or_default(), cluster.now());
            overdue.push((
                vec![("application", service.id().to_owned())],
                f64::from(is_overdue),
            ));

            // A deleted service gets its final backup instead.
            let is_busy = service.metadata.deleted_at.is_some()
                || unfinished
                    .iter()
                    .any(|spec| spec.target.name == service.id());
            if !is_busy && schedule.is_some_and(|schedule| history.is_due(schedule, cluster.now()))
            {
                due.push(service);
            }
        }
        cluster.metrics.set_gauge(
            "service_backup_overdue",
            "Whether the service's backup has failed, or is late by a whole interval",
            overdue,
        );

        let running = unfinished
            .iter()
            .filter(|spec| spec.is::<BackupService>())
            .count();
        let next = due
            .into_iter()
            .min_by_key(|service| service.status.backup_scheduled_at);
        if let Some(service) = next
            && running < file_backups::CONCURRENT_MAX
        {
            start(cluster, service.clone()).await?;
        }
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

async fn start(cluster: &Cluster, mut service: Service) -> ApiResult<()> {
    let now = cluster.now();
    let spec = OperationSpec::new(&BackupService {
        service: AppId::new(service.id()).map_err(ApiError::internal)?,
    });
    let summary = format!("back up the service {}", service.name());
    service.status.backup_scheduled_at = Some(now);

    let mut txn = Txn::new();
    txn.save(&controller_operation(spec, &summary, service.scope(), now))?;
    txn.save(&service)?;
    cluster.commit(txn).await.map(drop)
}
