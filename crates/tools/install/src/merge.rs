//! Three-way merge of the manifest into the live resources.
//!
//! The control store is the source of truth. `up` writes only the fields in which the manifest differs from the one it
//! applied last, so a restart never reverts a change made through the API. Lists are replaced as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use dujiang_api::backup::{BackupRepositorySpec, DEFAULT_REPOSITORY};
use dujiang_api::host::HostSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::{ApplicationSpec, DataCenterSpec};
use dujiang_api::status::Status;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Code, Kind, Scope};
use dujiang_client::{Client, Error, Precondition};
use dujiang_service::files;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::batch::validate_batch;
use crate::data_dir::{ACCESS_FILE, DataDir, MANIFEST_FILE, OIDC_FILE, is_installed_host};
use crate::failure::Failure;
use crate::manifest::Manifest;

const LAST_APPLIED_FILE: &str = "last-applied.json";
/// The default backup repository, unless the manifest defines one.
const BACKUPS_DIR: &str = "backups";

/// The base of the merge.
#[derive(Debug, Default, Serialize, Deserialize)]
struct LastApplied {
    /// When the store that received the manifest had been restored from a backup, if ever.
    restored_at: Option<Timestamp>,
    /// The manifest's specs by store key.
    specs: BTreeMap<String, Value>,
}

/// Applies the manifest's changes and reports them. Returns the manifest with the specs that are now in effect.
///
/// Fails before the first write if a resource would be invalid. Idempotent, so an interrupted call can be repeated.
pub(crate) async fn apply(
    client: &Client,
    manifest: &Manifest,
    data: &DataDir,
    report: impl Fn(&str),
) -> Result<Manifest, Failure> {
    let registry = dujiang_iaas::kinds::registry();
    let others: Vec<_> = manifest
        .resources
        .iter()
        .filter_map(|resource| Some((&registry.find(&resource.kind)?.info, resource)))
        .collect();
    let other_plurals = others
        .iter()
        .map(|(kind, _)| kind.plural.as_str())
        .collect();
    let live = live_specs(client, other_plurals).await?;
    if live.is_empty() {
        data.remove(LAST_APPLIED_FILE)?;
    }
    let base: LastApplied = data.read(LAST_APPLIED_FILE)?.unwrap_or_default();
    let restored_at = client
        .get::<Status>("/v1/status")
        .await?
        .restored
        .map(|restored| restored.at);

    let mut plan = Plan {
        base: &base,
        live: &live,
        applied: LastApplied {
            restored_at,
            specs: BTreeMap::new(),
        },
        writes: Vec::new(),
        notes: Vec::new(),
    };
    // Each kind refers to the kinds before it.
    let data_centers = plan.add(&manifest.data_centers)?;
    plan.add(&manifest.hosts())?;
    let (repositories, others): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(kind, _)| kind.kind == BackupRepositorySpec::KIND);
    let mut repositories: BTreeMap<_, _> = repositories
        .into_iter()
        .map(|(_, repository)| (repository.name(), repository.spec.clone()))
        .collect();
    // Installed hosts share no directory.
    if !repositories.contains_key(DEFAULT_REPOSITORY) && !is_installed_host(data.path()) {
        let path = data.join(BACKUPS_DIR);
        std::fs::create_dir_all(&path).map_err(Failure::file("create", &path))?;
        repositories.insert(DEFAULT_REPOSITORY, json!({"path": path}));
    }
    for (name, spec) in repositories {
        plan.add_one(
            BackupRepositorySpec::KIND,
            BackupRepositorySpec::PLURAL,
            &Scope::PLATFORM,
            name,
            &spec,
        );
    }
    let effective = Manifest {
        data_centers,
        applications: plan.add(&manifest.applications)?,
        units: plan.add(&manifest.units)?,
        ..manifest.clone()
    };
    for (kind, resource) in others {
        plan.add_one(
            &kind.kind,
            &kind.plural,
            resource.scope(),
            resource.name(),
            &resource.spec,
        );
    }
    plan.check_omitted()?;
    let documents: Vec<Value> = plan
        .writes
        .iter()
        .map(|write| write.document.clone())
        .collect();
    validate_batch(client, &documents).await?;

    if !live.is_empty() {
        for note in &plan.notes {
            report(note);
        }
    }
    if !send(client, &plan.writes, &report).await? {
        // The manifest is not recorded as applied, so the next call requests whatever is still missing.
        return Ok(Manifest {
            data_centers: stored(client, &manifest.data_centers).await?,
            applications: stored(client, &manifest.applications).await?,
            units: stored(client, &manifest.units).await?,
            ..effective
        });
    }

    data.write(LAST_APPLIED_FILE, &plan.applied)?;
    // Saved only now, so that the next `up` never resumes with a rejected manifest.
    let path = data.join(MANIFEST_FILE);
    files::write_durably(&path, manifest.source.as_bytes(), files::MODE_PUBLIC)
        .map_err(Failure::file("write", &path))?;
    Ok(effective)
}

