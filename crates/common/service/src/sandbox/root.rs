//! Mounts the read-only root of a sandbox, and its writable paths.
//!
//! All these mounts are made once, before the program starts, and each command then gets the finished tree. Root thus
//! never resolves a path that the sandbox's program can change.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use super::bubblewrap::{HostFiles, View};
use super::layout::{Layout, SCRATCH_DIR, SEEDS_DIR, below, create_closed_dirs};
use super::mount_namespace::{MountNamespace, run, script};
use super::refusals::Refusals;
use super::spec::{Mount, ReadOnlyRoot, Spec};
use crate::files;

/// Mounts each argument after the second, a directory of the scratch space `$1`, at the same path in the root `$2`.
const MOUNT_SCRATCH: &str = r#"
scratch=$1 root=$2
shift 2
for dir; do mount -n --bind "$scratch$dir" "$root$dir"; done"#;

/// Creates `$1` in a volume unless it exists: as a copy of `$2` if there is one, and else as `$3` says. Runs in the
/// sandbox as the program's user, because the volume may have any symbolic link. The rename keeps an interrupted copy
/// from counting as complete.
const SEED: &str = r#"
[ ! -e "$1" ] || exit 0
mkdir -p "${1%/*}"
if [ -e "$2" ]; then
  partial=$(mktemp -d "${1%/*}/.partial.XXXXXX")
  cp -R "$2" "$partial/copy"
  mv -nT "$partial/copy" "$1" || [ -e "$1" ]
  rm -rf "$partial"
elif [ "$3" = directory ]; then
  mkdir -p "$1"
fi"#;
const SEED_TIMEOUT_S: &str = "120";

/// Mounts the volume's directory `$1` on `$2`. Another instance may replace `$1` by a symbolic link at any time, so the
/// script enters the directory first, and then checks and mounts the directory in which it is.
const MOUNT_VOLUME: &str = r#"
if cd -P "$1" 2> /dev/null && [ "$(pwd -P)" = "$1" ] && [ "$(realpath -e "$2")" = "$2" ]; then
  exec mount -n --no-canonicalize --bind . "$2"
fi
echo "the volume has a file or a symbolic link in its place" >&2
exit 1"#;

/// The root file system of a sandbox whose program can write only to the paths of a [`ReadOnlyRoot`].
#[derive(Debug)]
pub(super) struct Root {
    layout: Layout,
    /// The host's files at the sandbox's creation. The program could have taken the name of a later addition. `None`
    /// for an image.
    host_files: Option<HostFiles>,
    /// `None` on a host without overlayfs, where the root is a plain read-only mount.
    pub(super) refusals: Option<Arc<Refusals>>,
}

impl Root {
    /// Arranges the files in the spec's working directory. `mounts` are the sandbox's other mounts.
    pub(super) fn arrange(
        spec: &Spec,
        settings: &ReadOnlyRoot,
        mounts: &[Mount],
    ) -> io::Result<Self> {
        let is_image = settings.image.is_some();
        let mut host_files = if is_image {
            HostFiles::default()
        } else {
            HostFiles::current()
        };
        // Only nginx reads these files, so a release may bring its own.
        host_files.mounts.retain(|mount| {
            let is_replaced = settings
                .files
                .iter()
                .any(|file| mount.target.starts_with(&file.target));
            !(is_replaced && mount.target.starts_with("/etc/nginx"))
        });
        let mounts = host_files.mounts.iter().chain(mounts);
        let mut provided: Vec<&Path> = mounts.map(|mount| mount.target.as_path()).collect();
        provided.extend(host_files.links.iter().map(|link| link.path.as_path()));
        let layout = Layout::arrange(spec, settings, &provided)?;

        // bubblewrap would fail to create these links for a second command.
        for link in &host_files.links {
            let path = below(&layout.root, &link.path);
            create_closed_dirs(files::parent(&path))?;
            symlink(&link.target, path)?;
        }

        Ok(Self {
            layout,
            host_files: (!is_image).then_some(host_files),
            refusals: None,
        })
    }

    /// Makes this tree the root of a command.
    pub(super) fn view(&self) -> View<'_> {
        View {
            dir: &self.layout.root,
            is_writable: self.refusals.is_some(),
            host_files: self.host_files.as_ref(),
        }
    }

    /// The mount through which a program on the host's files sees the seeds of an image's volumes.
    pub(super) fn seeds(&self) -> Mount {
        Mount::read_only(below(&self.layout.root, SEEDS_DIR)).at(SEEDS_DIR)
    }

    /// The mount to which the disk limit must apply before [`Self::mount`] is called.
    pub(super) fn scratch(&self) -> Mount {
        Mount::writable(&self.layout.scratch).at(SCRATCH_DIR)
    }

    /// Mounts the root and its scratch directories.
    pub(super) fn mount(&mut self, namespace: &MountNamespace, home: &Path) -> io::Result<()> {
        let layout = &self.layout;
        let has_release = self.host_files.is_some();
        self.refusals = namespace.within(|| {
            let refusals = Refusals::mount(&layout.root, home, has_release).inspect_err(|error| {
                tracing::warn!(%error, "refused writes cannot be named on this host");
            });

            let mut command = script(MOUNT_SCRATCH);
            command.args([&layout.scratch, &layout.root]);
            command.args(&layout.scratch_dirs);
            run(command)?;
            Ok(refusals.ok())
        })?;
        Ok(())
    }

    /// Creates the writable paths in their volumes, and mounts them. `mounts` has the volumes, and `sandboxed` builds the
    /// command of a program in the sandbox.
    pub(super) fn attach_volumes(
        &self,
        namespace: &MountNamespace,
        mounts: &[Mount],
        sandboxed: impl Fn(&OsStr) -> Command,
    ) -> io::Result<()> {
        for attachment in &self.layout.attachments {
            let path = &attachment.path;
            let place = below(&attachment.volume, path);
            let attach = || {
                let volume = mounts
                    .iter()
                    .find(|mount| mount.target == attachment.volume);
                let volume = fs::canonicalize(&volume.ok_or(io::ErrorKind::NotFound)?.source)?;

                let kind = if attachment.is_file {
                    "file"
                } else {
                    "directory"
                };
                let mut seed = sandboxed("/usr/bin/timeout".as_ref());
                seed.args([SEED_TIMEOUT_S, "/bin/sh", "-ec", SEED, "sandbox"]);
                seed.arg(&place).arg(&attachment.seed).arg(kind);
                run(seed)?;
                if attachment.is_file {
                    return Ok(());
                }

                let mut mount = script(MOUNT_VOLUME);
                mount.args([below(&volume, path), below(&self.layout.root, path)]);
                namespace.within(|| run(mount))
            };

            attach().map_err(|error| {
                let (path, place) = (path.display(), place.display());
                io::Error::other(format!("paths: cannot keep {path} at {place}: {error}"))
            })?;
        }

        Ok(())
    }
}
