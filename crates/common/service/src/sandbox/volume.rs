//! A file system of a fixed size for everything that a sandbox's program writes.
//!
//! The file system is ext4 in a sparse image on a loop device. It counts and limits every block and inode, including those
//! of files that no directory and no process shows. It is mounted only in a mount namespace that the supervisor holds, over
//! the sandbox's writable directories, so the kernel releases it when the supervisor and the program are gone.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::sys::statvfs::fstatvfs;

use super::mount_namespace::{MountNamespace, run, script};
use super::spec::Spec;
use crate::files;

/// The block size of a sandbox's volume, in bytes. Each file counts for at least one block, so that a limit in bytes
/// also covers inodes.
pub(super) const BLOCK_BYTES: u64 = 4_096;
/// The name of the image in a directory whose files outlast the sandbox.
const IMAGE_FILE: &str = "volume.ext4";

/// A script that formats the image `$1` as ext4, with the journal feature `$2`. It writes only about 100 KiB, because
/// the inode tables and the journal of a sparse file are already zero.
const FORMAT: &str = r#"
mke2fs -q -t ext4 -b 4096 -i 4096 -m 0 -O "$2,^resize_inode,sparse_super2" \
  -E nodiscard,lazy_itable_init=1,lazy_journal_init=1,num_backup_sb=0 "$1""#;

/// Mounts the image `$1` with the options `$2` on `volume`, and one of its directories on `tmp`. Mounts another on `$3`, if
/// that is not empty. Each further argument is a directory that keeps its content, and whose changes go to the image.
///
/// `discard` returns the blocks of a removed file to the host. Overlay options cannot hold every path, hence relative ones.
const MOUNT: &str = r#"
mkdir volume
mount -n -t ext4 -o "loop,nosuid,nodev,discard,noinit_itable,$2" "$1" volume
cd volume
rm -rf tmp
mkdir -m 1777 tmp
mount -n --bind tmp ../tmp
if [ -n "$3" ]; then mkdir -p kept; mount -n --bind kept "$3"; fi
shift 3
for dir; do
  mkdir lower$# upper$# work$#
  chown --reference="$dir" upper$#
  chmod --reference="$dir" upper$#
  mount -n --bind "$dir" lower$#
  mount -n -t overlay -o "lowerdir=lower$#,upperdir=upper$#,workdir=work$#,redirect_dir=on" overlay "$dir"
  shift
done"#;

/// A file system of a fixed size that holds everything a sandboxed program writes, and thereby enforces its disk limit.
/// It is an ext4 image, mounted only in the sandbox's mount namespace.
#[derive(Debug)]
pub(super) struct Volume {
    /// The root directory of the file system.
    root: File,
}

impl Volume {
    /// Mounts a file system in which the program can write somewhat more than `limit_bytes`, so that it is evicted with a
    /// message, and does not merely get `ENOSPC`.
    ///
    /// Fails on a host without loop devices, ext4, overlayfs or `mke2fs`, and on a full disk.
    pub(super) fn create(
        spec: &Spec,
        namespace: &MountNamespace,
        limit_bytes: u64,
    ) -> io::Result<Self> {
        let image = spec.kept.as_ref().unwrap_or(&spec.dir).join(IMAGE_FILE);
        let volume = format(spec, &image, limit_bytes)
            .and_then(|()| namespace.within(|| Self::mount(spec, &image)));

        // The loop device keeps a removed image until it is unmounted. A kept image that cannot be mounted is replaced next time.
        if spec.kept.is_none() || volume.is_err() {
            files::remove_file(&image)?;
        }
        volume
    }

    fn mount(spec: &Spec, image: &Path) -> io::Result<Self> {
        let mut command = script(MOUNT);
        command.current_dir(&spec.dir).arg(image);
        if let Some(kept) = &spec.kept {
            command.arg("barrier").arg(kept);
        } else {
            // These files need not survive a power failure, so the program's `fsync` does not flush the host's disk.
            let writable = spec.mounts.iter().filter(|mount| mount.is_writable);
            command
                .args(["nobarrier", ""])
                .args(writable.map(|mount| &mount.source));
        }
        run(command)?;

        Ok(Self {
            root: File::open(spec.dir.join("volume"))?,
        })
    }

    /// The number of the loop device that holds the file system.
    pub(super) fn device(&self) -> io::Result<u64> {
        Ok(self.root.metadata()?.dev())
    }

    /// The disk space that the sandboxed program uses on this volume, in bytes. Each inode counts for at least one
    /// block, so that many empty files also reach the limit.
    pub(super) fn used_bytes(&self) -> io::Result<u64> {
        let usage = fstatvfs(&self.root)?;
        let blocks = usage.blocks() - usage.blocks_free();
        let inodes = usage.files() - usage.files_free();
        Ok(blocks.max(inodes) * BLOCK_BYTES)
    }
}

/// Creates the sparse ext4 image of a sandbox's volume, a quarter larger than `limit_bytes`, unless an earlier sandbox
/// has left a usable image. Creating it first deletes everything in the spec's `kept` directory.
fn format(spec: &Spec, image: &Path, limit_bytes: u64) -> io::Result<()> {
    // A program that ran without a volume has owned the kept directory, and may have put an image or a link there.
    let is_roots = |path: &Path| fs::symlink_metadata(path).is_ok_and(|meta| meta.uid() == 0);
    if is_roots(files::parent(image)) && is_roots(image) {
        return Ok(());
    }

    // Files that were written without a volume would stay hidden beneath it.
    if let Some(kept) = &spec.kept {
        files::remove_dir(kept)?;
        fs::create_dir_all(kept)?;
    }

    // Inode tables take a sixteenth of the image. An interrupted `mke2fs` must not leave a file with the image's name.
    let partial = image.with_extension("new");
    File::options()
        .write(true)
        .create_new(true)
        .mode(files::MODE_SECRET)
        .open(&partial)?
        .set_len(limit_bytes + limit_bytes / 4)?;

    // Only a kept image must be consistent after a crash of the host.
    let journal = if spec.kept.is_some() {
        "has_journal"
    } else {
        "^has_journal"
    };
    let mut command = script(FORMAT);
    command.arg(&partial).arg(journal);
    run(command)?;

    fs::rename(partial, image)
}
