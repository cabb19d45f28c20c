//! Arranges the files of a sandbox with a read-only root, before anything is mounted.
//!
//! The working directory starts with the release. With `/app/logs` as scratch space and `/app/uploads` on the volume,
//! it becomes:
//!
//! ```text
//! root/app/main.py                 the rest of the release
//! root/app/logs, root/app/uploads  empty mount points
//! root/.dujiang/seeds/0            the release's uploads, with which the volume's directory starts
//! scratch/app/logs                 the release's logs
//! ```
//!
//! A directory is mounted, because programs treat a link to a directory differently from a directory. A single file is
//! a symbolic link instead, because the file may not exist yet, and SQLite puts its journal beside the link's target.
//!
//! Root does this work among a tenant's files, and therefore follows no symbolic link. No program runs yet, so nothing
//! can change between a check and its use.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::{Path, PathBuf};

use super::spec::{APP_DIR, Backing, ImageRoot, ReadOnlyRoot, Spec, WritablePath};
use crate::files;

/// The path at which the program sees all its scratch space.
pub(super) const SCRATCH_DIR: &str = "/.dujiang/scratch";
pub(super) const SEEDS_DIR: &str = "/.dujiang/seeds";
/// These directories exist on every server. A refused write below them is thus named more precisely.
const USUAL_DIRS: [&str; 5] = ["/mnt", "/opt", "/srv", "/usr/local", "/var/lib"];
/// The group may add names, so that [`super::refusals`] can see them. The sticky bit protects the existing names.
const MODE_SEALED: u32 = 0o1775;
const MODE_CLOSED: u32 = 0o755;

/// The reason why a path cannot be made writable in this sandbox.
#[derive(Debug, thiserror::Error)]
enum LayoutError {
    #[error(
        "paths: {} overlaps {}, which this host provides; choose another directory", .path.display(), .provided.display()
    )]
    Provided { path: PathBuf, provided: PathBuf },
    #[error(
        "paths: {} cannot be made writable, because the release has a file or a symbolic link at {}; name a real directory, such as the link's target",
        .path.display(), .obstacle.display()
    )]
    NoDirectory { path: PathBuf, obstacle: PathBuf },
    #[error("mounts: {} overlaps {}; choose another path", .path.display(), .other.display())]
    Overlap { path: PathBuf, other: PathBuf },
    #[error(
        "nothing can be mounted at {}, because {} is a file or a symbolic link; name a real directory, such as the link's target",
        .path.display(), .obstacle.display()
    )]
    NoMountPoint { path: PathBuf, obstacle: PathBuf },
    #[error("the release has no image; deploy it with `dujiang app deploy`")]
    NoImage,
}

/// A writable path whose files are in a volume.
#[derive(Debug)]
pub(super) struct Attachment {
    /// The path that the program uses.
    pub(super) path: PathBuf,
    pub(super) is_file: bool,
    /// The path at which the program sees the whole volume.
    pub(super) volume: PathBuf,
    /// The path at which the program sees the release's files of `path`, if the release has any.
    pub(super) seed: PathBuf,
}

/// The arranged files, and the mounts that are still to be made.
#[derive(Debug)]
pub(super) struct Layout {
    /// The host's directory that becomes `/`.
    pub(super) root: PathBuf,
    /// The host's directory with the scratch space, in which each path keeps its name.
    pub(super) scratch: PathBuf,
    /// The directories of `scratch` that must be mounted in `root`.
    pub(super) scratch_dirs: Vec<PathBuf>,
    pub(super) attachments: Vec<Attachment>,
    uid: u32,
}

/// The place of a sandbox's absolute `path` within the directory `tree`.
pub(super) fn below(tree: &Path, path: impl AsRef<Path>) -> PathBuf {
    let path = path.as_ref();
    tree.join(path.strip_prefix("/").unwrap_or(path))
}

