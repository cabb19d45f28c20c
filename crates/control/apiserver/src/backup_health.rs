//! Judges whether the backups of each unit, and of all other data, are intact and as recent as their schedule requires.

use std::collections::BTreeMap;

use dujiang_api::backup::{BackupRepositorySpec, BackupSchedule, DEFAULT_REPOSITORY};
use dujiang_api::status::{BackedUpData, BackupFault, BackupView};
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::Unit;
use dujiang_api::{Kind, Object};
use dujiang_control_core::backup_history::{self, BackupHistory};
use dujiang_control_core::cache::ResourceCache;
use dujiang_database::kinds::{BackupSpec, DatabaseSpec, DatabaseState};
use dujiang_database::series::BACKUPS_INTACT;
use dujiang_iaas::backups::{self, Disk, DiskBackup};
use dujiang_iaas::kinds::{DiskBackupSpec, EnvironmentSpec, MachineSpec, VolumeSpec};
use dujiang_types::{ObjectMeta, UnitId};
use jiff::{SignedDuration, Timestamp};

/// How long a new database may be without a backup. Its first backup starts as soon as it serves.
const FIRST_BACKUP_TIME_MAX: SignedDuration = SignedDuration::from_mins(15);

/// When a unit's current database was recorded, and when its newest intact backup finished.
#[derive(Debug, Clone, Copy)]
pub(crate) struct History {
    created_at: Option<Timestamp>,
    last_at: Option<Timestamp>,
}

/// The backup history of each unit's current database.
pub(crate) fn histories(cache: &ResourceCache) -> BTreeMap<UnitId, History> {
    let databases = cache.list::<DatabaseSpec>();
    databases
        .filter(|database| database.status.state == DatabaseState::Current)
        .filter_map(|database| {
            let backups = cache.referring::<BackupSpec>(&database.key());
            let intact = backups.filter(|backup| backup.status.is_intact());
            let history = History {
                created_at: database.metadata.created_at,
                last_at: intact.map(|backup| backup.status.finished_at).max(),
            };
            Some((database.status.unit.clone()?, history))
        })
        .collect()
}

/// The state of a unit's backups; `None` for a unit without slots, whose data is a copy of another unit's data.
pub(crate) fn view(
    cache: &ResourceCache,
    unit: &Unit,
    history: Option<History>,
    now: Timestamp,
) -> Option<BackupView> {
    if unit.spec.slots.is_empty() {
        return None;
    }

    let repository = cache.get::<BackupRepositorySpec>(unit.spec.repository());
    let mut conditions = unit.status.conditions.iter();
    let fault = conditions.find(|condition| condition.kind == BACKUPS_INTACT);

    Some(BackupView {
        has_repository: repository.is_some(),
        fault: fault.map(|condition| condition.reason.clone()),
        last_at: history.and_then(|history| history.last_at),
        overdue: repository
            .zip(history)
            .is_some_and(|(repository, history)| history.is_overdue(repository.spec.schedule, now)),
    })
}

/// The data outside the units whose backups fail or are overdue, by the same rule as their alerts.
pub(crate) fn faults(cache: &ResourceCache, now: Timestamp) -> Vec<BackupFault> {
    let repository = cache.get::<BackupRepositorySpec>(DEFAULT_REPOSITORY);
    let schedule = repository.map_or_default(|repository| repository.spec.schedule);
    let mut search = FaultSearch {
        schedule,
        now,
        found: Vec::new(),
    };

    search.add(BackedUpData::Service, backup_history::services(cache));
    search.add(BackedUpData::Members, backup_history::members(cache));
    search.add(BackedUpData::Cache, backup_history::caches(cache));
    let volumes = backup_history::files::<ReplicatedVolumeSpec>(cache);
    search.add(BackedUpData::Volume, volumes);
    let buckets = backup_history::files::<BucketSpec>(cache);
    search.add(BackedUpData::Bucket, buckets);
    search.add_disks(cache);
    search.found
}

struct FaultSearch {
    schedule: BackupSchedule,
    now: Timestamp,
    found: Vec<BackupFault>,
}

impl FaultSearch {
    fn add<'a, K: Kind>(
        &mut self,
        data: BackedUpData,
        histories: impl Iterator<Item = (&'a Object<K>, BackupHistory<'a>)>,
    ) {
        for (resource, history) in histories {
            if history.is_overdue(self.schedule, self.now) {
                self.push(data, &resource.metadata, history.failure);
            }
        }
    }

    /// Adds the root disks of machines, and their volumes. Each has a schedule of its own.
    fn add_disks(&mut self, cache: &ResourceCache) {
        let mut by_source: BTreeMap<&str, Vec<&DiskBackup>> = BTreeMap::new();
        for backup in cache.list::<DiskBackupSpec>() {
            if let Some(source) = &backup.status.source {
                by_source.entry(&source.uid).or_default().push(backup);
            }
        }
        let is_live = |disk: &ObjectMeta| {
            let environment = cache.get::<EnvironmentSpec>(&disk.scope.id());
            disk.deleted_at.is_none()
                && environment.is_none_or(|found| found.metadata.deleted_at.is_none())
        };

        let machines = cache.list::<MachineSpec>();
        let machines = machines.map(|machine| (BackedUpData::Machine, Disk::of_machine(machine)));
        let volumes = cache.list::<VolumeSpec>();
        let volumes = volumes.map(|volume| (BackedUpData::Disk, Disk::of_volume(volume)));
        for (data, disk) in machines.chain(volumes) {
            let own = by_source.remove(&*disk.metadata.uid).unwrap_or_default();
            let failure = backups::failure(&own);
            if (failure.is_some() || disk.is_overdue(&own, self.now)) && is_live(disk.metadata) {
                self.push(data, disk.metadata, failure);
            }
        }
    }

    fn push(&mut self, data: BackedUpData, owner: &ObjectMeta, failure: Option<&str>) {
        self.found.push(BackupFault {
            data,
            id: owner.id().to_owned(),
            name: owner.name.clone(),
            scope: owner.scope.clone(),
            failure: failure.map(str::to_owned),
        });
    }
}

impl History {
    /// Whether a backup is missing. A due backup gets one more interval, because a large database takes hours to copy.
    fn is_overdue(self, schedule: BackupSchedule, now: Timestamp) -> bool {
        let hours = schedule.differential_hours.min(schedule.full_hours);
        let (since, allowed) = match self.last_at {
            Some(at) => (Some(at), SignedDuration::from_hours(2 * i64::from(hours))),
            None => (self.created_at, FIRST_BACKUP_TIME_MAX),
        };
        since.is_some_and(|since| now.duration_since(since) > allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_overdue_after_two_intervals_and_a_first_one_sooner() {
        let at = |minutes: i64| Timestamp::from_second(minutes * 60).unwrap();

        for (last_at, now, expected) in [
            (None, 14, false),
            (None, 16, true),
            (Some(10), 47 * 60, false),
            (Some(10), 49 * 60, true),
        ] {
            let history = History {
                created_at: Some(at(0)),
                last_at: last_at.map(at),
            };
            let is_overdue = history.is_overdue(BackupSchedule::default(), at(now));
            assert_eq!(is_overdue, expected, "{last_at:?} at minute {now}");
        }
    }
}
