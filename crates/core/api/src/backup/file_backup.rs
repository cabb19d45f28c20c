//! The record of one restic backup.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A verified backup of a volume or a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileBackup {
    /// The ID of the restic snapshot.
    pub id: String,
    /// When the backup began. The backup of a volume has the files of that moment.
    #[schema(value_type = String, format = DateTime)]
    pub time: Timestamp,
    /// The size of the backed-up data in bytes.
    pub bytes: u64,
    /// When a restore replaced these files, if the backup was taken for that reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub replaced_at: Option<Timestamp>,
    /// When a bucket's objects began to be read, if that was after `time`. A bucket that is backed up after its
    /// application's volume gets the time of the volume's backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub read_at: Option<Timestamp>,
    /// The version of the platform secret from which the backup's password is derived.
    pub key_version: u32,
}
