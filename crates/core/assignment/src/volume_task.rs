//! The task with which a host of the object store backs up or restores a volume or a bucket.

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_types::versioned_secret::VersionedSecret;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A request to copy the files of a volume or a bucket to or from its restic repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeTask {
    /// The UID of the `ReplicatedVolume` or `Bucket`, which names its restic repositories.
    pub volume_uid: String,
    /// The UID of the bucket whose files the task reads or writes.
    pub bucket_uid: String,
    /// The backup repository that contains the restic repositories.
    pub repository: BackupRepositorySpec,
    /// The passwords of the restic repositories, one for each version of the platform secret. They are empty in the
    /// stored task, and are added to the host's assignment.
    pub passwords: VersionedSecret,
    /// What the task does.
    pub action: VolumeAction,
    /// For the restore of a bucket, the objects that are stored on top of the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub additions: Option<Additions>,
}

/// Where a restore finds the objects that were written between a bucket's backup and the restored time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Additions {
    /// The restored time. Objects that were written later are left out.
    pub until: Timestamp,
    /// The first backup after the restored time.
    pub next_backup: Option<FileBackup>,
    /// The UID of the bucket's current objects; `None` if those objects come from a restore after the restored time.
    pub current_uid: Option<String>,
    /// Whether the objects of the backup return that the next backup lacks, or else the current bucket.
    #[serde(default)]
    pub restores_deleted: bool,
}

/// What a [`VolumeTask`] does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum VolumeAction {
    /// Takes and verifies a backup. The result is a `FileBackup`, or null if the object store has lost the volume.
    BackUp,
    /// Writes the files of this backup into an empty bucket. With [`Additions`], the result is the number of objects
    /// that were deleted since the backup.
    Restore(FileBackup),
    /// Removes these backups from the repository.
    Forget(Vec<FileBackup>),
}
