//! The directory in which an agent, sidecars and a mount coordinate one application's singletons and volume.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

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

    /// The file that the sidecar of a singleton locks, so that two revisions of the process never overlap on the host.
    pub(crate) fn process_lock(&self, process: &str) -> PathBuf {
        self.0.join(format!("process-{process}.lock"))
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
