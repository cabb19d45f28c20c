//! Turns an application's `paths` into the writable paths of a sandbox, or prepares them where a program has none.

use std::os::unix::fs::chown;
use std::path::Path;
use std::{fs, io};

use dujiang_api::application::paths::{HOME, Location, PathStorage, Paths, USUAL_SCRATCH, WORKDIR};
use dujiang_api::storage::replicated_volume;
use dujiang_service::files;
use dujiang_service::sandbox::{Backing, ReadOnlyRoot, WritablePath};

use crate::bucket;

/// The variables that keep well-known programs from writing into a read-only release.
pub(crate) const READ_ONLY_DEFAULTS: [(&str, &str); 3] = [
    // A release has its dependencies' bytecode, which Python would ignore with `PYTHONPYCACHEPREFIX`.
    ("PYTHONDONTWRITEBYTECODE", "1"),
    // The names of the scheduler's files depend on Python's `dbm` module, so no list of paths could cover them.
    ("CELERY_BEAT_SCHEDULE", "/tmp/celerybeat-schedule"),
    (
        "CELERY_WORKER_SCHEDULE_FILENAME",
        "/tmp/celerybeat-schedule",
    ),
];

/// The declared paths, followed by the usual scratch paths that the application has not declared itself.
pub(crate) fn read_only_root(declared: &Paths) -> io::Result<ReadOnlyRoot> {
    let writable = |text: &str, backing| {
        let Location { path, is_file } = Location::parse(text).map_err(io::Error::other)?;
        io::Result::Ok(WritablePath {
            path,
            is_file,
            backing,
        })
    };

    let mut paths = Vec::new();
    for (text, storage) in declared {
        let backing = match storage {
            PathStorage::Scratch => Backing::Scratch,
            PathStorage::Volume => Backing::Volume(replicated_volume::MOUNT_PATH.into()),
            PathStorage::Shared => Backing::Volume(bucket::mount::MOUNT_PATH.into()),
        };
        paths.push(writable(text, backing)?);
    }

    for text in USUAL_SCRATCH {
        let usual = writable(text, Backing::OptionalScratch)?;
        if !paths.iter().any(|own| usual.path.starts_with(&own.path)) {
            paths.push(usual);
        }
    }

    Ok(ReadOnlyRoot {
        home: HOME.into(),
        paths,
    })
}

/// Creates the declared directories below `workdir`, for a program that sees this machine's own files. Nothing is
/// read-only for such a program, and no other path is mapped.
pub(crate) fn create_in_place(
    declared: &Paths,
    workdir: &Path,
    owner: Option<u32>,
) -> io::Result<()> {
    for text in declared.keys() {
        let location = Location::parse(text).map_err(io::Error::other)?;
        let Ok(relative) = location.path.strip_prefix(WORKDIR) else {
            tracing::warn!(path = text, "without a sandbox, this path is not mapped");
            continue;
        };

        // A link of a release could lead the supervisor anywhere on the host.
        let place = workdir.join(relative);
        let is_link = |part: &Path| !part.as_os_str().is_empty() && workdir.join(part).is_symlink();
        if !place.exists() && !relative.ancestors().any(is_link) {
            let dir = if location.is_file {
                files::parent(&place)
            } else {
                &place
            };
            fs::create_dir_all(dir)?;
            chown(dir, owner, owner)?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declaration_replaces_a_usual_path() {
        let declared = Paths::from([("/data".to_owned(), PathStorage::Volume)]);
        let root = read_only_root(&declared).unwrap();
        let has = |path: &str| root.paths.iter().any(|own| own.path == Path::new(path));

        assert!(has("/data") && has("/app/logs") && !has("/data/logs"));
    }
}
