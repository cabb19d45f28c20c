//! Three-way merge of the manifest into the live resources.
//!
//! The control store is the source of truth. `dujiang up` writes only the fields in which the manifest differs from the
//! manifest that was applied last, so a restart never reverts a change made through the API. Lists are replaced as a
//! whole.
//!
//! For example, the last applied manifest has `instances: 1`, and an operator has scaled the application to 3. If the
//! manifest still says 1, the 3 is preserved. If the manifest now says 2, the value becomes 2.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::archive::{ARCHIVE_REPOSITORY, ArchiveSchedule};
use dujiang_api::backup::{BackupRepositorySpec, BackupSchedule, DEFAULT_REPOSITORY};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::{Host, HostSpec, HostStatus};
use dujiang_api::operation::OperationSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _, Object};
use dujiang_client::{Client, Error, Precondition};
use dujiang_local::data_dir::{DataDir, MANIFEST_FILE, is_installed_host};
use dujiang_service::files;
use dujiang_types::{Code, Failure, PlatformId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::batch::validate_batch;
use crate::manifest::{Manifest, registry, specs};

const LAST_APPLIED_FILE: &str = "last-applied.json";
/// The directory, within the data directory, of the default backup repository. A local platform gets this repository
/// unless its manifest defines the default one.
const BACKUPS_DIR: &str = "backups";

/// The manifest as it was applied last, which is the base of the three-way merge.
#[derive(Debug, Default, Serialize, Deserialize)]
struct LastApplied {
    /// The time of the control store's last restore when the manifest was applied, or `None` if the store had never
    /// been restored.
    restored_at: Option<Timestamp>,
    /// The labels and spec of each resource as the last applied manifest declared it, by store key. A resource that has
    /// left the manifest but still exists keeps its entry.
    resources: BTreeMap<String, Content>,
}

/// Applies a manifest to the running platform, and describes each change to `report`. Only the fields that differ from
/// the manifest applied last are written, so changes made through the API are preserved. Returns the manifest with the
/// specs that are now in effect.
///
/// Fails before the first write if a resource would be invalid. Idempotent, so an interrupted call can be repeated.
pub(crate) async fn apply(
    client: &Client,
    manifest: &Manifest,
    data: &DataDir,
    report: impl Fn(&str),
) -> Result<Manifest, Failure> {
    let registry = registry();
    let desired = desired_resources(manifest, data)?;
    let desired: Vec<(&str, &Document)> = desired
        .iter()
        .filter_map(|resource| {
            Some((
                registry.find(&resource.kind)?.info.plural.as_str(),
                resource,
            ))
        })
        .collect();

    // Kinds that have left the manifest are read too, to report what stays.
    let mut plurals = BTreeSet::from([ApplicationSpec::PLURAL, UnitSpec::PLURAL]);
    plurals.extend(desired.iter().map(|(plural, _)| *plural));
    let live = live_resources(client, &plurals).await?;
    if live.is_empty() {
        data.remove(LAST_APPLIED_FILE)?;
    }
    let base: LastApplied = data.read(LAST_APPLIED_FILE)?.unwrap_or_default();
    let restored_at = client
        .platform_status()
        .await?
        .restored
        .map(|restored| restored.at);

    let mut plan = Plan {
        base: &base,
        live: &live,
        applied: LastApplied {
            restored_at,
            resources: BTreeMap::new(),
        },
        writes: Vec::new(),
        notes: Vec::new(),
    };
    for (plural, resource) in &desired {
        plan.add(plural, resource);
    }
    plan.check_omitted()?;
    let documents: Vec<Value> = plan
        .writes
        .iter()
        .map(|write| write.document.clone())
        .collect();
    validate_batch(client, &documents, None).await?;

    if !live.is_empty() {
        for note in &plan.notes {
            report(note);
        }
    }

    // While changes await approval, the manifest is not recorded as applied, so the next call requests what is missing.
    if send(client, &plan.writes, &report).await? {
        data.write(LAST_APPLIED_FILE, &plan.applied)?;

        // Saved only now, so that the next `up` never resumes with a rejected manifest.
        if !is_installed_host(data.path()) {
            let path = data.join(MANIFEST_FILE);
            files::write_durably(&path, manifest.source.as_bytes(), files::MODE_PUBLIC)
                .map_err(Failure::file("write", &path))?;
        }
    }

    let mut stored = live_resources(client, &plurals).await?;
    let resources: Vec<Document> = desired
        .iter()
        .filter_map(|(plural, resource)| stored.remove(&format!("{plural}/{}", resource.id())))
        .collect();
    let settings = specs::<PlatformId, SettingsSpec>(&resources).remove(&manifest.platform);

    Ok(Manifest {
        settings: settings.unwrap_or_else(|| manifest.settings.clone()),
        data_centers: specs(&resources),
        applications: specs(&resources),
        units: specs(&resources),
        ..manifest.clone()
    })
}

/// The resources that must exist: the manifest's resources, the simulated hosts, and on a local platform a default
/// backup repository. Settings, data centers, hosts and repositories come first, because other resources refer to them.
fn desired_resources(manifest: &Manifest, data: &DataDir) -> Result<Vec<Document>, Failure> {
    const FIRST_KINDS: [&str; 4] = [
        SettingsSpec::KIND,
        DataCenterSpec::KIND,
        HostSpec::KIND,
        BackupRepositorySpec::KIND,
    ];

    let hosts = manifest.hosts();
    let mut resources = manifest.resources.clone();
    resources.retain(|resource| {
        resource.kind != HostSpec::KIND || hosts.keys().any(|name| name.as_str() == resource.id())
    });
    for (name, spec) in hosts {
        if !manifest.declared_hosts.contains_key(&name) {
            resources.push(Host::new(name.as_str(), spec, HostStatus::default()).to_document());
        }
    }

    // Installed hosts share no directory.
    let has_repository = resources.iter().any(|resource| {
        resource.kind == BackupRepositorySpec::KIND && resource.id() == DEFAULT_REPOSITORY
    });
    if !has_repository && !is_installed_host(data.path()) {
        let path = data.join(BACKUPS_DIR);
        std::fs::create_dir_all(&path).map_err(Failure::file("create", &path))?;

        let spec = BackupRepositorySpec {
            path,
            identity: None,
            s3: None,
            schedule: BackupSchedule::default(),
            archive: ArchiveSchedule::default(),
            files: None,
        };
        let status = spec.initial_status(Timestamp::now());
        resources.push(
            Object::<BackupRepositorySpec>::new(DEFAULT_REPOSITORY, spec, status).to_document(),
        );
    }

    resources.sort_by_key(|resource| {
        let rank = FIRST_KINDS.iter().position(|kind| resource.kind == *kind);
        // Otherwise a new platform would start its archive in `default`, and then refuse the repository `archive`.
        let is_archive =
            resource.kind == BackupRepositorySpec::KIND && resource.id() == ARCHIVE_REPOSITORY;
        (rank.unwrap_or(FIRST_KINDS.len()), !is_archive)
    });
    Ok(resources)
}

/// Fetches all resources of the kinds in `plurals` from the API, as a map from store key to document.
async fn live_resources(
    client: &Client,
    plurals: &BTreeSet<&str>,
) -> Result<BTreeMap<String, Document>, Failure> {
    let mut live = BTreeMap::new();
    for plural in plurals {
        for item in client.dynamic(plural).list(None).await? {
            let resource: Document = serde_json::from_value(item)
                .map_err(|error| Failure::because(format!("cannot decode the {plural}"), &error))?;
            live.insert(format!("{plural}/{}", resource.id()), resource);
        }
    }

    Ok(live)
}

/// Sends a manifest's planned resource writes to the API in order. Returns true if all have taken effect, and false if
/// some await approval or depend on one that does; these are passed to `report`.
async fn send(client: &Client, writes: &[Write], report: &dyn Fn(&str)) -> Result<bool, Failure> {
    let mut is_complete = true;
    for Write {
        plural,
        id,
        document,
        precondition,
    } in writes
    {
        match client
            .dynamic(plural)
            .put(id, document, *precondition)
            .await
        {
            Ok(response) if response["kind"] == OperationSpec::KIND => {
                let operation = response["metadata"]["name"].as_str().unwrap_or_default();
                report(&format!(
                    "{plural}/{id} awaits approval: dujiang approve {operation}"
                ));
            }
            Ok(_) => continue,
            // The write was already requested earlier, or depends on a resource that awaits approval.
            Err(Error::Problem(problem))
                if problem.code == Code::AwaitingApproval
                    || (!is_complete && problem.code == Code::RequestInvalid) =>
            {
                report(&format!(
                    "{plural}/{id} is not applied yet: {}",
                    problem.detail
                ));
            }
            Err(error) => return Err(error.into()),
        }
        is_complete = false;
    }

    Ok(is_complete)
}

/// The parts of a resource that take part in the three-way merge of a manifest: its labels and its spec.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Content {
    labels: Value,
    spec: Value,
}

