//! Parses a manifest and runs its resources through the API's offline admission.
//!
//! All semantic errors are reported together. Decoding stops at the first type error of each resource,
//! and a type error outside the resources is reported alone.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::SocketAddr;
use std::path::Path;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::config::AccessSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::ids::check_name;
use dujiang_api::platform::DataCenterSpec;
use dujiang_api::resource::API_VERSION;
use dujiang_api::unit::FailoverPolicy;
use dujiang_api::validation::{decode, join};
use dujiang_api::{DcId, Document, DynKind, FieldError, Kind, ResourceSet, Scope};
use dujiang_iaas::kinds;
use dujiang_pki::IssuancePolicy;
use dujiang_yaml::stringify_numbers;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::checks::{Checker, Checks};
use super::diagnostics::InvalidManifest;
use super::model::{ControlPlane, Manifest};
use super::schema::{Entry, ManifestFile, StoreKind};

const BYTES_MAX: u64 = 1 << 20;

impl Manifest {
    /// Reads and validates a manifest of at most 1 MiB.
    pub fn read(file: &Path, checks: Checks) -> Result<Self, InvalidManifest> {
        let mut source = String::new();
        let read = std::fs::File::open(file)
            .and_then(|file| file.take(BYTES_MAX + 1).read_to_string(&mut source));
        let message = match read {
            Ok(length) if length as u64 <= BYTES_MAX => return Self::parse(file, &source, checks),
            Ok(_) => format!("the file is larger than {BYTES_MAX} bytes"),
            Err(error) => format!("cannot read the file: {error}"),
        };

        Err(InvalidManifest::at(file, "", 0, message))
    }

    /// Validates YAML text. `file` is used only in diagnostics.
    pub fn parse(file: &Path, source: &str, checks: Checks) -> Result<Self, InvalidManifest> {
        let source = source.trim_start_matches('\u{feff}');
        let options = serde_saphyr::options! { strict_booleans: true, with_snippet: false };
        let root: Value =
            serde_saphyr::from_str_with_options(source, options).map_err(|error| {
                let offset = error
                    .location()
                    .map_or(0, |location| location.span().offset());
                let message = error.render_with_formatter(&serde_saphyr::UserMessageFormatter);
                InvalidManifest::at(file, source, offset, format!("invalid YAML: {message}"))
            })?;

        load(&root, source, checks).map_err(|errors| InvalidManifest::new(file, source, errors))
    }
}

fn load(root: &Value, source: &str, checks: Checks) -> Result<Manifest, Vec<FieldError>> {
    let file: ManifestFile = decode("", root).map_err(|error| vec![error])?;
    let control = match (file.control.store, file.control.listen) {
        (Some(StoreKind::Etcd), _) => ControlPlane::Replicated,
        (_, Some(address)) => ControlPlane::Single(address),
        (_, None) => {
            let message =
                "is required unless `store` is etcd; for example 127.0.1.1:7000".to_owned();
            return Err(vec![FieldError {
                field: "control.listen".to_owned(),
                message,
            }]);
        }
    };
    // By default the console shares the API's host, unless that would expose plain HTTP.
    let console_host = file
        .control
        .listen
        .filter(|api| file.console.tls.is_some() || api.ip().is_loopback());
    let default_console = console_host.map(|api| SocketAddr::new(api.ip(), HostSpec::PORT_CONSOLE));
    let lifetime_s = file
        .identities
        .as_ref()
        .map(|identities| identities.lifetime.0);
    let unit_defaults = json!({"failover": file.production.then_some(FailoverPolicy::Strict)});

    let mut loader = Loader::default();
    // Units refer to backup repositories, and the other resources to units.
    let repositories = loader.resources(&file.resources, true);
    let mut manifest = Manifest {
        platform: file.platform.clone(),
        control,
        console: file.console.listen.or(default_console),
        console_tls: file.console.tls.clone(),
        evidence: file
            .evidence
            .as_ref()
            .map(|evidence| evidence.signature_algorithm)
            .unwrap_or_default(),
        oidc: file.auth.as_ref().map(|auth| auth.oidc.clone()),
        access: AccessSpec {
            policies: file.access.as_ref().map(|access| access.policies.clone()),
            production: file.production,
            approve_moves: file.approve_moves,
        },
        identities: lifetime_s.map_or_else(IssuancePolicy::default, |lifetime_s| IssuancePolicy {
            lifetime_s,
        }),
        data_centers: loader.data_centers(&file),
        declared_hosts: loader.list("hosts", &file.hosts, &Value::Null),
        applications: loader.list("applications", &file.applications, &Value::Null),
        units: loader.list("units", &file.units, &unit_defaults),
        resources: [repositories, loader.resources(&file.resources, false)].concat(),
        documents: loader.documents,
        launchers: loader.launchers,
        witness: file.witness.clone(),
        member_names: [].into(),
        source: source.to_owned(),
    };
    manifest.member_names = manifest.all_member_names();
    let errors = loader.checker.run(&file, &manifest, checks);
    if errors.is_empty() {
        Ok(manifest)
    } else {
        Err(errors)
    }
}

