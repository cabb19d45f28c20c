//! A fake S3 gateway, which creates and erases buckets instantly.

use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::storage::bucket::{BucketPhase, BucketUsage};
use dujiang_assignment::volume_task::{VolumeAction, VolumeTask};
use dujiang_assignment::{BucketReport, StorageAssignment, StorageReport};
use dujiang_client::tasks::TaskError;
use jiff::Timestamp;
use serde_json::{Value, json};

use super::world::WorldState;

const EMPTY: BucketUsage = BucketUsage {
    objects: 0,
    used_bytes: 0,
    measured_at: Timestamp::UNIX_EPOCH,
};

pub(super) fn storage_report(assignment: &StorageAssignment) -> StorageReport {
    let buckets = assignment.buckets.iter().map(|(uid, bucket)| {
        let report = match bucket.phase {
            BucketPhase::Pending | BucketPhase::Active => BucketReport::Measured(EMPTY),
            BucketPhase::Erasing => BucketReport::Erased,
        };
        (uid.clone(), report)
    });

    StorageReport {
        key_versions: assignment.key.numbers(),
        unreplicated_volumes: Some(0),
        buckets: buckets.collect(),
        ..StorageReport::default()
    }
}

/// The result of a volume's task. A backup is named after the bucket that it has read.
pub(super) fn run_volume_task(task: &VolumeTask, world: &WorldState) -> Result<Value, TaskError> {
    match &task.action {
        // After each backup, restic reads the whole repository.
        VolumeAction::BackUp if !world.damaged_file_backups.is_empty() => {
            Err("restic check failed".into())
        }
        VolumeAction::BackUp => Ok(json!(FileBackup {
            id: task.bucket_uid.clone(),
            time: world.now(),
            bytes: 0,
            replaced_at: None,
            read_at: None,
            key_version: task.passwords.active().number,
        })),
        VolumeAction::Restore(backup) if world.damaged_file_backups.contains(&backup.id) => {
            Err("restic dump failed".into())
        }
        VolumeAction::Restore(_) if task.additions.is_some() => Ok(json!(world.deleted_objects)),
        VolumeAction::Restore(_) | VolumeAction::Forget(_) => Ok(Value::Null),
    }
}
