//! Runs a manifest's documents through the API's offline admission.
//!
//! All errors are reported together, except that decoding stops at the first type error of each document.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use dujiang_api::host::HostSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::{Document, Kind, Registry, ResourceSet};
use dujiang_types::FieldError;
use dujiang_types::validation::suggestion;
use jiff::Timestamp;
use serde_json::Value;

use super::checks::{Checker, Checks};
use super::diagnostics::InvalidManifest;
use super::model::{ControlPlane, Manifest};
use super::resource_file::ResourceFile;

impl Manifest {
    /// Reads the platform manifest in `file`, and validates it offline as thoroughly as `checks` says. Fails with all
    /// errors found, each with its position in the file.
    pub fn read(file: &Path, checks: Checks) -> Result<Self, InvalidManifest> {
        load(&ResourceFile::read(file)?, checks)
    }

    /// Parses and validates a platform manifest from YAML text. `file` is not read, and only names the source in error
    /// messages.
    pub fn parse(file: &Path, source: &str, checks: Checks) -> Result<Self, InvalidManifest> {
        load(&ResourceFile::parse(file, source)?, checks)
    }
}

fn load(file: &ResourceFile, checks: Checks) -> Result<Manifest, InvalidManifest> {
    let Some((first, others)) = file
        .documents
        .split_first()
        .filter(|(first, _)| first["kind"] == SettingsSpec::KIND)
    else {
        let message =
            "a manifest starts with the platform's Settings; see examples/two-regions.yaml";
        return Err(file.invalid(vec![(0, FieldError::new("kind", message))]));
    };

    let mut loader = Loader {
        registry: registry(),
        ..Loader::default()
    };
    loader.admit(0, &with_production(first, others));
    let (platform, settings) = specs::<_, SettingsSpec>(&loader.resources)
        .pop_first()
        .unzip();
    let settings = settings.unwrap_or_default();

    for (index, input) in (1..).zip(others) {
        let completed = settings.with_defaults(input["kind"].as_str().unwrap_or_default(), input);
        loader.admit(index, completed.as_ref().unwrap_or(input));
    }

    let Loader {
        resources,
        mut checker,
        ..
    } = loader;
    let Some(platform) = platform else {
        return Err(file.invalid(checker.errors));
    };

    checker.has_skipped_documents = resources.len() < file.documents.len();
    let manifest = Manifest {
        platform,
        control: settings
            .control
            .listen
            .map_or(ControlPlane::Replicated, ControlPlane::Single),
        settings,
        data_centers: specs(&resources),
        declared_hosts: specs(&resources),
        applications: specs(&resources),
        units: specs(&resources),
        resources,
        source: file.source.clone(),
    };

    let errors = checker.run(&manifest, checks);
    if errors.is_empty() {
        Ok(manifest)
    } else {
        Err(file.invalid(errors))
    }
}

/// Adds `production: true` to the `settings` of an installation on servers, unless they have that field. A manifest without
/// hosts is for `dujiang up`, which is for development.
fn with_production(settings: &Value, others: &[Value]) -> Value {
    let is_server =
        |other: &Value| other["kind"] == HostSpec::KIND && other["spec"]["witness"] != true;

    let mut settings = settings.clone();
    if others.iter().any(is_server)
        && let Some(Value::Object(spec)) = settings.get_mut("spec")
    {
        spec.entry("production").or_insert(Value::Bool(true));
    }
    settings
}

/// Builds the registry of the resource kinds that a platform manifest may contain, which validates their documents
/// offline.
pub(crate) fn registry() -> Registry {
    let mut registry = dujiang_iaas::kinds::registry();
    dujiang_release::register(&mut registry);
    dujiang_standards::register(&mut registry);
    registry
}

/// Extracts the typed specs of all resources of kind `K` from a list of documents, by id. A document that cannot be
/// decoded is skipped.
pub(crate) fn specs<I: FromStr + Ord, K: Kind>(resources: &[Document]) -> BTreeMap<I, K> {
    resources
        .iter()
        .filter(|resource| resource.kind == K::KIND)
        .filter_map(|resource| {
            Some((
                resource.id().parse().ok()?,
                resource.typed::<K>().ok()?.spec,
            ))
        })
        .collect()
}

#[derive(Default)]
struct Loader {
    registry: Registry,
    admitted: ResourceSet,
    /// The resource documents of the manifest that could be decoded so far, without duplicates.
    resources: Vec<Document>,
    checker: Checker,
}

impl Loader {
    /// Validates the manifest's document at `index` against the documents before it, as the API server would, and adds
    /// it to the loaded resources with its defaults. Errors are collected in the checker instead of being returned.
    fn admit(&mut self, index: usize, input: &Value) {
        let word = input["kind"].as_str().unwrap_or_default();
        let Some(kind) = self.registry.find(word) else {
            let known = self.registry.iter().map(|kind| kind.info.kind.as_str());
            let message = format!(
                "{word} is not a kind that a manifest can have{}",
                suggestion(word, known)
            );
            return self.checker.add(index, "kind", message);
        };
        if !kind.secret_fields.is_empty() {
            let message = "a manifest is kept in plain text; use `dujiang secret set`";
            return self.checker.add(index, "kind", message);
        }

        let name = input["metadata"]["name"].as_str().unwrap_or_default();
        let id = kind.scope_of(input).id_of(name);
        if !self.checker.define(&kind.key(&id), index) {
            return;
        }

        if let Err(errors) = self
            .registry
            .apply(&mut self.admitted, input, Timestamp::now())
        {
            self.checker
                .errors
                .extend(errors.into_iter().map(|error| (index, error)));
        }

        let admitted = self.admitted.document(&kind.info.kind, &id);
        if let Some(document) = admitted.filter(|document| !document.spec.is_null()) {
            self.checker
                .check_discarded(index, "spec", &input["spec"], &document.spec);
            self.resources.push(document.clone());
        }
    }
}