/// Converts manifest entries into specs and API documents.
#[derive(Default)]
struct Loader {
    admitted: ResourceSet,
    documents: Vec<Value>,
    launchers: BTreeMap<DcId, Vec<String>>,
    checker: Checker,
}

impl Loader {
    fn data_centers(&mut self, file: &ManifestFile) -> BTreeMap<DcId, DataCenterSpec> {
        if file.regions.is_empty() {
            self.checker.add("regions", "must not be empty");
        }

        let mut specs = BTreeMap::new();
        for (index, region) in file.regions.iter().enumerate() {
            self.checker.define(
                format!("regions/{}", region.name),
                &format!("regions[{index}]"),
            );

            let path = format!("regions[{index}].data_centers");
            let mut entries = region.data_centers.clone();
            for (index, entry) in entries.iter_mut().enumerate() {
                if entry
                    .insert("region".to_owned(), json!(region.name))
                    .is_some()
                {
                    self.checker.add(
                        format!("{path}[{index}].region"),
                        "is set by the enclosing region; remove it",
                    );
                }

                let Some(launcher) = entry.remove("launcher") else {
                    continue;
                };

                let launcher = self.decode(
                    &format!("{path}[{index}].launcher"),
                    &stringify_numbers(launcher),
                );
                let name = entry
                    .get("name")
                    .and_then(|name| name.as_str()?.parse().ok());
                self.launchers.extend(name.zip(launcher));
            }

            if entries.is_empty() {
                self.checker.add(path.as_str(), "must not be empty");
            }
            specs.append(&mut self.list(
                &path,
                &entries,
                &json!({"telemetry": file.telemetry, "timing": file.timing}),
            ));
        }

        self.launchers.extend(
            file.witness
                .iter()
                .map(|witness| (witness.name.clone(), witness.launcher.clone())),
        );
        self.launchers.retain(|_, launcher| !launcher.is_empty());
        specs
    }

    /// Loads the entries at `path`. `defaults` holds the fields that they inherit from the top level.
    fn list<I, K>(&mut self, path: &str, entries: &[Entry], defaults: &Value) -> BTreeMap<I, K>
    where
        I: DeserializeOwned + Ord,
        K: Kind,
    {
        let registry = kinds::registry();
        let load = |(index, entry)| {
            let document = self.entry(
                registry.find(K::KIND)?,
                &format!("{path}[{index}]"),
                entry,
                defaults,
            )?;
            Some((
                decode("", &json!(document.name())).ok()?,
                document.typed::<K>().ok()?.spec,
            ))
        };

        let specs: BTreeMap<I, K> = entries.iter().enumerate().filter_map(load).collect();
        self.checker.has_skipped_entries |= specs.len() < entries.len();
        specs
    }