impl Layout {
    /// Rearranges the spec's working directory. `provided` are the paths at which the sandbox has other mounts.
    pub(super) fn arrange(
        spec: &Spec,
        settings: &ReadOnlyRoot,
        provided: &[&Path],
    ) -> io::Result<Self> {
        let workdir = spec.workdir.canonicalize()?;
        let mut layout = Self {
            root: workdir.join("root"),
            scratch: workdir.join("scratch"),
            scratch_dirs: Vec::new(),
            attachments: Vec::new(),
            uid: spec.uid,
        };

        let release = spec.dir.join("release");
        fs::rename(&workdir, &release)?;
        files::create_private_dir(&workdir)?;
        create_closed_dirs(&layout.scratch)?;
        match &settings.image {
            Some(image) => layout.place_image(&release, image, provided)?,
            None => layout.place_release(&release)?,
        }
        for dir in [Path::new(SEEDS_DIR), &settings.home] {
            if !layout.is_real_dir(dir) {
                layout.clear(dir)?;
                create_closed_dirs(&below(&layout.root, dir))?;
            }
        }

        let mut provided = provided.to_vec();
        for file in &settings.files {
            layout.add_mount_point(&file.target, &provided)?;
            provided.push(&file.target);
        }
        let provided = &provided;

        let mut paths = Vec::new();
        for path in &settings.paths {
            match layout.check(path, provided) {
                Ok(()) => paths.push(path),
                Err(_) if path.backing == Backing::OptionalScratch => {}
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        paths.sort_by_key(|writable| &writable.path);

        // Volumes come first, so that their mount points move along with a surrounding scratch directory.
        for writable in &paths {
            if let Backing::Volume(volume) = &writable.backing {
                layout.add_attachment(writable, volume)?;
            }
        }
        let mut outer: Option<&Path> = None;
        for writable in &paths {
            if outer.is_some_and(|outer| writable.path.starts_with(outer)) {
                if writable.backing == Backing::Scratch && !writable.is_file {
                    layout.add_nested_scratch(&writable.path)?;
                }
                continue;
            }

            outer = Some(&writable.path);
            if !matches!(writable.backing, Backing::Volume(_)) {
                layout.add_scratch(writable)?;
            }
        }

        layout.seal(&layout.root)?;
        Ok(layout)
    }

    fn place_release(&self, release: &Path) -> io::Result<()> {
        for dir in USUAL_DIRS {
            create_closed_dirs(&below(&self.root, dir))?;
        }
        fs::rename(release, below(&self.root, APP_DIR))
    }

    fn place_image(&self, release: &Path, image: &ImageRoot, provided: &[&Path]) -> io::Result<()> {
        let files = release.join(&image.dir);
        if !fs::symlink_metadata(&files).is_ok_and(|metadata| metadata.is_dir()) {
            return Err(io::Error::other(LayoutError::NoImage));
        }
        fs::rename(files, &self.root)?;

        let reserved = image.reserved.iter().map(PathBuf::as_path);
        reserved
            .chain(provided.iter().copied())
            .try_for_each(|path| self.clear(path))
    }

    /// The first of `path` and its ancestors that exists in the root, and is not a directory.
    fn obstacle<'p>(&self, path: &'p Path) -> Option<&'p Path> {
        let ancestors: Vec<&Path> = path.ancestors().collect();
        ancestors.into_iter().rev().find(|ancestor| {
            fs::symlink_metadata(below(&self.root, ancestor))
                .is_ok_and(|metadata| !metadata.is_dir())
        })
    }

    fn is_real_dir(&self, path: &Path) -> bool {
        self.obstacle(path).is_none() && below(&self.root, path).is_dir()
    }

    /// Removes what the root has at `path`, so that no symbolic link can redirect a mount there.
    fn clear(&self, path: &Path) -> io::Result<()> {
        match self.obstacle(path) {
            None => files::remove_dir(&below(&self.root, path)),
            Some(file) if file == path => files::remove_file(&below(&self.root, path)),
            Some(obstacle) => Err(io::Error::other(LayoutError::NoMountPoint {
                path: path.to_owned(),
                obstacle: obstacle.to_owned(),
            })),
        }
    }

    fn add_mount_point(&self, path: &Path, provided: &[&Path]) -> io::Result<()> {
        // Only nginx reads its pages, so these may replace a directory of the host.
        let is_pages =
            |other: &Path| other == Path::new("/usr/share") && path.starts_with("/usr/share/nginx");
        let overlaps =
            |other: &&&Path| other.starts_with(path) || path.starts_with(other) && !is_pages(other);
        if let Some(other) = provided.iter().find(overlaps) {
            return Err(io::Error::other(LayoutError::Overlap {
                path: path.to_owned(),
                other: other.to_path_buf(),
            }));
        }

        self.clear(path)?;
        create_closed_dirs(&below(&self.root, files::parent(path)))
    }

    /// Creates a declared directory within a scratch directory. `check` has found no link on its way.
    fn add_nested_scratch(&self, path: &Path) -> io::Result<()> {
        let place = below(&self.scratch, path);
        if !place.exists() {
            create_closed_dirs(&place)?;
            chown(&place, Some(self.uid), Some(self.uid))?;
        }
        Ok(())
    }

