//! The directory in which an agent, sidecars and a mount coordinate one application's singletons and volume.

use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};

use dujiang_service::turn_file::TurnFile;
use serde::{Deserialize, Serialize};

const TURN_PREFIX: &str = "process-";

/// The directory `stateful/UID` of one application. Only the agent's user can enter it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StateDir(pub(crate) PathBuf);

impl StateDir {
    /// The parent of the directories of all applications, within the host's data directory.
    pub(crate) fn root(data: &Path) -> PathBuf {
        data.join("stateful")
    }

    pub(crate) fn of(data: &Path, application_uid: &str) -> Self {
        Self(Self::root(data).join(application_uid))
    }

    pub(crate) fn lease(&self) -> PathBuf {
        self.0.join("lease")
    }

    /// The [`TurnFile`] of a singleton, by which two revisions of the process never overlap.
    pub(crate) fn process_lock(&self, process: &str) -> PathBuf {
        self.0.join(format!("{TURN_PREFIX}{process}.lock"))
    }

    /// Whether a Pod may still run a singleton under the host's lease. Also true if a file cannot be read.
    pub(crate) fn has_running_pod(&self) -> bool {
        let is_granted = |entry: io::Result<DirEntry>| -> io::Result<bool> {
            let entry = entry?;
            let is_turn = entry.file_name().to_string_lossy().starts_with(TURN_PREFIX);
            Ok(is_turn && TurnFile::open(&entry.path())?.is_granted())
        };

        fs::read_dir(&self.0).map_or(true, |mut entries| {
            entries.any(|entry| is_granted(entry).unwrap_or(true))
        })
    }

    /// The file that the mount process locks, so that the host never mounts the volume twice.
    pub(crate) fn mount_lock(&self) -> PathBuf {
        self.0.join("mount.lock")
    }

    pub(crate) fn has_mount_process(&self) -> bool {
        File::open(self.mount_lock()).is_ok_and(|file| file.try_lock_shared().is_err())
    }

    /// The file on which each sidecar that uses the volume holds a shared lock.
    pub(crate) fn users_lock(&self) -> PathBuf {
        self.0.join("users.lock")
    }

    /// The status file of the mount. The mount process removes this file if it ends with no write in flight.
    pub(crate) fn mount_status(&self) -> PathBuf {
        self.0.join("mount.json")
    }

    /// The mount point, which is an empty directory outside the mount's namespace.
    pub(crate) fn mount_point(&self) -> PathBuf {
        self.0.join("mount")
    }

    /// The directory within the mount that programs see.
    pub(crate) fn files(&self) -> PathBuf {
        self.mount_point().join("files")
    }
}
