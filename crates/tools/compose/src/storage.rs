//! Turns the volumes and the copied files of a container into `mounts` and `paths`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::application::paths::{Location, PathStorage, Paths, WORKDIR, mount_target};

use crate::container::{Container, Source, Volume};
use crate::engine::children;
use crate::error::Problem;
use crate::java::Java;

/// The last parts of paths whose files nobody needs after a restart.
const TEMPORARY: [&str; 6] = ["cache", "log", "logs", "temp", "tmp", "applogs"];
/// The last parts of paths with settings.
const SETTINGS: [&str; 4] = ["conf", "conf.d", "config", "etc"];

/// What the sandbox has besides the volumes.
#[derive(Clone, Copy)]
pub(crate) enum Root<'a> {
    Image,
    Nginx,
    Java(&'a Java),
}

#[derive(Debug, Default)]
pub(crate) struct Storage {
    /// The absolute path of the project's file for each path in the sandbox.
    pub(crate) mounts: BTreeMap<String, PathBuf>,
    pub(crate) paths: Paths,
}

fn ends_with_any(path: &Path, names: &[&str]) -> bool {
    names.iter().any(|name| path.ends_with(name))
}

fn is_temporary(path: &Path) -> bool {
    ends_with_any(path, &TEMPORARY)
        || path.starts_with("/var/log")
        || path.starts_with("/var/cache")
}

impl Storage {
    pub(crate) fn of(container: &Container, root: Root<'_>) -> Result<Self, Problem> {
        let mut storage = Self::default();
        if !matches!(root, Root::Image) {
            for (source, target) in container.dockerfile.iter().flat_map(|built| &built.copies) {
                if !source.exists() {
                    return Err(Problem::Missing(source.clone()));
                }
                storage.mount(source, target, root)?;
            }
        }

        for volume in &container.volumes {
            let target = &volume.target;
            // Each sandbox has the time zone and a `/tmp`. A volume with lasting files cannot lie there, and is refused.
            let is_provided = ["/etc/localtime", "/etc/timezone"]
                .iter()
                .any(|own| target.starts_with(own))
                || target.starts_with("/tmp")
                    && (is_temporary(target) || volume.source == Source::Temporary);
            if !is_provided {
                storage.add(volume, root)?;
            }
        }
        Ok(storage)
    }

    fn add(&mut self, volume: &Volume, root: Root<'_>) -> Result<(), Problem> {
        let target = &volume.target;
        let is_read =
            volume.is_read_only || matches!(root, Root::Nginx) || ends_with_any(target, &SETTINGS);
        match &volume.source {
            _ if is_temporary(target) => self.write(target, PathStorage::Scratch, root),
            Source::Temporary => self.write(target, PathStorage::Scratch, root),
            Source::Project(source) => {
                let is_empty = !source.is_file() && children(source).is_empty();
                let has_archive =
                    matches!(root, Root::Java(java) if java.archive.starts_with(source));
                if !source.exists() && target.extension().is_some_and(|extension| extension != "d")
                {
                    Err(Problem::Missing(source.clone()))
                } else if is_empty && is_read {
                    Ok(())
                } else if is_empty {
                    self.write(target, PathStorage::Volume, root)
                } else if is_read || has_archive || source.is_file() {
                    self.mount(source, target, root)
                } else {
                    Err(Problem::AmbiguousVolume(source.clone()))
                }
            }
            Source::Host(path) if is_read || path.extension().is_some() => {
                Err(Problem::HostPath(path.clone()))
            }
            Source::Host(_) | Source::Named(_) => self.write(target, PathStorage::Volume, root),
        }
    }

    fn write(
        &mut self,
        target: &Path,
        storage: PathStorage,
        root: Root<'_>,
    ) -> Result<(), Problem> {
        // The slash marks a directory whose name has a dot.
        let key = format!(
            "{}{}",
            target.display(),
            if target.extension().is_some() {
                "/"
            } else {
                ""
            }
        );
        Location::parse_in(&key, matches!(root, Root::Image).then_some("/"))
            .map_err(|error| Problem::Path(key.clone(), error))?;
        self.paths.insert(key, storage);
        Ok(())
    }

    fn mount(&mut self, source: &Path, target: &Path, root: Root<'_>) -> Result<(), Problem> {
        let mut places = vec![target.to_owned()];
        if let Root::Java(java) = root {
            if source == java.archive {
                return Ok(());
            }
            if java.archive.starts_with(source) || target == java.workdir {
                let others = children(source)
                    .into_iter()
                    .filter(|path| !is_temporary(path));
                let mut others = others
                    .filter(|path| path.extension().is_none_or(|extension| extension != "jar"));
                return others.try_for_each(|path| {
                    self.mount(
                        &path,
                        &target.join(path.file_name().unwrap_or_default()),
                        root,
                    )
                });
            }
            // A JVM of the hosts has another working directory, in which Spring looks for `config`.
            places.extend(
                target
                    .strip_prefix(&java.workdir)
                    .map(|relative| Path::new(WORKDIR).join(relative)),
            );
        }

        let count = self.mounts.len();
        let mut refusal = None;
        for place in places.iter().map(|place| place.display().to_string()) {
            match mount_target(&place, matches!(root, Root::Image).then_some("/")) {
                Ok(_) => drop(self.mounts.insert(place, source.to_owned())),
                Err(error) => refusal = Some(Problem::Path(place, error)),
            }
        }
        refusal
            .filter(|_| self.mounts.len() == count)
            .map_or(Ok(()), Err)
    }
}

/// The first volume that holds lasting files of `container`, and that `other` has too.
pub(crate) fn shared_volume(
    container: &Container,
    storage: &Storage,
    other: &Container,
) -> Option<String> {
    let is_lasting = |volume: &&Volume| {
        let mut paths = storage.paths.iter();
        paths.any(|(path, kind)| *kind == PathStorage::Volume && Path::new(path) == volume.target)
    };
    let mut lasting = container.volumes.iter().filter(is_lasting);
    let shared = lasting.find(|volume| {
        other
            .volumes
            .iter()
            .any(|theirs| theirs.source == volume.source)
    })?;
    Some(shared.target.display().to_string())
}
