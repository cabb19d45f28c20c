//! The mount process: serves a volume's disk image under the singleton lease, and probes the file system with writes.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use std::{fs, io};

use dujiang_api::storage::replicated_volume::{FULL, LATE_WRITE_MS_MAX, MARKER_FILE};
use dujiang_assignment::StorageAssignment;
use dujiang_service::files;
use dujiang_service::lease_file::{LeaseFile, open_lock};
use dujiang_service::sandbox::{Budget, Cgroup};
use dujiang_types::HostId;
use serde::{Deserialize, Serialize};
use tokio::net::UnixListener;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::bucket::{SNAPSHOT_REQUEST, VolumeBucket};
use super::file_system::{FileSystem, SOCKET_FILE};
use super::image::Image;
use super::nbd;
use crate::singleton::state_dir::StateDir;

const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a probe may wait for the object store before the volume is reported as not ready.
const STALL_MAX: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// With less available space, the volume is reported as full.
const AVAILABLE_BYTES_MIN: u64 = 64 << 10;
/// The signature in the superblock of an ext4 file system, and its place in the image.
const EXT4_MAGIC: [u8; 2] = [0x53, 0xEF];
const EXT4_MAGIC_OFFSET: u64 = 1_080;
/// The size of the status file, which is overwritten in place so that a full disk cannot hide a failure.
const STATUS_BYTES: usize = 1_024;

/// What an agent tells the mount process. A change of any field mounts the volume again.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(
    clippy::unsafe_derive_deserialize,
    reason = "the only unsafe code is inside `pin!`"
)]
pub struct MountSettings {
    pub(crate) host: HostId,
    /// The UID of the bucket that stores the volume.
    pub(crate) bucket_uid: String,
    /// The size to which a smaller volume grows.
    pub(crate) size_bytes: u64,
    pub(crate) dir: StateDir,
    /// The directory with the storage assignment, which has the object store's key.
    pub(crate) storage_dir: PathBuf,
    /// The user and group ID of the application's programs on this host.
    pub(crate) uid: u32,
    /// The versions of the object store's key, which the process reads only when it starts.
    pub(crate) key_versions: Vec<u32>,
}

/// What the mount process tells its agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountStatus {
    /// The ID of the mount process, once the volume is mounted.
    pub(crate) pid: Option<u32>,
    /// The ID of the process whose mount namespace programs enter.
    pub(crate) namespace_pid: u32,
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
/// process must have a mount namespace of its own. Fails if the file system or the object store fails for good.
pub async fn serve(settings: &MountSettings, shutdown: impl Future<Output = ()>) -> io::Result<()> {
    let dir = &settings.dir;
    let mount_lock = open_lock(&dir.mount_lock())?;
    mount_lock.lock()?;

    LeaseFile::open(&dir.lease())?.hold()?;
    if let Some(budget) = Budget::from_env() {
        Cgroup::confine_self(&budget)?;
    }

    // The cause of a failure stays visible during the next attempt.
    let failed = MountStatus::read(dir).filter(|status| status.pid.is_none());
    settings.publish(&failed.unwrap_or_default())?;

    let users = open_lock(&dir.users_lock())?;
    let unused = async {
        shutdown.await;
        while users.try_lock().is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    Box::pin(settings.serve_image(unused))
        .await
        .inspect_err(|error| settings.publish_failure(error))?;

    files::remove_file(&dir.mount_status())
}

impl MountSettings {
    async fn serve_image(&self, stop: impl Future<Output = ()>) -> io::Result<()> {
        let store = files::read_json(&self.storage_dir.join(StorageAssignment::FILE))?;
        let bucket = VolumeBucket::new(store.as_ref(), &self.host, &self.bucket_uid)?;

        // A program must not start with an empty directory in place of its files.
        if bucket.get(MARKER_FILE).await?.is_none() {
            return Err(io::Error::other(
                "the object store has lost the volume; run `dujiang app restore --restore-volume`",
            ));
        }

        let mut image =
            Image::open(bucket.clone(), Duration::from_millis(LATE_WRITE_MS_MAX)).await?;
        // A damaged state must not cost the files. mke2fs writes the superblock last.
        let needs_format =
            image.state().size_bytes == 0 && image.read(EXT4_MAGIC_OFFSET, 2).await? != EXT4_MAGIC;
        let size_bytes = image.state().size_bytes.max(self.size_bytes);
        if !needs_format {
            // The image must never be smaller than its file system, which is about to grow.
            image.update(|state| state.size_bytes = size_bytes).await?;
        }

        // The absolute path can be too long for a socket.
        std::env::set_current_dir(&self.dir.0)?;
        files::remove_file(Path::new(SOCKET_FILE))?;
        let listener = UnixListener::bind(SOCKET_FILE)?;

        let image = Mutex::new(image);
        let use_image = async {
            let mut file_system = FileSystem::start(&self.dir, needs_format, self.uid).await?;
            let namespace_pid = file_system.namespace_pid();
            let probe = async || probe(&bucket, &image, &mut file_system, size_bytes).await;

            self.monitor(namespace_pid, probe, stop).await?;
            file_system.unmount().await
        };
        tokio::select! {
            Err(error) = nbd::serve(listener, &image, size_bytes) => return Err(error),
            result = use_image => result?,
        }

        image.into_inner().update(|state| state.writer = None).await
    }

    /// Publishes the result of each probe until `stop`. A probe is never cancelled, because it writes.
    async fn monitor(
        &self,
        namespace_pid: u32,
        mut probe: impl AsyncFnMut() -> io::Result<bool>,
        stop: impl Future<Output = ()>,
    ) -> io::Result<()> {
        let report = |failure: Option<&str>| {
            self.publish(&MountStatus {
                pid: Some(std::process::id()),
                namespace_pid,
                failure: failure.map(str::to_owned),
                bucket_uid: self.bucket_uid.clone(),
            })
        };

        let mut stop = pin!(stop);
        let mut is_full = probe().await?;
        loop {
            report(is_full.then_some(FULL))?;
            if timeout(PROBE_INTERVAL, &mut stop).await.is_ok() {
                return Ok(());
            }

            let mut running = pin!(probe());
            is_full = if let Ok(result) = timeout(STALL_MAX, &mut running).await {
                result?
            } else {
                report(Some("writes are waiting for the object store"))?;
                running.await?
            };
        }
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
}

/// Syncs the file system, records its usage, and begins the snapshot that a backup has requested. Returns whether the
/// volume is full.
async fn probe(
    bucket: &VolumeBucket,
    image: &Mutex<Image>,
    file_system: &mut FileSystem,
    size_bytes: u64,
) -> io::Result<bool> {
    // The request is read before the sync, so that the snapshot has every write that preceded the request.
    let request = bucket.get(SNAPSHOT_REQUEST).await?;
    let usage = file_system.sync().await?;

    let mut image = image.lock().await;
    image
        .update(|state| {
            state.size_bytes = size_bytes;
            state.used_bytes = size_bytes.saturating_sub(usage.available_bytes);
            state.files = usage.files;
            state.snapshot = request.map(|id| String::from_utf8_lossy(&id).into_owned());
        })
        .await?;
    // The image is locked, so none of its writes is in flight. What is left would only delay the next writer.
    bucket.abandon_uploads().await?;

    Ok(usage.available_bytes < AVAILABLE_BYTES_MIN || usage.available_files == 0)
}