impl Content {
    fn of(resource: &Document) -> Self {
        Self {
            labels: json!(resource.metadata.labels),
            spec: resource.spec.clone(),
        }
    }
}

struct Write {
    plural: String,
    id: String,
    document: Value,
    precondition: Option<Precondition>,
}

struct Plan<'a> {
    base: &'a LastApplied,
    live: &'a BTreeMap<String, Document>,
    applied: LastApplied,
    writes: Vec<Write>,
    notes: Vec<String>,
}

impl Plan<'_> {
    /// Merges one resource of the manifest with its live version, and adds a write to the plan if the result differs. A
    /// resource that was deleted through the API, and is unchanged in the manifest, is not created again unless the
    /// control store was restored since.
    fn add(&mut self, plural: &str, resource: &Document) {
        let key = format!("{plural}/{}", resource.id());
        let file = Content::of(resource);
        self.applied.resources.insert(key.clone(), file.clone());

        let base = self.base.resources.get(&key);
        let live = self.live.get(&key).map(Content::of);
        let merged = if let Some(live) = &live {
            let base_spec = base.map_or(&live.spec, |base| &base.spec);
            // Admission adds labels of its own, which are neither removed nor worth a note.
            let base_labels = base.map_or(&Value::Null, |base| &base.labels);
            Content {
                labels: merge("", base_labels, &file.labels, &live.labels, &mut Vec::new()),
                spec: merge(
                    &format!("{key} spec"),
                    base_spec,
                    &file.spec,
                    &live.spec,
                    &mut self.notes,
                ),
            }
        } else if base == Some(&file) && self.base.restored_at == self.applied.restored_at {
            // The resource was deleted on purpose. After a restore of the store it would be created again, because it
            // could be missing only for being newer than the backup.
            self.notes.push(format!(
                "skipped {key}: it was deleted; `dujiang apply` creates it again"
            ));
            return;
        } else {
            self.notes.push(format!("created {key}"));
            file
        };

        if live.as_ref() != Some(&merged) {
            let metadata = json!({"name": resource.name(), "scope": resource.scope(), "labels": merged.labels});
            self.writes.push(Write {
                plural: plural.to_owned(),
                id: resource.id().to_owned(),
                document: json!({"kind": resource.kind, "metadata": metadata, "spec": merged.spec}),
                precondition: live.is_none().then_some(Precondition::Absent),
            });
        }
    }

    /// Handles resources that were removed from the manifest but still exist: they are preserved, with a note. An
    /// omitted data center is an error, because it would lose its agent.
    fn check_omitted(&mut self) -> Result<(), Failure> {
        for (key, content) in &self.base.resources {
            if self.applied.resources.contains_key(key) || !self.live.contains_key(key) {
                continue;
            }

            if let Some(dc) = key.strip_prefix(&DataCenterSpec::key("")) {
                return Err(Failure::rejected(format!(
                    "the manifest omits data center {dc}, which still exists"
                ))
                .hint(format!(
                    "start without -f, vacate it, and run `dujiang host drain {dc}`, `dujiang delete host {dc}` and `dujiang delete datacenter {dc}` first"
                )));
            }

            // Keep the entry as the merge base, in case a later manifest has the resource again.
            self.applied.resources.insert(key.clone(), content.clone());
            self.notes.push(format!(
                "preserved {key}: removing it from the manifest does not delete it"
            ));
        }
        Ok(())
    }
}

