//! Starts the scheduled backups of volumes and buckets, and exports whether they are overdue.

use std::time::Duration;

use dujiang_api::Object;
use dujiang_api::operation::OperationSpec;
use dujiang_api::operation::command::BackupVolume;
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_control_core::{Cluster, backup_history};
use dujiang_database::operation::RestoreApplication;
use dujiang_store::Txn;
use dujiang_types::AppId;
use jiff::Timestamp;

use super::task;
use crate::file_backups::{CONCURRENT_MAX, repository};

const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The controller that starts at most one backup a minute. Its only queue key is [`SINGLETON`].
pub(crate) struct VolumeBackupScheduler;

impl Controller for VolumeBackupScheduler {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let volumes = Survey::<ReplicatedVolumeSpec>::of(cluster, &cache);
        let buckets = Survey::<BucketSpec>::of(cluster, &cache);

        cluster.metrics.set_gauge(
            "replicated_volume_backup_overdue",
            "Whether the volume's backup has failed, or is late by a whole interval",
            volumes.overdue,
        );
        cluster.metrics.set_gauge(
            "bucket_backup_overdue",
            "Whether the bucket's backup has failed, or is late by a whole interval",
            buckets.overdue,
        );

        let running = unfinished(&cache).filter(|spec| spec.is::<BackupVolume>());
        if running.count() < CONCURRENT_MAX {
            match (volumes.next, buckets.next) {
                (Some(volume), Some(bucket)) if attempted_at(bucket) < attempted_at(volume) => {
                    start(cluster, bucket.clone()).await?;
                }
                (Some(volume), _) => start(cluster, volume.clone()).await?,
                (None, Some(bucket)) => start(cluster, bucket.clone()).await?,
                (None, None) => {}
            }
        }
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

/// The state of the backups of all volumes, or of all buckets.
struct Survey<'a, K: BucketBacked> {
    /// The samples of the metric that tells which backups are overdue.
    overdue: Vec<(Vec<(&'static str, String)>, f64)>,
    /// Of the resources whose backup is due and can start, the one that has waited longest.
    next: Option<&'a Object<K>>,
}

impl<'a, K: BucketBacked> Survey<'a, K> {
    fn of(cluster: &Cluster, cache: &'a ResourceCache) -> Self {
        let now = cluster.now();
        let schedule = repository(cluster).map(|repository| repository.schedule);
        let can_start = schedule.is_ok();
        let schedule = schedule.unwrap_or_default();

        let is_busy = |files: &Object<K>| {
            unfinished(cache).any(|spec| {
                spec.target.name == files.id()
                    && (spec.is::<BackupVolume>() || spec.is::<RestoreApplication>())
            })
        };

        let mut overdue = Vec::new();
        let mut due = Vec::new();
        for (files, history) in backup_history::files::<K>(cache) {
            let is_deleted = files.metadata.deleted_at.is_some();
            overdue.push((
                vec![("application", files.id().to_owned())],
                f64::from(history.is_overdue(schedule, now)),
            ));

            if can_start && !is_deleted && history.is_due(schedule, now) && !is_busy(files) {
                due.push(files);
            }
        }

        Self {
            overdue,
            next: due.into_iter().min_by_key(|files| attempted_at(*files)),
        }
    }
}

fn unfinished(cache: &ResourceCache) -> impl Iterator<Item = &OperationSpec> {
    cache
        .list::<OperationSpec>()
        .filter(|operation| !operation.status.state.is_finished())
        .map(|operation| &operation.spec)
}

/// When the last scheduled backup was started, or else when the resource was created.
fn attempted_at<K: BucketBacked>(files: &Object<K>) -> Timestamp {
    let scheduled_at = files.status.backup_scheduled_at;
    scheduled_at
        .or(files.metadata.created_at)
        .unwrap_or_default()
}

/// Starts the backup of one resource, so that a failing volume does not keep the same application's bucket from its backup.
async fn start<K: BucketBacked>(cluster: &Cluster, mut files: Object<K>) -> ApiResult<()> {
    let now = cluster.now();
    let spec = OperationSpec::new(&BackupVolume {
        application: AppId::new(files.id()).map_err(ApiError::internal)?,
        skip_volume: task::is_bucket::<K>(),
        skip_bucket: !task::is_bucket::<K>(),
    });
    let summary = task::summary(&files);
    files.status.backup_scheduled_at = Some(now);

    let mut txn = Txn::new();
    txn.save(&controller_operation(spec, &summary, files.scope(), now))?;
    txn.save(&files)?;
    cluster.commit(txn).await.map(drop)
}
