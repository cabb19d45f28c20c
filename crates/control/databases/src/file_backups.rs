//! The schedule and the retention that the restic backups of volumes, buckets and services share.

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::backup::{BackupRepositorySpec, BackupSchedule, DEFAULT_REPOSITORY};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use jiff::{SignedDuration, Timestamp};

/// The most scheduled backups within the retention period, which bounds the size of a status.
const SCHEDULED_MAX: u16 = 96;
/// The number of backups at which a user cannot request another. Backups expire only by age, so that no user can
/// displace the good backups with new ones.
pub const BACKUPS_MAX: usize = SCHEDULED_MAX as usize + 32;
/// No scheduled backup starts while this many backups of the same kind are running.
pub const CONCURRENT_MAX: usize = 2;
/// The time from a resource's creation to its first backup, and from a failed backup to the next attempt.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(30);

/// The repository that holds all restic backups. Fails with 409 if the platform has none.
pub fn repository(cluster: &Cluster) -> ApiResult<BackupRepositorySpec> {
    let cache = cluster.unguarded_snapshot();
    let repository = cache.get::<BackupRepositorySpec>(DEFAULT_REPOSITORY);

    repository.map(|repository| repository.spec.clone()).ok_or_else(|| rejected("this backup needs the BackupRepository `default`; ask an administrator to apply one"))
}

/// How long backups are kept: as long as the full backups of a database.
pub fn retention(schedule: BackupSchedule) -> SignedDuration {
    SignedDuration::from_hours(i64::from(schedule.full_hours) * i64::from(schedule.retention))
}

fn interval(schedule: BackupSchedule) -> SignedDuration {
    SignedDuration::from_hours(schedule.differential_hours.into())
        .max(retention(schedule) / i32::from(SCHEDULED_MAX))
}

/// The facts from which the next backup of one resource is scheduled.
#[derive(Debug, Clone, Copy)]
pub struct BackupHistory<'a> {
    /// When the resource was created.
    pub created_at: Timestamp,
    /// The newest backup.
    pub last: Option<&'a FileBackup>,
    /// Whether the last backup or restore has failed.
    pub has_failed: bool,
    /// When the last scheduled backup was started.
    pub scheduled_at: Option<Timestamp>,
}

impl BackupHistory<'_> {
    /// A backup of data that a restore has replaced does not protect the current data.
    fn due_at(&self, schedule: BackupSchedule) -> Timestamp {
        self.last
            .filter(|backup| backup.replaced_at.is_none() && !self.has_failed)
            .map_or(self.created_at, |backup| backup.time + interval(schedule))
    }

    /// Whether a scheduled backup should start now.
    pub fn is_due(&self, schedule: BackupSchedule, now: Timestamp) -> bool {
        let attempted_at = self.scheduled_at.unwrap_or(self.created_at);
        now >= self.due_at(schedule) && now >= attempted_at + RETRY_DELAY
    }

    /// Whether the last backup has failed, or the next backup is late by a whole interval.
    pub fn is_overdue(&self, schedule: BackupSchedule, now: Timestamp) -> bool {
        self.has_failed || now > self.due_at(schedule) + interval(schedule)
    }
}
