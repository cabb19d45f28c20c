//! The discovery document, from which the CLI and the console learn the kinds and their table columns.

use std::collections::BTreeMap;

use dujiang_types::scope::ScopeLevel;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The list of resource kinds that the server knows, with the caller's permissions, as `GET /v1/api-resources` returns
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Discovery {
    /// The resource kinds. Each kind comes after the kinds to which it refers.
    pub kinds: Vec<KindInfo>,
    /// By plural, the `resources.*` actions that the calling user has in at least one scope.
    #[serde(default)]
    pub allowed_actions: BTreeMap<String, Vec<String>>,
}

impl Discovery {
    /// The kind with this name, plural or short name, ignoring case.
    pub fn find(&self, word: &str) -> Option<&KindInfo> {
        self.kinds.iter().find(|kind| kind.is_named(word))
    }
}

/// The description of one resource kind, from which the CLI and the console learn its names and table columns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct KindInfo {
    /// The `kind` field of its documents, such as `DataCenter`.
    pub kind: String,
    /// The URL path segment, such as `datacenters`.
    pub plural: String,
    /// The abbreviations that users can type in place of the kind's name.
    pub short_names: Vec<String>,
    /// What the kind represents.
    pub description: String,
    /// The level of the scopes that own resources of this kind.
    #[serde(default)]
    pub level: ScopeLevel,
    /// Whether clients can create and update resources of this kind with `PUT`.
    pub writable: bool,
    /// Whether deleting a resource destroys data.
    #[serde(default)]
    pub holds_data: bool,
    /// The columns that a table of such resources shows after the name.
    pub columns: Vec<Column>,
}

impl KindInfo {
    pub(crate) fn is_named(&self, word: &str) -> bool {
        [&self.kind, &self.plural]
            .into_iter()
            .chain(&self.short_names)
            .any(|name| name.eq_ignore_ascii_case(word))
    }
}

/// One column of a table that lists resources: its heading, and where its value is found in each resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Column {
    /// The heading that is shown above the column.
    pub name: String,
    /// JSON pointer (RFC 6901) to the value in a document.
    pub pointer: String,
}

impl Column {
    /// Formats the column's value in `document`; empty if it is absent.
    pub fn cell(&self, document: &Value) -> String {
        document.pointer(&self.pointer).map_or_default(format_cell)
    }
}

fn format_cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(format_cell).collect::<Vec<_>>().join(","),
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| format!("{name}={}", format_cell(value)))
            .collect::<Vec<_>>()
            .join(","),
        scalar => scalar.to_string(),
    }
}