/// The stored specs by `PLURAL/ID`, of the kinds of every manifest and of `other_plurals`.
async fn live_specs(
    client: &Client,
    other_plurals: Vec<&str>,
) -> Result<BTreeMap<String, Value>, Failure> {
    let plurals = [
        DataCenterSpec::PLURAL,
        HostSpec::PLURAL,
        ApplicationSpec::PLURAL,
        UnitSpec::PLURAL,
        BackupRepositorySpec::PLURAL,
    ]
    .into_iter();

    let mut live = BTreeMap::new();
    for plural in plurals.chain(other_plurals).collect::<BTreeSet<_>>() {
        for mut item in client.dynamic(plural).list(None).await? {
            let key = format!(
                "{plural}/{}",
                item["metadata"]["id"]
                    .as_str()
                    .or(item["metadata"]["name"].as_str())
                    .unwrap_or_default()
            );
            live.insert(key, item["spec"].take());
        }
    }

    Ok(live)
}

/// Sends the writes, and reports those that await approval. Returns whether all have taken effect.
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
            // It was requested before, or it depends on a resource that awaits approval.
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

/// The stored specs of those of the manifest's resources that exist.
async fn stored<I: Clone + Display + Ord, S: Kind>(
    client: &Client,
    specs: &BTreeMap<I, S>,
) -> Result<BTreeMap<I, S>, Failure> {
    let mut stored = BTreeMap::new();
    for id in specs.keys() {
        if let Some(resource) = client.resources::<S>().get_opt(&id.to_string()).await? {
            stored.insert(id.clone(), resource.spec);
        }
    }

    Ok(stored)
}

/// Writes the manifest's settings that control servers read from files.
pub(crate) fn write_settings(manifest: &Manifest, data: &DataDir) -> Result<(), Failure> {
    manifest.oidc.as_ref().map_or_else(
        || data.remove(OIDC_FILE),
        |oidc| data.write(OIDC_FILE, oidc),
    )?;
    data.write(ACCESS_FILE, &manifest.access)
}

struct Write {
    plural: String,
    id: String,
    document: Value,
    precondition: Option<Precondition>,
}

struct Plan<'a> {
    base: &'a LastApplied,
    live: &'a BTreeMap<String, Value>,
    applied: LastApplied,
    writes: Vec<Write>,
    notes: Vec<String>,
}