    fn check(&self, writable: &WritablePath, provided: &[&Path]) -> Result<(), LayoutError> {
        let path = &writable.path;
        // Root resolves the targets of mounts for each later command, so the program must be unable to rename a parent.
        let overlaps = |other: &&&Path| other.starts_with(path) || path.starts_with(other);
        if let Some(other) = provided.iter().find(overlaps) {
            return Err(LayoutError::Provided {
                path: path.clone(),
                provided: other.to_path_buf(),
            });
        }

        let mut ancestors: Vec<&Path> = path.ancestors().collect();
        while let Some(ancestor) = ancestors.pop() {
            let is_usable = match fs::symlink_metadata(below(&self.root, ancestor)) {
                Ok(metadata) if ancestor == path => !metadata.is_symlink(),
                Ok(metadata) => metadata.is_dir(),
                // A directory such as `node_modules` would mislead tools by its existence.
                Err(_) => {
                    ancestor == path
                        || writable.backing != Backing::OptionalScratch
                        || !path.starts_with(APP_DIR)
                }
            };
            if !is_usable {
                return Err(LayoutError::NoDirectory {
                    path: path.clone(),
                    obstacle: ancestor.to_owned(),
                });
            }
        }

        Ok(())
    }

    fn add_attachment(&mut self, writable: &WritablePath, volume: &Path) -> io::Result<()> {
        let seed = Path::new(SEEDS_DIR).join(self.attachments.len().to_string());
        let is_file = self.redirect(writable, &below(&self.root, &seed), volume)?;

        self.attachments.push(Attachment {
            path: writable.path.clone(),
            is_file,
            volume: volume.to_owned(),
            seed,
        });
        Ok(())
    }

    fn add_scratch(&mut self, writable: &WritablePath) -> io::Result<()> {
        let place = below(&self.scratch, &writable.path);
        create_closed_dirs(files::parent(&place))?;

        if self.redirect(writable, &place, Path::new(SCRATCH_DIR))? {
            chown(files::parent(&place), Some(self.uid), Some(self.uid))?;
        } else {
            fs::create_dir_all(&place)?;
            self.scratch_dirs.push(writable.path.clone());
        }

        // A copy of the whole release would delay every start. Its files can still be replaced.
        if place.exists() {
            self.hand_over(&place, writable.path != Path::new(APP_DIR))?;
        }
        Ok(())
    }

    /// Moves the release's files of a path to `destination`, and leaves a mount point or, for a file, a link into
    /// `storage`. Returns whether the path is a file.
    fn redirect(
        &self,
        writable: &WritablePath,
        destination: &Path,
        storage: &Path,
    ) -> io::Result<bool> {
        let place = below(&self.root, &writable.path);
        let existing = files::if_exists(fs::symlink_metadata(&place))?;
        if existing.is_some() {
            fs::rename(&place, destination)?;
        }

        let is_file = existing.map_or(writable.is_file, |metadata| metadata.is_file());
        if is_file {
            create_closed_dirs(files::parent(&place))?;
            symlink(below(storage, &writable.path), &place)?;
        } else {
            create_closed_dirs(&place)?;
        }
        Ok(is_file)
    }

    /// Gives a tree to the program's user. The files are hard links that other instances share, so only copies can
    /// change their owner.
    fn hand_over(&self, path: &Path, copies_files: bool) -> io::Result<()> {
        let kind = fs::symlink_metadata(path)?.file_type();
        if kind.is_dir() {
            for entry in fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()? {
                if copies_files || entry.file_type()?.is_dir() {
                    self.hand_over(&entry.path(), copies_files)?;
                }
            }
        } else if kind.is_file() {
            let copy = self.scratch.with_extension("copy");
            fs::copy(path, &copy)?;
            fs::rename(copy, path)?;
        } else {
            return Ok(());
        }

        chown(path, Some(self.uid), Some(self.uid))
    }

    fn seal(&self, dir: &Path) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                self.seal(&entry.path())?;
            }
        }

        chown(dir, Some(0), Some(self.uid))?;
        fs::set_permissions(dir, Permissions::from_mode(MODE_SEALED))
    }
}

/// Creates a directory and its missing ancestors, which every user can read, whatever the supervisor's umask.
pub(super) fn create_closed_dirs(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        create_closed_dirs(files::parent(dir))?;
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(MODE_CLOSED))?;
    }
    Ok(())
}
