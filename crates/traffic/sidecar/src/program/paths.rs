//! Turns an application's `paths` into the writable paths of a sandbox, or prepares them where a program has none.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::{fs, io};

use dujiang_api::application::instances::{IMAGE_DIR, IMAGE_VARIABLES_FILE, InstanceTemplate};
use dujiang_api::application::paths::{
    HOME, Location, PathStorage, Paths, RESERVED, USUAL_SCRATCH, WORKDIR, mount_target,
};
use dujiang_api::storage::replicated_volume;
use dujiang_program::variables::Variables;
use dujiang_service::files;
use dujiang_service::sandbox::{Backing, ImageRoot, Mount, ReadOnlyRoot, WritablePath};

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
pub(crate) fn read_only_root(
    declared: &Paths,
    image_workdir: Option<&str>,
) -> io::Result<ReadOnlyRoot> {
    let writable = |text: &str, backing| {
        let Location { path, is_file } =
            Location::parse_in(text, image_workdir).map_err(io::Error::other)?;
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
        // With an image's working directory, a usual path can be a reserved one, such as `/tmp`.
        if let Ok(usual) = writable(text, Backing::OptionalScratch)
            && !paths.iter().any(|own| usual.path.starts_with(&own.path))
        {
            paths.push(usual);
        }
    }

    Ok(ReadOnlyRoot {
        home: HOME.into(),
        paths,
        files: Vec::new(),
        image: image_workdir.map(|workdir| ImageRoot {
            dir: IMAGE_DIR.into(),
            workdir: workdir.into(),
            reserved: RESERVED.iter().map(PathBuf::from).collect(),
        }),
    })
}

/// The template's `mounts` from the directory `release`, whose files never change.
pub(crate) fn mounts(template: &InstanceTemplate, release: &Path) -> io::Result<Vec<Mount>> {
    let mount = |(target, source): (&String, &String)| {
        let target = mount_target(target, template.image_workdir()).map_err(io::Error::other)?;
        Ok(Mount::read_only(within(release, source)?).at(target))
    };
    template.mounts.iter().map(mount).collect()
}

/// The variables of the image in the directory `release`.
pub(crate) fn image_variables(release: &Path) -> io::Result<Variables> {
    Ok(files::read_json(&within(release, IMAGE_VARIABLES_FILE)?)?.unwrap_or_default())
}

/// Resolves a file of a release. Fails if a symbolic link leads out of the release, because root opens the result.
fn within(release: &Path, name: &str) -> io::Result<PathBuf> {
    let root = release.canonicalize()?;
    let path = root.join(name).canonicalize().ok();
    path.filter(|path| path.starts_with(&root))
        .ok_or_else(|| io::Error::other(format!("the release has no file or directory {name}")))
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
        let root = read_only_root(&declared, None).unwrap();
        let has = |path: &str| root.paths.iter().any(|own| own.path == Path::new(path));

        assert!(has("/data") && has("/app/logs") && !has("/data/logs"));
    }
}