impl Plan<'_> {
    /// Plans the manifest's resources of one kind and returns their merged specs.
    fn add<I, S>(&mut self, specs: &BTreeMap<I, S>) -> Result<BTreeMap<I, S>, Failure>
    where
        I: Clone + Display + Ord,
        S: Kind,
    {
        let scope = Scope::built_in().truncate(S::LEVEL);
        let mut effective = BTreeMap::new();
        for (name, spec) in specs {
            let Some(merged) =
                self.add_one(S::KIND, S::PLURAL, &scope, &name.to_string(), &json!(spec))
            else {
                continue;
            };
            let spec = serde_json::from_value(merged)
                .map_err(|error| Failure::because(format!("cannot merge {name}"), &error))?;
            effective.insert(name.clone(), spec);
        }

        Ok(effective)
    }

    /// Returns the merged spec, or `None` for a resource that stays deleted.
    fn add_one(
        &mut self,
        kind: &str,
        plural: &str,
        scope: &Scope,
        name: &str,
        file: &Value,
    ) -> Option<Value> {
        let id = scope.id_of(name);
        let key = format!("{plural}/{id}");
        self.applied.specs.insert(key.clone(), file.clone());

        let base = self.base.specs.get(&key);
        let live = self.live.get(&key);
        let spec = if let Some(live) = live {
            merge(
                &format!("{key} spec"),
                base.unwrap_or(live),
                file,
                live,
                &mut self.notes,
            )
        } else if base == Some(file) && self.base.restored_at == self.applied.restored_at {
            // After a restore, in contrast, the resource may only be newer than the backup.
            self.notes.push(format!(
                "skipped {key}: it was deleted; `dujiang apply` creates it again"
            ));
            return None;
        } else {
            self.notes.push(format!("created {key}"));
            file.clone()
        };

        if live != Some(&spec) {
            let document =
                json!({"kind": kind, "metadata": {"name": name, "scope": scope}, "spec": spec});
            let precondition = live.is_none().then_some(Precondition::Absent);
            self.writes.push(Write {
                plural: plural.to_owned(),
                id,
                document,
                precondition,
            });
        }

        Some(spec)
    }

    /// Resources removed from the manifest stay. A data center would lose its agent, so that is an error.
    fn check_omitted(&mut self) -> Result<(), Failure> {
        for (key, spec) in &self.base.specs {
            if self.applied.specs.contains_key(key) || !self.live.contains_key(key) {
                continue;
            }

            if let Some(dc) = key.strip_prefix(&DataCenterSpec::key("")) {
                return Err(Failure::rejected(format!(
                    "the manifest omits data center {dc}, which still exists"
                ))
                .hint(format!(
                    "start without -f, vacate it, and run `dujiang delete host {dc}` and `dujiang delete datacenter {dc}` first"
                )));
            }

            // Still the base if a later manifest has the resource again.
            self.applied.specs.insert(key.clone(), spec.clone());
            self.notes.push(format!(
                "preserved {key}: removing it from the manifest does not delete it"
            ));
        }
        Ok(())
    }
}

/// Merges one value: `file` wins where it differs from `base`, and `live` elsewhere. Null stands for an absent field.
/// Appends a line to `notes` for each field in which `file` and `live` differ.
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
        notes.push(format!(
            "preserved {path}: {live} (the manifest has {file})"
        ));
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

    fn plan<'a>(base: &'a LastApplied, live: &'a BTreeMap<String, Value>) -> Plan<'a> {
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
        let spec = json!({"port": 1});
        let base = LastApplied {
            restored_at: None,
            specs: [("units/u".to_owned(), spec.clone())].into(),
        };
        let live = BTreeMap::new();
        let mut plan = plan(&base, &live);
        assert_eq!(
            plan.add_one("Unit", "units", &Scope::built_in(), "u", &spec),
            None
        );

        plan.applied.restored_at = Some(Timestamp::UNIX_EPOCH);
        assert_eq!(
            plan.add_one("Unit", "units", &Scope::built_in(), "u", &spec),
            Some(spec)
        );
        assert_eq!(plan.writes.len(), 1);
    }

    #[test]
    fn rejects_omitted_live_data_center() {
        let base = LastApplied {
            restored_at: None,
            specs: [("datacenters/a".to_owned(), json!({}))].into(),
        };
        let live = base.specs.clone();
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
