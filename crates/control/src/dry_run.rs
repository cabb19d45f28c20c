//! Validation of several resource writes before the first one is sent, so that an invalid file is not half applied.

use std::collections::BTreeMap;

use dujiang_types::ids::NameError;
use dujiang_types::platform::Empty;
use dujiang_types::{Kind, Resource, Revision};
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::records::Records;
use crate::{births, validate};

/// A private copy of the resources, to which writes are applied with the API server's validation.
#[derive(Debug)]
pub struct DryRun(Records);

impl DryRun {
    /// Starts from resource documents as the API lists them. Fails if one is malformed.
    pub fn new(live: &[Value]) -> Result<Self, serde_json::Error> {
        let by_name = |kind: Kind| -> Value {
            let items = live.iter().filter(|item| item["kind"] == kind.plural());
            items.map(|item| (item["name"].as_str().unwrap_or_default(), item.clone())).collect()
        };
        Ok(Self(Records {
            datacenters: serde_json::from_value(by_name(Kind::DataCenter))?,
            applications: serde_json::from_value(by_name(Kind::Application))?,
            units: serde_json::from_value(by_name(Kind::Unit))?,
            ..Records::default()
        }))
    }

    /// Creates or updates a resource in the copy. The error lists all validation errors, each with its field's path.
    pub fn put(&mut self, kind: Kind, name: &str, spec: &Value) -> Result<(), String> {
        let records = &mut self.0;
        match kind {
            Kind::DataCenter => {
                let (id, spec) = validated(records, name, spec, validate::data_center)?;
                records.datacenters.insert(id, resource(kind, name, spec, Empty {}));
            }
            Kind::Application => {
                let (id, spec) = validated(records, name, spec, validate::application)?;
                records.applications.insert(id, resource(kind, name, spec, Empty {}));
            }
            Kind::Unit => {
                let (id, spec) = validated(records, name, spec, validate::unit)?;
                let initial = || births::unit_status(&spec, false, Timestamp::now());
                let status = records.units.remove(&id).map_or_else(initial, |unit| unit.status);
                records.units.insert(id, resource(kind, name, spec, status));
            }
            Kind::Operation => return Err("an operation cannot be changed".to_owned()),
        }
        Ok(())
    }
}

fn validated<I: TryFrom<String, Error = NameError>, S: DeserializeOwned>(
    records: &Records,
    name: &str,
    spec: &Value,
    rules: fn(&Records, &I, &S) -> Vec<String>,
) -> Result<(I, S), String> {
    /// Makes the paths in errors start with `spec.`.
    #[derive(Deserialize)]
    struct Document<S> {
        spec: S,
    }
    let id = I::try_from(name.to_owned()).map_err(|error| format!("name: {error}"))?;
    let document = serde_path_to_error::deserialize(json!({ "spec": spec }));
    let Document { spec } = document.map_err(|error| validate::describe(&error))?;
    let errors = rules(records, &id, &spec);
    if errors.is_empty() { Ok((id, spec)) } else { Err(errors.join("; ")) }
}

fn resource<S, T>(kind: Kind, name: &str, spec: S, status: T) -> Resource<S, T> {
    Resource { kind, name: name.to_owned(), labels: BTreeMap::new(), revision: Revision(0), spec, status }
}
