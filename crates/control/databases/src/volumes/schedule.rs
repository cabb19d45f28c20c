//! Starts the scheduled backups of volumes, and exports whether they are overdue.

use std::time::Duration;

use dujiang_api::backup::BackupSchedule;
use dujiang_api::bucket::BucketPhase;
use dujiang_api::command::BackupVolume;
use dujiang_api::operation::OperationSpec;
use dujiang_api::replicated_volume::{ReplicatedVolume, ReplicatedVolumeSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::controller_operation;
use dujiang_database::operation::RestoreApplication;
use dujiang_store::Txn;
use dujiang_types::AppId;
use jiff::SignedDuration;

use super::task;

/// The most scheduled backups within the retention period, which bounds the size of a volume's status.
pub(super) const SCHEDULED_MAX: u16 = 96;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The time from a volume's creation to its first backup, and from a failed backup to the next attempt.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(30);
/// No scheduled backup starts while this many backups of volumes are running.
const CONCURRENT_MAX: usize = 2;

/// How long a volume's backups are kept: as long as the full backups of a database.
pub(super) fn retention(schedule: BackupSchedule) -> SignedDuration {
    SignedDuration::from_hours(i64::from(schedule.full_hours) * i64::from(schedule.retention))
}

fn interval(schedule: BackupSchedule) -> SignedDuration {
    SignedDuration::from_hours(schedule.differential_hours.into())
        .max(retention(schedule) / i32::from(SCHEDULED_MAX))
}

/// The controller that starts at most one backup a minute. Its only queue key is [`SINGLETON`].
pub(crate) struct VolumeBackupScheduler;

impl Controller for VolumeBackupScheduler {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let now = cluster.now();
        let cache = cluster.unguarded_snapshot();
        let schedule = task::repository(cluster)
            .ok()
            .map(|repository| repository.schedule);
        let interval = interval(schedule.unwrap_or_default());

        let unfinished = || {
            cache
                .list::<OperationSpec>()
                .filter(|operation| !operation.status.state.is_finished())
        };
        let is_busy = |volume: &ReplicatedVolume| {
            unfinished().map(|operation| &operation.spec).any(|spec| {
                spec.target.name == volume.id()
                    && (spec.is::<BackupVolume>() || spec.is::<RestoreApplication>())
            })
        };

        let mut overdue = Vec::new();
        let mut due = Vec::new();
        for volume in cache.list::<ReplicatedVolumeSpec>() {
            if volume.status.phase != BucketPhase::Active || volume.metadata.deleted_at.is_some() {
                continue;
            }

            let created_at = volume.metadata.created_at.unwrap_or_default();
            let has_failed = volume.status.backup_failure.is_some();
            let due_at = volume
                .status
                .backups
                .last()
                .filter(|backup| backup.replaced_at.is_none() && !has_failed)
                .map_or(created_at, |backup| backup.time + interval);
            overdue.push((
                vec![("application", volume.id().to_owned())],
                f64::from(has_failed || now > due_at + interval),
            ));

            let attempted_at = volume.status.backup_scheduled_at.unwrap_or(created_at);
            if now >= due_at && now >= attempted_at + RETRY_DELAY && !is_busy(volume) {
                due.push((attempted_at, volume));
            }
        }
        cluster.metrics.set_gauge(
            "replicated_volume_backup_overdue",
            "Whether the volume's backup has failed, or is late by a whole interval",
            overdue,
        );

        if let Some((_, volume)) = due
            .into_iter()
            .min_by_key(|(attempted_at, _)| *attempted_at)
            && schedule.is_some()
            && unfinished()
                .filter(|operation| operation.spec.is::<BackupVolume>())
                .count()
                < CONCURRENT_MAX
        {
            start(cluster, volume.clone()).await?;
        }
        Ok(Action::RequeueAfter(CHECK_INTERVAL))
    }
}

async fn start(cluster: &Cluster, mut volume: ReplicatedVolume) -> ApiResult<()> {
    let now = cluster.now();
    let spec = OperationSpec::new(&BackupVolume {
        application: AppId::new(volume.id()).map_err(ApiError::internal)?,
    });
    let summary = format!("back up the volume of {}", volume.name());
    volume.status.backup_scheduled_at = Some(now);

    let mut txn = Txn::new();
    txn.save(&controller_operation(spec, &summary, volume.scope(), now))?;
    txn.save(&volume)?;
    cluster.commit(txn).await.map(drop)
}
