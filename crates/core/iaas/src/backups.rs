//! Decides when disks are backed up, which backups are kept, and what they can be restored to.

use dujiang_api::{ConditionStatus, Object, Resource};
use dujiang_types::scope::name_of;
use dujiang_types::{ObjectMeta, Problem};
use jiff::{SignedDuration, Timestamp};

use crate::allocation::Allocation;
use crate::inventory::{Inventory, within};
use crate::kinds::{
    DiskBackupContent, DiskBackupSchedule, DiskBackupSource, DiskBackupSpec, MachineSpec,
    MachineType, ProvisionState, ProvisionStatus, VolumeSpec, set_ready,
};
use crate::lineage;
use crate::rejection::{invalid, rejected};

/// The characters of a disk's name that fit into the id of a scheduled backup.
const NAME_PREFIX_MAX: usize = 28;
/// How long a due backup may take before it is overdue. The alert `DiskBackupStale` waits equally long.
const DELAY_MAX: SignedDuration = SignedDuration::from_hours(2);
/// How often a backup is read back completely.
const VERIFICATION_INTERVAL: SignedDuration = SignedDuration::from_hours(7 * 24);
/// The length of the Object Lock on a backup that no schedule ends. The lock is renewed when half of it is left.
const LOCK_PERIOD: SignedDuration = SignedDuration::from_hours(14 * 24);
/// A scheduled backup's lock is renewed this long before its end, so that two hourly checks can renew it.
const LOCK_MARGIN: SignedDuration = SignedDuration::from_hours(2);

/// A `DiskBackup` resource: a copy of a machine's root disk or of a volume in the backup repository.
pub type DiskBackup = Object<DiskBackupSpec>;

/// A common view of a machine's root disk and of a volume, so that the same code can schedule, keep and restore the
/// backups of both.
#[derive(Debug, Clone, Copy)]
pub struct Disk<'a> {
    /// The metadata of the machine or volume.
    pub metadata: &'a ObjectMeta,
    /// The status of the machine or volume.
    pub status: &'a ProvisionStatus,
    /// The machine's type; `None` for a volume.
    pub machine_type: Option<MachineType>,
    /// The disk's backup schedule.
    pub schedule: Option<DiskBackupSchedule>,
    /// The id of the backup from which the disk is created.
    pub restore_from: Option<&'a str>,
}

impl<'a> Disk<'a> {
    /// Views a machine's root disk as a disk that can be backed up and restored.
    pub fn of_machine(machine: &'a Object<MachineSpec>) -> Self {
        Self {
            metadata: &machine.metadata,
            status: &machine.status,
            machine_type: Some(machine.spec.kind),
            schedule: machine.spec.backup,
            restore_from: machine.spec.restore_from.as_deref(),
        }
    }

    /// Views a volume as a disk that can be backed up and restored.
    pub fn of_volume(volume: &'a Object<VolumeSpec>) -> Self {
        Self {
            metadata: &volume.metadata,
            status: &volume.status,
            machine_type: None,
            schedule: volume.spec.backup,
            restore_from: volume.spec.restore_from.as_deref(),
        }
    }

    /// The disk of which `backup` was taken, unless that disk is purged. A later disk with the same name does not
    /// count.
    pub fn source_of(inventory: &'a Inventory, backup: &DiskBackup) -> Option<Self> {
        Self::named_by(inventory, &backup.spec).filter(|disk| disk.is_source_of(backup))
    }

    fn named_by(inventory: &'a Inventory, spec: &DiskBackupSpec) -> Option<Self> {
        Some(match &spec.machine {
            Some(machine) => Self::of_machine(inventory.machines.get(machine)?),
            None => Self::of_volume(inventory.volumes.get(spec.volume.as_ref()?)?),
        })
    }

    fn is_source_of(self, backup: &DiskBackup) -> bool {
        let source = backup.status.source.as_ref();
        source.is_some_and(|source| source.uid == self.metadata.uid)
    }