    /// Admits either the backup repositories or all other entries.
    fn resources(&mut self, entries: &[Entry], repositories: bool) -> Vec<Document> {
        let registry = kinds::registry();
        let built_in = dujiang_api::kinds::registry();
        let allowed = registry.iter().filter(|DynKind { info, .. }| {
            info.kind == BackupRepositorySpec::KIND
                || (info.writable && built_in.get(&info.plural).is_none())
        });
        let is_selected = |(_, entry): &(usize, &Entry)| {
            entry
                .get("kind")
                .is_some_and(|kind| kind == BackupRepositorySpec::KIND)
                == repositories
        };

        let load = |(index, entry): (usize, &Entry)| {
            let path = format!("resources[{index}]");
            let mut entry = entry.clone();
            let word = entry.remove("kind").unwrap_or_default();
            let Some(kind) = allowed.clone().find(|kind| word == kind.info.kind) else {
                let names = join(allowed.clone().map(|kind| &kind.info.kind));
                self.checker
                    .add(format!("{path}.kind"), format!("must be one of {names}"));
                return None;
            };

            self.entry(kind, &path, &entry, &Value::Null)
        };

        entries
            .iter()
            .enumerate()
            .filter(is_selected)
            .filter_map(load)
            .collect()
    }

    /// Admits one entry. Returns `None` if it is a duplicate or cannot be decoded.
    fn entry(
        &mut self,
        kind: &DynKind,
        path: &str,
        entry: &Entry,
        defaults: &Value,
    ) -> Option<Document> {
        let mut spec = defaults.as_object().cloned().unwrap_or_default();
        spec.retain(|_, value| !value.is_null());
        for (field, value) in entry.clone() {
            let is_text = matches!(field.as_str(), "args" | "env" | "slots");
            spec.insert(
                field,
                if is_text {
                    stringify_numbers(value)
                } else {
                    value
                },
            );
        }

        let name: String = self.decode(
            &format!("{path}.name"),
            &spec.remove("name").unwrap_or_default(),
        )?;
        check_name(&name)
            .map_err(|error| self.checker.add(format!("{path}.name"), error.to_string()))
            .ok()?;
        // The manifest's own applications and units are in the built-in environment.
        let mut metadata = json!({"name": name});
        let mut id = name.clone();
        if kind.access.is_tenant_owned()
            && let Some(value) = spec.remove("scope")
        {
            let scope: Scope = self.decode(&format!("{path}.scope"), &value)?;
            id = scope.id_of(&name);
            metadata["scope"] = value;
        }

        if !self.checker.define(kind.key(&id), path) {
            return None;
        }

        // Translates a path in the API document into a path in the manifest.
        let relocate = |FieldError { field, message }| {
            let field = field.split_once('.').map_or("", |(_, field)| field);
            let head = field.split(['.', '[']).next().unwrap_or_default();
            let inherited = !entry.contains_key(head) && defaults.get(head).is_some();
            let field = if inherited {
                field.to_owned()
            } else {
                format!("{path}.{field}")
            };

            FieldError {
                field: field.trim_end_matches('.').to_owned(),
                message,
            }
        };

        let document = json!({"apiVersion": API_VERSION, "kind": kind.info.kind, "metadata": metadata, "spec": spec});
        let errors = kinds::registry()
            .apply(&mut self.admitted, &document, Timestamp::now())
            .err();
        self.checker
            .errors
            .extend(errors.into_iter().flatten().map(relocate));

        let admitted = self
            .admitted
            .document(&kind.info.kind, &id)
            .filter(|document| !document.spec.is_null())?
            .clone();
        self.checker
            .check_discarded(path, &document["spec"], &admitted.spec);
        self.documents.push(document);

        Some(admitted)
    }

    fn decode<T: DeserializeOwned>(&mut self, path: &str, value: &Value) -> Option<T> {
        decode(path, value)
            .map_err(|error| self.checker.errors.push(error))
            .ok()
    }
}
