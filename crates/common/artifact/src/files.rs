//! Lists and reads the files of a project that go into its package.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use dujiang_api::application::instances::IMAGE_DIR;
use dujiang_release::project::{NODE_DIR, PYTHON_DIR, Project};
use dujiang_service::text_file;

use crate::error::{ArtifactError, file_error};

pub(crate) const METADATA_BYTES_MAX: u64 = 32 << 20;
pub(crate) const FILES_MAX: usize = 200_000;
const DEPENDENCY_DIRS: [&str; 2] = [PYTHON_DIR, NODE_DIR];
pub(crate) const METADATA_DIR: &str = ".dujiang/";

/// Reads a text file that a build has produced. Fails unless the path is a regular file of at most 32 MiB, because
/// opening a FIFO would block forever.
pub fn read_text(path: &Path) -> io::Result<String> {
    text_file::read_up_to(open_regular(path)?, METADATA_BYTES_MAX >> 20)
}

/// Reads a file that a program receives byte for byte, within a JSON string. The file must therefore be UTF-8.
pub(crate) fn read_verbatim(path: &Path) -> io::Result<String> {
    io::read_to_string(open_regular(path)?).map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => io::Error::other(
            "an application with an image gets its `files` as UTF-8; save the file as UTF-8, or add it to the image",
        ),
        _ => error,
    })
}

fn open_regular(path: &Path) -> io::Result<fs::File> {
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > METADATA_BYTES_MAX {
        return Err(io::Error::other(
            "it is not a regular file of at most 32 MiB",
        ));
    }
    fs::File::open(path)
}

/// Fails if `name`, with symbolic links resolved, lies outside the project directory `dir`. Without this check, a
/// commit could use a link to package files of the build host.
pub(crate) fn check_inside(dir: &Path, name: &str) -> Result<(), ArtifactError> {
    let resolve = |path: &Path| path.canonicalize().map_err(file_error("resolve", path));
    if resolve(&dir.join(name))?.starts_with(resolve(dir)?) {
        Ok(())
    } else {
        Err(ArtifactError::OutsideProject {
            name: name.to_owned(),
        })
    }
}

/// Lists the paths that go into the package, relative to `dir`.
///
/// A project that has neither `files` nor its own runtime is packaged whole. Otherwise the package has the declared
/// `files`, the mounted files and, without its own runtime, the directories of installed dependencies.
pub(crate) fn list_files(dir: &Path, project: &Project) -> Result<BTreeSet<String>, ArtifactError> {
    let mut roots = project.files.clone();
    roots.extend(project.mounted().map(str::to_owned));
    for name in &roots {
        check_inside(dir, name)?;
    }
    if project.files.is_empty() && !project.has_own_runtime() {
        return expand(dir, children(dir)?);
    }

    if !project.has_own_runtime() {
        let installed = DEPENDENCY_DIRS
            .iter()
            .filter(|name| dir.join(name).exists());
        roots.extend(installed.map(ToString::to_string));
    }
    expand(dir, roots)
}

/// Whether the path `name` is in a directory where pip or npm installs dependencies, or in a root image.
pub(crate) fn is_dependency(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(first, _)| DEPENDENCY_DIRS.contains(&first) || first == IMAGE_DIR)
}

/// Expands the paths `pending`, which are relative to `dir`, into the regular files, symbolic links and empty
/// directories to package. Links are not followed, and `.git` is skipped. Fails for a special file, a path in
/// `.dujiang/`, or more than 200,000 files.
pub(crate) fn expand(
    dir: &Path,
    mut pending: Vec<String>,
) -> Result<BTreeSet<String>, ArtifactError> {
    let mut files = BTreeSet::new();
    while let Some(name) = pending.pop() {
        let path = dir.join(&name);
        let metadata = fs::symlink_metadata(&path).map_err(file_error("read", &path))?;
        let is_special = !metadata.is_file() && !metadata.is_symlink() && !metadata.is_dir();
        let entries = if metadata.is_dir() {
            children(&path)?
        } else {
            Vec::new()
        };

        if !entries.is_empty() {
            pending.extend(entries.iter().map(|child| format!("{name}/{child}")));
        } else if is_special || name.starts_with(METADATA_DIR) || files.len() >= FILES_MAX {
            return Err(ArtifactError::NotPackable {
                name,
                limit: FILES_MAX,
                reserved: METADATA_DIR,
            });
        } else {
            files.insert(name);
        }
    }

    Ok(files)
}

fn children(dir: &Path) -> Result<Vec<String>, ArtifactError> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(file_error("list", dir))? {
        let name = entry.map_err(file_error("list", dir))?.file_name();
        if name != ".git" {
            names.push(name.display().to_string());
        }
    }

    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_a_large_file_before_reading() {
        let sparse = tempfile::NamedTempFile::new().unwrap();
        sparse.as_file().set_len(METADATA_BYTES_MAX + 1).unwrap();
        assert!(read_text(sparse.path()).is_err());
    }
}
