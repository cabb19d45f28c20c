//! This version loads the records of every release in `tests/control/stores`, without losing a field.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dujiang_api::operation::Operation;
use dujiang_api::resource::unknown_fields::KnownPart;
use dujiang_control_core::Extensions;
use dujiang_control_core::cache::ResourceCache;
use dujiang_harness::recording_store::{SAMPLES, shape};
use dujiang_harness::server::all_services;
use dujiang_pki::testing::TestCa;
use dujiang_store::{Entry, Listing};
use dujiang_types::version::Build;
use dujiang_types::{Revision, tolerant};
use serde_json::{Value, json};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/stores");

fn read_records(file: &Path) -> Vec<(String, Value)> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// The types of all kinds and other records, by key prefix.
fn families(services: &Extensions) -> BTreeMap<String, KnownPart> {
    let kinds = services
        .kinds
        .iter()
        .map(|kind| (kind.key(""), kind.known_part));
    let others = services
        .records
        .iter()
        .map(|(prefix, known)| ((*prefix).to_owned(), *known));
    kinds.chain(others).collect()
}

/// Whether `loaded` has everything in `stored`. A later version may add fields.
fn keeps(loaded: &Value, stored: &Value) -> bool {
    match (loaded, stored) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .all(|(name, field)| keeps(&loaded[name], field)),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| keeps(new, old))
        }
        _ => loaded == stored,
    }
}

/// The reason why this version cannot use a stored record, or `None` if it can.
fn fault(services: &Extensions, key: &str, stored: &Value) -> Option<String> {
    let Some((_, known_part)) = families(services)
        .into_iter()
        .find(|(prefix, _)| key.starts_with(prefix.as_str()))
    else {
        return Some("no type is declared".to_owned());
    };

    let mut record = stored.clone();
    if let Err(error) = Build::RELEASE.decode(key, &mut record) {
        return Some(error.to_string());
    }
    match known_part(&record) {
        Err(error) => return Some(error.to_string()),
        Ok(loaded) if !keeps(&loaded, &record) => return Some(format!("it is read as {loaded}")),
        Ok(_) => {}
    }

    if key.starts_with("operations/") {
        let operation: Operation = tolerant::from_value(&record).unwrap();
        if !services.workflows.accepts(&operation.spec) {
            return Some("its workflow rejects it".to_owned());
        }

        if let Some(result) = &operation.status.result {
            match services.workflows.known_state(&operation).unwrap() {
                Err(error) => return Some(error.0.detail),
                Ok(state) if !keeps(&state, result) => {
                    return Some(format!("its state is read as {state}"));
                }
                Ok(_) => {}
            }
        }
    }

    let revision = Revision(1);
    let entries = vec![Entry {
        key: key.to_owned(),
        value: record.to_string().into(),
        revision,
        created: revision,
        lease: None,
    }];
    let cache = ResourceCache::of(&services.kinds, &Listing { revision, entries });
    cache.unreadable.get(key).cloned()
}

/// Writes this version's fixture: a small set of sample records that together contain every field.
fn write_fixture(services: &Extensions, samples: &Path) {
    let mut records = read_records(samples);
    records.sort_by_cached_key(|(key, value)| Reverse(shape(key, value).len()));

    // Some tests store malformed records on purpose.
    let mut covered = BTreeSet::new();
    let mut lines = BTreeSet::new();
    let mut missing = families(services);
    for (key, value) in records {
        let fields = shape(&key, &value);
        if !fields.is_subset(&covered) && fault(services, &key, &value).is_none() {
            covered.extend(fields);
            missing.retain(|prefix, _| !key.starts_with(prefix.as_str()));
            lines.insert(format!("{}\n", json!([key, value])));
        }
    }

    let file = format!("{FIXTURES}/{}.jsonl", Build::RELEASE.version);
    std::fs::write(file, lines.into_iter().collect::<String>()).unwrap();
    assert!(missing.is_empty(), "no test stores {:?}", missing.keys());
}

#[test]
fn loads_the_store_of_every_release() {
    let dir = tempfile::tempdir().unwrap();
    let services = all_services(&TestCa::default(), dir.path());
    if let Some(samples) = std::env::var_os("UPDATE").and(std::env::var_os(SAMPLES)) {
        write_fixture(&services, Path::new(&samples));
    }

    let files = std::fs::read_dir(FIXTURES).unwrap();
    let records: Vec<_> = files
        .flat_map(|file| read_records(&file.unwrap().path()))
        .collect();
    for (key, value) in &records {
        assert_eq!(
            fault(&services, key, value),
            None,
            "{key} needs a conversion"
        );
    }

    // A tolerant reader would silently drop a field that was renamed.
    let (key, mut unit) = records
        .into_iter()
        .find(|(key, _)| key.starts_with("units/"))
        .unwrap();
    unit["status"]["former_name"] = json!(1);
    assert!(fault(&services, &key, &unit).is_some());
}
