//! Reads resources as untyped documents, because an earlier version has written them.

use dujiang_api::settings::SettingsSpec;
use dujiang_api::{Document, Kind};
use serde_json::Value;

/// Whether `label` is `"true"` on the resource, or on the settings, where the label confirms a choice for all resources.
/// A choice is a label, because an earlier version refuses new fields.
pub(super) fn is_confirmed(resources: &[Document], resource: &Document, label: &str) -> bool {
    let mut labelled = of_kind::<SettingsSpec>(resources).take(1).chain([resource]);
    labelled.any(|resource| {
        resource
            .metadata
            .labels
            .get(label)
            .is_some_and(|value| value == "true")
    })
}

/// The resources of one kind that are not deleted.
pub(super) fn of_kind<K: Kind>(resources: &[Document]) -> impl Iterator<Item = &Document> {
    resources
        .iter()
        .filter(|resource| resource.kind == K::KIND && resource.metadata.deleted_at.is_none())
}

/// All strings within a JSON value.
pub(super) fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    pub(crate) fn document(kind: &'static str, name: &str, spec: Value) -> Document {
        Document {
            api_version: dujiang_api::resource::API_VERSION.into(),
            kind: kind.into(),
            metadata: serde_json::from_value(json!({"name": name})).unwrap(),
            spec,
            status: Value::Null,
        }
    }

    pub(crate) fn confirm(resource: &mut Document, label: &str) {
        let labels = &mut resource.metadata.labels;
        labels.insert(label.to_owned(), "true".to_owned());
    }
}
