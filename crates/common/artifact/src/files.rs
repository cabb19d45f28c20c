//! Lists the files of a project that go into its package.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use dujiang_release::project::Project;

use crate::error::{ArtifactError, file_error};

pub(crate) const METADATA_BYTES_MAX: u64 = 32 << 20;
const FILES_MAX: usize = 100_000;
pub(crate) const METADATA_DIR: &str = ".dujiang/";

/// Fails if a path leads out of the project through a link, with which a commit could package files of the build host.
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

/// The paths of the project's `files`, with directories expanded and links followed.
pub(crate) fn list_files(dir: &Path, project: &Project) -> Result<BTreeSet<String>, ArtifactError> {
    let mut files = BTreeSet::new();
    let mut pending = project.files.clone();
    while let Some(name) = pending.pop() {
        check_inside(dir, &name)?;
        let path = dir.join(&name);
        let metadata = fs::metadata(&path).map_err(file_error("read", &path))?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path).map_err(file_error("list", &path))? {
                pending.push(format!(
                    "{name}/{}",
                    entry
                        .map_err(file_error("list", &path))?
                        .file_name()
                        .display()
                ));
            }
        } else if !metadata.is_file() || name.starts_with(METADATA_DIR) || files.len() >= FILES_MAX
        {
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