    fn backups(self, inventory: &'a Inventory) -> impl Iterator<Item = &'a DiskBackup> {
        within(&inventory.disk_backups, &self.metadata.scope)
            .filter(move |backup| self.is_source_of(backup))
    }

    /// Whether the disk still has to be created from its backup.
    pub fn is_restoring(self) -> bool {
        self.restore_from.is_some() && self.status.provisioned.is_none()
    }

    /// The start time of the disk's newest backup that can be restored.
    pub fn backed_up_at(self, inventory: &'a Inventory) -> Option<Timestamp> {
        self.backups(inventory)
            .filter(|backup| is_usable(backup))
            .filter_map(|backup| backup.status.backed_up_at)
            .max()
    }

    /// Whether the disk's schedule should have produced a newer backup than its `backups`, or a first one, long ago.
    pub fn is_overdue(self, backups: &[&DiskBackup], now: Timestamp) -> bool {
        let Some(schedule) = self.schedule.filter(|_| self.status.provisioned.is_some()) else {
            return false;
        };

        let usable = backups.iter().filter(|backup| is_usable(backup));
        let last_at = usable.filter_map(|backup| backup.status.backed_up_at).max();
        // The first backup is recorded as soon as the disk has a schedule, which may be long after the disk's creation.
        let scheduled = backups.iter().filter(|backup| backup.status.is_scheduled());
        let first_due_at = scheduled
            .filter_map(|backup| backup.metadata.created_at)
            .min();

        let due_at = last_at.map(|at| at + schedule.interval()).or(first_due_at);
        let due_at = due_at.or(self.status.provisioned_at);
        due_at.is_some_and(|at| now > at + DELAY_MAX)
    }

    /// Whether the disk's schedule requires a new backup: there is none yet, the interval has passed, or the last
    /// backup was encrypted with an older key than `key_version`.
    pub fn is_due(self, inventory: &'a Inventory, key_version: u32, now: Timestamp) -> bool {
        let Some(schedule) = self.schedule else {
            return false;
        };
        if self.status.provisioned.is_none() || !inventory.is_live(self.metadata) {
            return false;
        }

        let latest = self
            .backups(inventory)
            .filter(|backup| backup.status.is_scheduled())
            .max_by_key(|backup| backup.metadata.created_at);
        let Some(latest) = latest else {
            return true;
        };

        // An incomplete backup is retried, so that failures do not accumulate records.
        let age = now.duration_since(latest.status.backed_up_at.unwrap_or_default());
        let content = latest.status.content.as_ref();
        content
            .is_some_and(|content| age >= schedule.interval() || content.key_version < key_version)
    }

    /// Builds the `DiskBackup` resource for the disk's next scheduled backup. The first characters of `uid` make the
    /// name unique.
    pub fn scheduled_backup(self, uid: String, now: Timestamp) -> DiskBackup {
        let prefix: String = self.metadata.name.chars().take(NAME_PREFIX_MAX).collect();
        let time = now.strftime("%Y%m%d-%H%M");
        let name = format!("{}-{time}-{uid:.4}", prefix.trim_end_matches('-'));

        let id = self.metadata.id();
        let spec = DiskBackupSpec {
            machine: self.machine_type.is_some().then(|| id.to_owned()),
            volume: self.machine_type.is_none().then(|| id.to_owned()),
        };

        let status = self.backup_status(true, now);
        let mut backup = Resource::new(name.as_str(), spec, status).in_scope(&self.metadata.scope);
        backup.metadata.uid = uid;
        backup.metadata.created_at = Some(now);
        backup.metadata.labels.clone_from(&self.metadata.labels);
        backup
            .metadata
            .finalizers
            .clone_from(&self.metadata.finalizers);
        backup
    }

    fn backup_status(self, scheduled: bool, now: Timestamp) -> ProvisionStatus {
        let size_gib = self.status.requested.storage_gib;
        let mut status = ProvisionStatus {
            // Scheduled backups do not count toward the quota, so that a full quota cannot stop them. The retention
            // bounds their size.
            requested: Allocation::storage(if scheduled { 0 } else { size_gib }),
            origin: Some(lineage::origin(self.metadata, self.status).to_owned()),
            source: Some(DiskBackupSource {
                uid: self.metadata.uid.clone(),
                machine_type: self.machine_type,
                size_gib,
                scheduled,
            }),
            ..ProvisionStatus::default()
        };

        let reason = "the backup is queued or in progress";
        set_ready(&mut status.conditions, ConditionStatus::False, reason, now);
        status
    }
}

/// Whether a backup is complete, not deleted, and not known to be damaged.
fn is_usable(backup: &DiskBackup) -> bool {
    let content = backup.status.content.as_ref();
    content.is_some_and(|content| content.damaged_object.is_none())
        && backup.metadata.deleted_at.is_none()
}

/// Why the newest of a disk's `backups` has failed, is damaged or cannot be checked. A backup in progress does not count.
pub fn failure<'a>(backups: &[&'a DiskBackup]) -> Option<&'a str> {
    let attempted = backups.iter().filter(|backup| {
        backup.metadata.deleted_at.is_none() && backup.status.state != ProvisionState::Pending
    });
    let newest = &attempted
        .max_by_key(|backup| backup.metadata.created_at)?
        .status;
    let has_failed = matches!(
        newest.state,
        ProvisionState::Failed | ProvisionState::Unknown
    );
    let ready = newest.conditions.first().filter(|_| has_failed)?;
    Some(&ready.reason)
}

