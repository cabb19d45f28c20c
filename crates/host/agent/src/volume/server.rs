//! The mount process: keeps a volume mounted, probes the volume with writes, and enforces its quota.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::replicated_volume::{FULL, MARKER_FILE};
use dujiang_assignment::{BucketReport, StorageAssignment, StorageReport};
use dujiang_service::files;
use dujiang_service::lease_file::{LeaseFile, open_lock};
use dujiang_service::sandbox::{Budget, Cgroup};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::fuse::{FuseMount, MountSource, STORED_UID};
use crate::state_dir::StateDir;

const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the probes may fail before the volume is mounted again, which restarts its programs. The object store can
/// need a minute and a half to recover from the loss of a data center.
const FAILURE_MAX: Duration = Duration::from_secs(100);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The size of the status file, which is overwritten in place so that a full disk cannot hide a failure.
const STATUS_BYTES: usize = 1_024;

/// What an agent tells the mount process. A change of any field mounts the volume again.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MountSettings {
    pub(crate) source: MountSource,
    pub(crate) dir: StateDir,
    /// The directory with the storage assignment, which has the quota, and the S3 gateway's report, which has the usage.
    pub(crate) storage_dir: PathBuf,
    /// The user and group ID of the application's programs on this host.
    pub(crate) uid: u32,
    pub(crate) is_shared: bool,
    /// The versions of the object store's key. `weed mount` reads its certificates only when it starts.
    pub(crate) key_versions: Vec<u32>,
}

/// What the mount process tells its agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountStatus {
    /// The ID of the mount process, while programs may enter its mount namespace.
    pub(crate) pid: Option<u32>,
    /// The reason why the last probe could not write.
    pub(crate) failure: Option<String>,
    /// The UID of the mounted bucket.
    pub(crate) bucket_uid: String,
}

impl MountStatus {
    pub(crate) fn read(dir: &StateDir) -> Option<Self> {
        // The first read may have overlapped a write.
        let read = || files::read_json(&dir.mount_status()).ok()?;
        read().or_else(read)
    }

    /// The UIDs of the buckets that programs can write on the host with the data directory `data`.
    pub(crate) fn mounted_buckets(data: &Path) -> impl Iterator<Item = String> {
        let entries = fs::read_dir(StateDir::root(data))
            .into_iter()
            .flatten()
            .flatten();
        entries
            .map(|entry| StateDir(entry.path()))
            .filter(StateDir::has_mount_process)
            .filter_map(|dir| Some(Self::read(&dir)?.bucket_uid))
    }
}

/// Keeps a volume mounted until `shutdown`, and then until the programs that use the volume have exited. The calling
/// process must have a mount namespace of its own. Fails if the mount ends, or cannot be written for a long time.
pub async fn serve(settings: &MountSettings, shutdown: impl Future<Output = ()>) -> io::Result<()> {
    let dir = &settings.dir;
    files::create_private_dir(&dir.0)?;
    let mount_lock = open_lock(&dir.mount_lock())?;
    mount_lock.lock()?;

    if !settings.is_shared {
        LeaseFile::open(&dir.lease())?.hold()?;
    }
    if let Some(budget) = Budget::from_env() {
        Cgroup::confine_self(&budget)?;
    }

    // The cause of a failed start stays visible during the next attempt.
    let failed_start = MountStatus::read(dir).filter(|status| status.pid.is_none());
    settings.publish(&failed_start.unwrap_or_default())?;

    let mut shutdown = std::pin::pin!(shutdown);
    let mut mount = tokio::select! {
        mount = timeout(FAILURE_MAX, settings.mount()) => mount?.inspect_err(|error| settings.publish_failure(error))?,
        () = &mut shutdown => return Ok(()),
    };

    let users = open_lock(&dir.users_lock())?;
    let unused = async {
        shutdown.await;
        while users.try_lock().is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = settings.monitor(&mut mount) => result?,
        () = unused => {}
    }

    // A write that completes shows that the filer holds no earlier write.
    mount.set_capacity(0).await?;
    settings.probe().await?;
    mount.child.kill().await?;
    files::remove_file(&dir.mount_status())
}

