//! Translates a Compose file into what the platform needs: a `dujiang.yaml`, services, secrets and Nacos documents.
//!
//! Each entry of `services` is a *container* here, because a service is the platform's own MariaDB, Redis or Kafka.

mod container;
mod dockerfile;
mod documents;
mod engine;
mod error;
mod file;
mod java;
mod program;
mod project;
mod settings;
mod storage;
mod variables;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_standards::NacosExport;
use dujiang_types::AppId;

use crate::container::Container;
use crate::engine::Engine;
pub use crate::engine::Service;
pub use crate::error::{Problem, Untranslatable};
use crate::program::{Images, Program};

/// The choices of the user.
#[derive(Debug, Default)]
pub struct Options {
    /// The containers to leave out.
    pub skipped: Vec<String>,
    /// Archives of `docker save`. Without one, images come from their registries.
    pub images: Vec<PathBuf>,
    /// The Nacos namespace whose documents are imported.
    pub namespace: Option<String>,
    /// What follows an application's name in its hostname, such as `.localhost`.
    pub domain: String,
    /// The variables of the user's shell.
    pub variables: BTreeMap<String, String>,
    /// Whether no image is copied into the project.
    pub is_dry_run: bool,
}

/// The translation of a Compose file.
#[derive(Debug)]
pub struct Plan {
    /// The directory of `dujiang.yaml`, which holds the Compose file and all files that the applications need.
    pub root: PathBuf,
    /// The text of `dujiang.yaml`.
    pub project: String,
    /// The secrets of each application.
    pub secrets: BTreeMap<AppId, BTreeMap<String, String>>,
    /// The services that replace containers.
    pub services: Vec<Service>,
    /// The documents from the rows of Nacos's database.
    pub documents: NacosExport,
    /// The data ids that several applications read.
    pub shared: Vec<String>,
    /// What differs from Docker, for the user to read.
    pub notes: Vec<String>,
}

/// Translates the Compose file at `path`. The error names everything that cannot be translated.
pub fn translate(path: &Path, options: &Options) -> Result<Plan, Untranslatable> {
    let whole = |problem: Problem| Untranslatable(vec![(path.display().to_string(), problem)]);
    let file = file::read(path, &options.variables).map_err(whole)?;
    if let Some(name) = options
        .skipped
        .iter()
        .find(|name| !file.entries.contains_key(*name))
    {
        return Err(whole(Problem::UnknownContainer(name.clone())));
    }

    let (mut problems, mut notes) = (Vec::new(), Vec::new());
    let (mut services, mut programs, mut registries) = (Vec::new(), Vec::new(), Vec::new());
    let images = Images::new(&file, &options.images, options.is_dry_run).map_err(whole)?;
    for (name, entry) in file
        .entries
        .iter()
        .filter(|(name, _)| !options.skipped.contains(name))
    {
        if entry.fields.contains_key("profiles") {
            notes.push(format!(
                "{name}: left out, because it starts only in a profile"
            ));
            continue;
        }

        let mut own_notes = Vec::new();
        let translated = Container::read(name, entry, &file).and_then(|container| {
            match Engine::of(&container.base)? {
                Some(Engine::Nacos) => registries.push(container),
                Some(Engine::ZooKeeper) if file.has_kafka() => {
                    own_notes.push("left out, because Kafka needs no ZooKeeper here".to_owned());
                }
                Some(engine) => services.push(Service::new(engine, container, &mut own_notes)?),
                None => programs.push(Program::new(container, &images, &mut own_notes)?),
            }
            Ok(())
        });
        problems.extend(translated.err().map(|problem| (name.clone(), problem)));
        notes.extend(own_notes.iter().map(|note| format!("{name}: {note}")));
    }
    problems.extend(program::conflicts(&programs, &services));
    if !problems.is_empty() {
        return Err(Untranslatable(problems));
    }

    let (documents, shared) = documents::select(
        &services,
        &programs,
        options.namespace.as_deref(),
        &mut notes,
    )
    .map_err(whole)?;
    let root = project::root(&file.dir, &programs);
    let peers = project::Peers {
        programs: &programs,
        services: &services,
        registries: &registries,
    };
    let (project, secrets) =
        project::write(&file.name, &root, &peers, &options.domain).map_err(whole)?;
    Ok(Plan {
        root,
        project,
        secrets,
        services,
        documents,
        shared,
        notes,
    })
}
