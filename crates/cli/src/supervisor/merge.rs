//! Three-way merge of the manifest into the live resources.
//!
//! The control store is the source of truth. `up` writes only the fields in which the manifest differs from the one it
//! applied last, so a restart never reverts a change made through the API. Lists are replaced as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::Path;

use dujiang_agent::files;
use dujiang_control::Status;
use dujiang_types::Kind;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::report::Reporter;
use crate::client::{Client, Precondition};
use crate::commands::apply::{Intent, live_resources, validate_all};
use crate::failure::Failure;
use crate::manifest::Manifest;

/// `last-applied.json`: the base of the merge.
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
pub async fn apply(
    client: &Client,
    manifest: &Manifest,
    data: &Path,
    reporter: &Reporter,
) -> Result<Manifest, Failure> {
    let path = data.join("last-applied.json");
    let inaccessible = |e| Failure::because(format!("cannot access {}", path.display()), &e);
    let mut base: LastApplied = files::read_json(&path).map_err(inaccessible)?.unwrap_or_default();
    let live = live_resources(client).await?;
    if live.is_empty() {
        base = LastApplied::default();
        files::remove_file(&path).map_err(inaccessible)?;
    }
    let restored_at = client.get::<Status>("/v1/status").await?.restored.map(|restored| restored.at);

    let mut plan = Plan {
        base: &base,
        live: &live,
        applied: LastApplied { restored_at, specs: BTreeMap::new() },
        writes: Vec::new(),
        notes: Vec::new(),
    };
    // Each kind refers to the kinds before it.
    let effective = Manifest {
        data_centers: plan.add(Kind::DataCenter, &manifest.data_centers)?,
        applications: plan.add(Kind::Application, &manifest.applications)?,
        units: plan.add(Kind::Unit, &manifest.units)?,
        ..manifest.clone()
    };
    plan.check_omitted()?;
    validate_all(&live, plan.writes.iter().map(|write| (write.kind, write.name.as_str(), &write.spec)))?;

    if !live.is_empty() {
        for note in &plan.notes {
            reporter.note(note);
        }
    }
    for Write { kind, name, spec } in &plan.writes {
        let precondition = plan.live_spec(&kind.key(name)).is_none().then_some(Precondition::Absent);
        client.put(*kind, name, &Intent { labels: None, spec }, precondition).await?;
    }
    files::write_json(&path, &plan.applied).map_err(inaccessible)?;
    Ok(effective)
}

struct Write {
    kind: Kind,
    name: String,
    spec: Value,
}

struct Plan<'a> {
    base: &'a LastApplied,
    live: &'a [Value],
    applied: LastApplied,
    writes: Vec<Write>,
    notes: Vec<String>,
}