/// Whether a scheduled backup can be deleted, because it has enough usable successors or its source is purged. A backup
/// that a user requested never becomes obsolete.
pub fn is_obsolete(inventory: &Inventory, backup: &DiskBackup) -> bool {
    if !backup.status.is_scheduled() {
        return false;
    }
    let Some(disk) = Disk::source_of(inventory, backup) else {
        return true;
    };

    let successors = disk.backups(inventory).filter(|other| {
        other.status.is_scheduled()
            && is_usable(other)
            && other.metadata.created_at > backup.metadata.created_at
    });
    disk.schedule
        .is_some_and(|schedule| successors.count() >= usize::from(schedule.retention))
}

/// Whether a backup must be read back completely now.
pub fn needs_verification(content: &DiskBackupContent, now: Timestamp) -> bool {
    content
        .verified_at
        .is_none_or(|at| now.duration_since(at) >= VERIFICATION_INTERVAL)
}

/// The time until which a complete backup must now be locked; `None` if its lock lasts long enough, or if the backup is
/// deleted. A lock cannot be shortened, so the lock of a scheduled backup ends soon after the backup becomes obsolete.
pub fn next_lock(inventory: &Inventory, backup: &DiskBackup, now: Timestamp) -> Option<Timestamp> {
    if backup.metadata.deleted_at.is_some() || is_obsolete(inventory, backup) {
        return None;
    }

    let schedule = Disk::source_of(inventory, backup)
        .and_then(|disk| disk.schedule)
        .filter(|_| backup.status.is_scheduled());
    let (period, margin) = schedule.map_or((LOCK_PERIOD, LOCK_PERIOD / 2), |schedule| {
        let kept = schedule.interval() * i32::from(schedule.retention);
        (kept + LOCK_MARGIN * 2, LOCK_MARGIN)
    });

    let content = backup.status.content.as_ref();
    let locked_until = content.and_then(|content| content.locked_until);
    locked_until
        .is_none_or(|until| until <= now + margin)
        .then(|| now + period)
}

/// Whether a machine or volume is still waiting to be created from this backup, so that the backup must be kept.
pub fn is_in_use(inventory: &Inventory, backup: &DiskBackup) -> bool {
    within(&inventory.machines, backup.scope())
        .map(Disk::of_machine)
        .chain(within(&inventory.volumes, backup.scope()).map(Disk::of_volume))
        .any(|disk| disk.is_restoring() && disk.restore_from == Some(backup.id()))
}

/// Admits a disk backup that a user requests, and initializes its status from the source machine or volume. Fails if
/// the source is missing, deleted or not created yet.
pub(crate) fn admit(
    inventory: &Inventory,
    new: &mut DiskBackup,
    now: Timestamp,
) -> Result<(), Problem> {
    let disk = Disk::named_by(inventory, &new.spec)
        .filter(|disk| inventory.is_live(disk.metadata))
        .ok_or_else(|| invalid("spec", "the source does not exist or is deleted".to_owned()))?;
    if disk.status.provisioned.is_none() {
        let name = &disk.metadata.name;
        return Err(rejected(format!(
            "{name} has not been created yet; wait until it is ready"
        )));
    }

    new.status = disk.backup_status(false, now);
    Ok(())
}

/// Checks that a new disk of `size_gib` can be restored from the backup that its spec names. Returns the origin that
/// the disk inherits, which is the UID of the original machine or volume; `None` if the spec names no backup.
pub(crate) fn admit_restore(
    inventory: &Inventory,
    new: Disk<'_>,
    size_gib: u64,
) -> Result<Option<String>, Problem> {
    let Some(id) = new.restore_from else {
        return Ok(None);
    };

    let name = name_of(id);
    let found = inventory
        .disk_backups
        .get(id)
        .filter(|backup| is_usable(backup) && !is_obsolete(inventory, backup))
        .and_then(|backup| Some((backup, backup.status.source.as_ref()?)));
    let message = match found {
        None => format!("backup {name} is not available; see `dujiang get diskbackups`"),
        Some((_, source)) if source.machine_type != new.machine_type => {
            format!("backup {name} is of another type of machine or volume")
        }
        Some((_, source)) if source.size_gib > size_gib => {
            format!("backup {name} needs a disk of {} GiB", source.size_gib)
        }
        Some((backup, _)) => return Ok(backup.status.origin.clone()),
    };

    Err(invalid("spec.restore_from", message))
}
