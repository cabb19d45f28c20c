//! Which data outside the units has scheduled backups, and when each backup is due or overdue.
//!
//! The schedulers, the alerts and the headline of the status all use these rules, so that they agree.

use dujiang_api::Object;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::BackupSchedule;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::service::{Service, ServiceSpec};
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase};
use dujiang_api::storage::cache::{Cache, DurableCacheSpec};
use jiff::{SignedDuration, Timestamp};

use crate::cache::ResourceCache;
use crate::deletion::awaits_final_backup;

/// The most scheduled backups within the retention period, which bounds the size of a status.
pub const SCHEDULED_MAX: u16 = 96;
/// The time from a resource's creation to its first backup, and from a failed backup to the next attempt.
const RETRY_DELAY: SignedDuration = SignedDuration::from_mins(30);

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
    /// Why the last backup or restore has failed, if it has.
    pub failure: Option<&'a str>,
    /// When the last scheduled backup was started.
    pub scheduled_at: Option<Timestamp>,
}

impl BackupHistory<'_> {
    /// A backup of data that a restore has replaced does not protect the current data.
    fn due_at(&self, schedule: BackupSchedule) -> Timestamp {
        self.last
            .filter(|backup| backup.replaced_at.is_none() && self.failure.is_none())
            .map_or(self.created_at, |backup| backup.time + interval(schedule))
    }

    /// Whether a scheduled backup should start now.
    pub fn is_due(&self, schedule: BackupSchedule, now: Timestamp) -> bool {
        let attempted_at = self.scheduled_at.unwrap_or(self.created_at);
        now >= self.due_at(schedule) && now >= attempted_at + RETRY_DELAY
    }

    /// Whether the last backup has failed, or the next backup is late by a whole interval.
    pub fn is_overdue(&self, schedule: BackupSchedule, now: Timestamp) -> bool {
        self.failure.is_some() || now > self.due_at(schedule) + interval(schedule)
    }
}

fn active<'a>(cache: &'a ResourceCache, id: &str) -> Option<&'a ApplicationSpec> {
    let application = cache.get::<ApplicationSpec>(id)?;
    application.is_active().then_some(&application.spec)
}

/// The running services whose class has backups.
pub fn services(cache: &ResourceCache) -> impl Iterator<Item = (&Service, BackupHistory<'_>)> {
    cache.list::<ServiceSpec>().filter_map(|service| {
        let members = active(cache, service.id())?.members.as_ref()?;
        let history = BackupHistory {
            created_at: service.metadata.created_at.unwrap_or_default(),
            last: service.status.backups.last(),
            failure: service.status.backup_failure.as_deref(),
            scheduled_at: service.status.backup_scheduled_at,
        };
        members.has_backups().then_some((service, history))
    })
}

/// The running applications whose own members have a backup script.
pub fn members(cache: &ResourceCache) -> impl Iterator<Item = (&Application, BackupHistory<'_>)> {
    let all = cache.list::<ApplicationSpec>();
    all.filter(|application| application.is_active() && application.spec.backs_up_members())
        .map(|application| {
            let stored = application.status.member_backups.as_deref();
            let history = BackupHistory {
                created_at: application.metadata.created_at.unwrap_or_default(),
                last: application.status.member_backup_list().last(),
                failure: stored.and_then(|stored| stored.backup_failure.as_deref()),
                scheduled_at: stored.and_then(|stored| stored.backup_scheduled_at),
            };
            (application, history)
        })
}

/// The durable caches of running applications. The backups of a shared cache belong to its service.
pub fn caches(cache: &ResourceCache) -> impl Iterator<Item = (&Cache, BackupHistory<'_>)> {
    let all = cache.list::<DurableCacheSpec>();
    all.filter(|durable| {
        active(cache, durable.id())
            .is_some_and(|spec| spec.has_durable_cache() && !spec.shares_cache())
    })
    .map(|durable| {
        let history = BackupHistory {
            created_at: durable.metadata.created_at.unwrap_or_default(),
            last: durable.status.backups.last(),
            failure: durable.status.backup_failure.as_deref(),
            scheduled_at: durable.status.backup_scheduled_at,
        };
        (durable, history)
    })
}

/// The volumes or the buckets that can hold data. A deleted one counts until its final backup has succeeded.
pub fn files<K: BucketBacked>(
    cache: &ResourceCache,
) -> impl Iterator<Item = (&Object<K>, BackupHistory<'_>)> {
    let all = cache.list::<K>();
    all.filter(|files| {
        files.status.phase == BucketPhase::Active
            && (files.metadata.deleted_at.is_none() || awaits_final_backup(&files.metadata))
    })
    .map(|files| {
        let history = BackupHistory {
            created_at: files.metadata.created_at.unwrap_or_default(),
            last: files.status.backups.last(),
            failure: files.status.backup_failure.as_deref(),
            scheduled_at: files.status.backup_scheduled_at,
        };
        (files, history)
    })
}