impl<'a> Plan<'a> {
    fn live_spec(&self, key: &str) -> Option<&'a Value> {
        let (kind, name) = key.split_once('/')?;
        self.live.iter().find(|item| item["kind"] == kind && item["name"] == name).map(|item| &item["spec"])
    }

    /// Plans the manifest's resources of one kind and returns their merged specs.
    fn add<I, S>(&mut self, kind: Kind, specs: &BTreeMap<I, S>) -> Result<BTreeMap<I, S>, Failure>
    where
        I: Clone + Display + Ord,
        S: Serialize + DeserializeOwned,
    {
        let mut effective = BTreeMap::new();
        for (name, spec) in specs {
            let Some(merged) = self.add_one(kind, name.to_string(), &json!(spec)) else { continue };
            let spec = serde_json::from_value(merged)
                .map_err(|e| Failure::because(format!("cannot merge {name}"), &e))?;
            effective.insert(name.clone(), spec);
        }
        Ok(effective)
    }

    /// Returns the merged spec, or `None` for a resource that stays deleted.
    fn add_one(&mut self, kind: Kind, name: String, file: &Value) -> Option<Value> {
        let key = kind.key(&name);
        self.applied.specs.insert(key.clone(), file.clone());
        let (base, live) = (self.base.specs.get(&key), self.live_spec(&key));
        let spec = if let Some(live) = live {
            merge(&format!("{key} spec"), base.unwrap_or(live), file, live, &mut self.notes)
        } else if base == Some(file) && self.base.restored_at == self.applied.restored_at {
            // After a restore, in contrast, the resource may only be newer than the backup.
            self.notes.push(format!("skipped {key}: it was deleted; `dujiang apply` creates it again"));
            return None;
        } else {
            self.notes.push(format!("created {key}"));
            file.clone()
        };
        if live != Some(&spec) {
            self.writes.push(Write { kind, name, spec: spec.clone() });
        }
        Some(spec)
    }

    /// Resources removed from the manifest stay. A data center would lose its agent, so that is an error.
    fn check_omitted(&mut self) -> Result<(), Failure> {
        for (key, spec) in &self.base.specs {
            if self.applied.specs.contains_key(key) || self.live_spec(key).is_none() {
                continue;
            }
            if let Some(dc) = key.strip_prefix(&Kind::DataCenter.key("")) {
                return Err(Failure::refused(format!(
                    "the manifest omits data center {dc}, which still exists"
                ))
                .hint(format!(
                    "start without -f, vacate it and run `dujiang delete datacenter {dc}` first"
                )));
            }
            // Still the base if a later manifest has the resource again.
            self.applied.specs.insert(key.clone(), spec.clone());
            self.notes.push(format!("kept    {key}: removing it from the manifest does not delete it"));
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
            (name.clone(), merge(&format!("{path}.{name}"), &base[name], &file[name], &live[name], notes))
        });
        return fields.filter(|(_, value)| !value.is_null()).collect();
    }
    if file == live {
        live.clone()
    } else if file == base {
        notes.push(format!("kept    {path}: {live} (the manifest has {file})"));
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
    fn the_file_wins_only_where_it_changed() {
        let base = json!({"port": 1, "instances": 1, "args": ["a"], "env": {"OLD": "1", "UNSET": "1"}});
        let file = json!({"port": 2, "instances": 1, "args": ["b"], "env": {"UNSET": "1"}});
        let live = json!({"port": 1, "instances": 3, "args": ["c"], "env": {"OLD": "1", "NEW": "1"}});
        let mut notes = Vec::new();
        let merged = merge("spec", &base, &file, &live, &mut notes);
        assert_eq!(merged, json!({"port": 2, "instances": 3, "args": ["b"], "env": {"NEW": "1"}}));
        assert_eq!(
            notes[4..],
            ["kept    spec.instances: 3 (the manifest has 1)", "changed spec.port: 1 -> 2"]
        );
        assert_eq!(merge("spec", &base, &file, &merged, &mut notes), merged, "a repetition changes nothing");
    }

    fn plan<'a>(base: &'a LastApplied, live: &'a [Value]) -> Plan<'a> {
        Plan { base, live, applied: LastApplied::default(), writes: Vec::new(), notes: Vec::new() }
    }

    #[test]
    fn a_missing_resource_is_recreated_only_after_a_restore() {
        let spec = json!({"port": 1});
        let base = LastApplied { restored_at: None, specs: [("units/u".to_owned(), spec.clone())].into() };
        let mut plan = plan(&base, &[]);
        assert_eq!(plan.add_one(Kind::Unit, "u".to_owned(), &spec), None);
        plan.applied.restored_at = Some(Timestamp::UNIX_EPOCH);
        assert_eq!(plan.add_one(Kind::Unit, "u".to_owned(), &spec), Some(spec));
        assert_eq!(plan.writes.len(), 1);
    }

    #[test]
    fn a_data_center_can_be_omitted_only_after_its_deletion() {
        let base = LastApplied { restored_at: None, specs: [("datacenters/a".to_owned(), json!({}))].into() };
        let live = [json!({"kind": "datacenters", "name": "a", "spec": {}})];
        assert!(plan(&base, &live).check_omitted().unwrap_err().message().contains("omits data center a"));
        plan(&base, &[]).check_omitted().unwrap();
    }
}