impl MountSettings {
    async fn mount(&self) -> io::Result<FuseMount> {
        let uid = self.uid;
        let flags = [
            format!("-map.uid={uid}:{STORED_UID}"),
            format!("-map.gid={uid}:{STORED_UID}"),
            FuseMount::capacity_flag(self.quota_bytes()?),
        ];
        let mount = FuseMount::start(&self.source, &self.dir.mount_point(), &flags).await?;

        // A full volume must be mounted too, so that its program can delete files. A capacity of 0 is unlimited.
        mount.set_capacity(0).await?;
        self.probe().await?;

        let files = self.dir.files();
        let marker = self.dir.mount_point().join(MARKER_FILE);
        let prepare = move || {
            // A program must not start with an empty directory in place of its files.
            if !marker.try_exists()? {
                return Err(io::Error::other(
                    "the object store has lost the volume; run `dujiang app restore`",
                ));
            }

            fs::create_dir_all(&files)?;
            if fs::metadata(&files)?.uid() == uid {
                Ok(())
            } else {
                chown(&files, Some(uid), Some(uid))
            }
        };
        spawn_blocking(prepare).await??;
        Ok(mount)
    }

    /// Enforces the quota and publishes the result of each probe. Returns only with an error.
    async fn monitor(&self, mount: &mut FuseMount) -> io::Result<()> {
        let mut capacity = 0;
        let mut is_full = false;
        let mut published = MountStatus::default();
        let mut responded_at = Instant::now();

        loop {
            // The mount's own accounting is approximate, and ignores the number of files.
            let quota_bytes = self.quota_bytes()?;
            is_full = self
                .used_bytes()
                .map_or(is_full, |used| used >= quota_bytes);
            let wanted = if is_full { 1 } else { quota_bytes };
            if wanted != capacity {
                timeout(PROBE_TIMEOUT, mount.set_capacity(wanted)).await??;
                capacity = wanted;
            }

            let failure = match self.probe().await {
                Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                    if responded_at.elapsed() >= FAILURE_MAX {
                        return Err(error);
                    }
                    Some(format!("cannot write to the object store: {error}"))
                }
                result => {
                    responded_at = Instant::now();
                    (is_full || result.is_err()).then(|| FULL.to_owned())
                }
            };

            let status = MountStatus {
                pid: Some(std::process::id()),
                bucket_uid: self.source.bucket_uid.clone(),
                failure,
            };
            if status != published {
                self.publish(&status)?;
                published = status;
            }

            if let Ok(status) = timeout(PROBE_INTERVAL, mount.child.wait()).await {
                return Err(io::Error::other(format!(
                    "weed mount ended with {}",
                    status?
                )));
            }
        }
    }

    /// Writes a file beside the program's directory, and waits until the store has the file.
    async fn probe(&self) -> io::Result<()> {
        let path = self
            .dir
            .mount_point()
            .join(format!("probe-{}", self.source.dc));
        let write = spawn_blocking(move || {
            let mut file = File::create(path)?;
            file.write_all(b"probe")?;
            file.sync_all()
        });

        timeout(PROBE_TIMEOUT, write).await??
    }

    fn publish(&self, status: &MountStatus) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(status)?;
        bytes.resize(STATUS_BYTES, b' ');
        open_lock(&self.dir.mount_status())?.write_all_at(&bytes, 0)
    }

    fn publish_failure(&self, error: &io::Error) {
        // The log has the error in any case.
        let _ = self.publish(&MountStatus {
            failure: Some(error.to_string()),
            ..MountStatus::default()
        });
    }

    fn quota_bytes(&self) -> io::Result<u64> {
        let assignment: Option<StorageAssignment> =
            files::read_json(&self.storage_dir.join(StorageAssignment::FILE))?;
        let quota = assignment.and_then(|assignment| {
            Some(assignment.buckets.get(&self.source.bucket_uid)?.quota_bytes)
        });

        quota.ok_or_else(|| io::Error::other("the volume is not assigned to this host"))
    }

    fn used_bytes(&self) -> Option<u64> {
        let report: StorageReport =
            files::read_json(&self.storage_dir.join(StorageReport::FILE)).ok()??;
        match report.buckets.get(&self.source.bucket_uid)? {
            BucketReport::Measured(usage) => Some(usage.used_bytes),
            BucketReport::Erased | BucketReport::Failed => None,
        }
    }
}
