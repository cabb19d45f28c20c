//! The task with which a member's host backs up, restores or loads the data of a service.

use std::net::SocketAddr;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{AppId, OperationId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A request to run one of a member's scripts, with its input or output in a restic repository or at a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberTask {
    /// The application that runs the service's members.
    pub application: AppId,
    /// The application's UID, which also names its restic repositories.
    pub uid: String,
    /// For the final backup of a purged service, the UID that names the restic repositories instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_uid: Option<String>,
    /// Whether the task is about the application's durable cache instead of a member. The agent then does the work of the
    /// scripts itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cache: bool,
    /// The address of the member's sidecar.
    pub address: SocketAddr,
    /// The number of the member's volume.
    pub volume: u32,
    /// The backup repository that contains the restic repositories. An import needs none.
    pub repository: Option<BackupRepositorySpec>,
    /// The passwords of the restic repositories, one for each version of the platform secret. They are empty in the
    /// stored task, and are added to the host's assignment.
    pub passwords: VersionedSecret,
    /// What the task does.
    pub action: MemberAction,
}

impl MemberTask {
    /// The UID that names the restic repositories of this task, and from which their passwords are derived.
    pub fn backup_uid(&self) -> &str {
        self.source_uid.as_ref().unwrap_or(&self.uid)
    }
}

/// What a [`MemberTask`] does. The result of each action is a [`MemberOutcome`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MemberAction {
    /// Takes a backup, and restores the backup into a scratch copy.
    BackUp,
    /// Restores this backup into a scratch copy.
    Verify(FileBackup),
    /// Replaces the service's data by this backup.
    Restore(FileBackup),
    /// Derives the backup of a later time from a backup, and restores the result into a scratch copy.
    Rewind {
        /// The last backup before `time`.
        base: FileBackup,
        /// The time of the new backup, in whole seconds.
        time: Timestamp,
    },
    /// Removes these backups from the repository.
    Forget(Vec<FileBackup>),
    /// Loads the dump that the requester of an operation uploads.
    Import {
        /// The operation whose requester uploads the dump.
        operation: OperationId,
        /// The dump's SHA-256 in hexadecimal.
        sha256: String,
    },
}

/// The result of a [`MemberTask`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberOutcome {
    /// The backup that the task has taken.
    pub backup: Option<FileBackup>,
    /// What the script has printed, such as the number of tables and rows that it has compared.
    pub summary: String,
}