/// Merges one JSON value three ways, field by field: `file` is from the new manifest, `base` from the manifest applied
/// last, and `live` from the control store. `file` wins where it differs from `base`, and `live` elsewhere. Null stands
/// for an absent field. Appends a line to `notes` for each field in which `file` and `live` differ.
fn merge(path: &str, base: &Value, file: &Value, live: &Value, notes: &mut Vec<String>) -> Value {
    if let (Value::Object(file_fields), Value::Object(live_fields)) = (file, live) {
        let names: BTreeSet<&String> = file_fields.keys().chain(live_fields.keys()).collect();
        let fields = names.into_iter().map(|name| {
            (
                name.clone(),
                merge(
                    &format!("{path}.{name}"),
                    &base[name],
                    &file[name],
                    &live[name],
                    notes,
                ),
            )
        });

        return fields.filter(|(_, value)| !value.is_null()).collect();
    }
    if file == live {
        live.clone()
    } else if file == base {
        // The platform fills in the identity of a backup repository, so that value is nobody's change.
        if !(file.is_null() && path.ends_with("spec.identity")) {
            notes.push(format!(
                "preserved {path}: {live} (the manifest has {file})"
            ));
        }
        live.clone()
    } else {
        notes.push(format!("changed {path}: {live} -> {file}"));
        file.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_wins_only_where_it_changed() {
        let base =
            json!({"port": 1, "instances": 1, "args": ["a"], "env": {"OLD": "1", "UNSET": "1"}});
        let file = json!({"port": 2, "instances": 1, "args": ["b"], "env": {"UNSET": "1"}});
        let live =
            json!({"port": 1, "instances": 3, "args": ["c"], "env": {"OLD": "1", "NEW": "1"}});
        let mut notes = Vec::new();
        let merged = merge("spec", &base, &file, &live, &mut notes);
        assert_eq!(
            merged,
            json!({"port": 2, "instances": 3, "args": ["b"], "env": {"NEW": "1"}})
        );
        assert_eq!(
            notes[4..],
            [
                "preserved spec.instances: 3 (the manifest has 1)",
                "changed spec.port: 1 -> 2"
            ]
        );
        assert_eq!(
            merge("spec", &base, &file, &merged, &mut notes),
            merged,
            "a repetition changes nothing"
        );
    }

    /// Admission refuses a move that omits the identity.
    #[test]
    fn repository_in_a_moved_data_directory_states_its_identity() {
        let base = json!({"path": "/old/backups"});
        let file = json!({"path": "/new/backups"});
        let live = json!({"path": "/old/backups", "identity": "ours"});
        assert_eq!(
            merge("spec", &base, &file, &live, &mut Vec::new()),
            json!({"path": "/new/backups", "identity": "ours"})
        );
    }

    fn plan<'a>(base: &'a LastApplied, live: &'a BTreeMap<String, Document>) -> Plan<'a> {
        Plan {
            base,
            live,
            applied: LastApplied::default(),
            writes: Vec::new(),
            notes: Vec::new(),
        }
    }

    #[test]
    fn recreates_missing_resource_only_after_restore() {
        let mut unit = Document::default();
        unit.metadata.name = "u".to_owned();
        let base = LastApplied {
            restored_at: None,
            resources: [("units/u".to_owned(), Content::of(&unit))].into(),
        };
        let live = BTreeMap::new();
        let mut plan = plan(&base, &live);
        plan.add("units", &unit);
        assert!(plan.writes.is_empty());

        plan.applied.restored_at = Some(Timestamp::UNIX_EPOCH);
        plan.add("units", &unit);
        assert_eq!(plan.writes.len(), 1);
    }

    #[test]
    fn rejects_omitted_live_data_center() {
        let base = LastApplied {
            restored_at: None,
            resources: [("datacenters/a".to_owned(), Content::default())].into(),
        };
        let live = [("datacenters/a".to_owned(), Document::default())].into();
        assert!(
            plan(&base, &live)
                .check_omitted()
                .unwrap_err()
                .message()
                .contains("omits data center a")
        );

        plan(&base, &BTreeMap::new()).check_omitted().unwrap();
    }
}
