//! A member's local volume: an ext4 image of a fixed size on its host's disk, or the `PersistentVolumeClaim` of a Pod.
//!
//! The image's space is allocated in advance, so a member neither fills its host's disk nor suffers from a full disk. The
//! image is mounted in the sidecar's own mount namespace, so the kernel unmounts it when the member's processes are gone.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_api::application::member_set::CLUSTER_DIR;
use dujiang_api::storage::replicated_volume::MOUNT_PATH;
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::files;
use dujiang_service::lease_file::open_lock;

/// The space that a new or larger volume must leave free on the host's disk, for the host's databases.
const RESERVED_BYTES: u64 = 4 << 30;

/// Creates or grows the image `$1` to `$2` bytes, and mounts the image on `mount` for the user `$3`.
///
/// * `shared` is in memory, so that a full disk cannot leave the member with an outdated view of its peers.
/// * The kernel releases the loop device of the previous sidecar a moment after that sidecar's exit.
/// * An interrupted `mke2fs` must not leave a file with the image's name.
/// * e2fsck exits with 1 after a repair, and resize2fs may demand a full check first.
/// * Without direct IO, each page is copied and cached twice. Some file systems of hosts do not support direct IO.
/// * The user ID changes if the application is placed again. The top directory gets its owner last, so an interrupted
///   change is repeated.
const MOUNT: &str = r#"
for _ in $(seq 300); do
  if [ -z "$(losetup -j "$1")" ]; then break; fi
  sleep 0.1
done
if [ -n "$(losetup -j "$1")" ]; then echo "an earlier process still uses the volume" >&2; exit 1; fi

if [ ! -e "$1" ]; then
  rm -f image.new
  fallocate -l "$2" image.new || { rm -f image.new; exit 1; }
  mke2fs -q -t ext4 -b 4096 -m 0 -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 image.new
  sync image.new
  mv image.new "$1"
  sync . .. ../..
else
  fallocate -l "$2" "$1"
  e2fsck -p "$1" || [ $? = 1 ]
  resize2fs "$1" || { e2fsck -p -f "$1" || [ $? = 1 ]; resize2fs "$1"; }
fi >&2

mkdir -p shared mount
mount -n -t tmpfs -o size=4m,mode=755 tmpfs shared
mount -n -t ext4 -o loop,nosuid,nodev,noatime,noinit_itable,errors=remount-ro "$1" mount
losetup --direct-io=on "$(findmnt -n -o SOURCE mount)" || true
mkdir -p mount/files
if [ "$(stat -c %u mount/files)" != "$3" ]; then
  chown 0:0 mount/files
  chown -hR "$3:$3" mount/files
fi"#;

/// A mounted volume, which no other sidecar can mount while this value exists.
#[derive(Debug, Clone)]
pub struct LocalVolume {
    /// The directory of the image; `None` in a Pod, whose volumes the kubelet mounts.
    dir: Option<PathBuf>,
    /// The number of the volume, which increases with each replacement of the member.
    pub(super) number: u32,
    /// Whether the volume is smaller than requested, because the host's disk has no room for its growth.
    is_too_small: bool,
    _lock: Option<std::sync::Arc<File>>,
}

impl LocalVolume {
    /// Mounts the volume with this number from the directory `dir`, for the user `uid`. Creates or grows the volume to
    /// `size_mib` first. Blocks until any other sidecar of the application on this host has exited.
    ///
    /// The calling process must be root, and must have a mount namespace of its own.
    ///
    /// # Errors
    /// If the host has no room for a new volume, or if the file system is damaged beyond an automatic repair.
    pub fn mount(dir: &Path, number: u32, size_mib: u32, uid: u32) -> io::Result<Self> {
        files::create_private_dir(dir)?;
        let lock = open_lock(&dir.join("lock"))?;
        lock.lock()?;

        // The previous volume stays, because it may hold writes whose loss operators have accepted.
        let image_name = |number| format!("volume-{number}.ext4");
        for older in 0..number.saturating_sub(1) {
            files::remove_file(&dir.join(image_name(older)))?;
        }

        let image = image_name(number);
        let current_bytes =
            files::if_exists(fs::metadata(dir.join(&image)))?.map(|file| file.len());
        let wanted_bytes = (u64::from(size_mib) << 20).max(current_bytes.unwrap_or_default());
        let has_room = has_room(dir, wanted_bytes - current_bytes.unwrap_or_default())?;
        let size_bytes = match current_bytes {
            _ if has_room => wanted_bytes,
            Some(current_bytes) => current_bytes,
            None => return Err(io::Error::other(NO_ROOM)),
        };

        let output = Command::new("/bin/sh")
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .current_dir(dir)
            .args(["-ec", MOUNT, "volume", &image])
            .args([size_bytes.to_string(), uid.to_string()])
            .output()?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!(
                "cannot mount the member's volume: {}; replace the member if the volume is damaged",
                errors.trim().replace('\n', "; ")
            )));
        }

        Ok(Self {
            dir: Some(dir.to_owned()),
            number,
            is_too_small: !has_room,
            _lock: Some(lock.into()),
        })
    }

    /// The volume with this number, which the kubelet has mounted in the sidecar's Pod.
    pub fn in_pod(number: u32) -> Self {
        Self {
            dir: None,
            number,
            is_too_small: false,
            _lock: None,
        }
    }

    pub(super) fn is_in_pod(&self) -> bool {
        self.dir.is_none()
    }

    /// The directory that the member sees at `/volume`.
    pub fn files(&self) -> PathBuf {
        self.dir
            .as_ref()
            .map_or_else(|| MOUNT_PATH.into(), |dir| dir.join("mount/files"))
    }

    /// The directory for the files that the sidecar writes and the member reads.
    pub(crate) fn shared(&self) -> PathBuf {
        self.dir
            .as_ref()
            .map_or_else(|| CLUSTER_DIR.into(), |dir| dir.join("shared"))
    }

    /// Explains why the volume is smaller than requested; `None` if the volume has its size.
    pub(super) fn shortage(&self) -> Option<String> {
        self.is_too_small.then(|| NO_ROOM.to_owned())
    }
}

const NO_ROOM: &str =
    "the host's disk has no room for a volume of this size; an operator can free space on the host";

fn has_room(dir: &Path, additional_bytes: u64) -> io::Result<bool> {
    let mut space = DiskSpace::of(dir)?;
    space.available_bytes = space.available_bytes.saturating_sub(additional_bytes);

    Ok(additional_bytes == 0 || !space.is_below(RESERVED_BYTES))
}
