//! The differences between two versions of a resource, field by field.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// The text that a diff shows in place of a secret's value.
pub const REDACTED: &str = "(secret)";
/// The longest field path, in bytes, below which a diff still lists single fields. A value with a longer path is
/// compared as a whole, because every field repeats the path of its parent.
const PATH_BYTES_MAX: usize = 200;
/// The depth down to which a diff splits an added or removed value into fields. For example, `spec.env.NAME` has depth
/// 3.
const ONE_SIDED_DEPTH_MAX: usize = 3;

/// Changes by the path of their field, such as `spec.routes[0].prefix` or `spec.values["log.level"]`.
pub type Diff = BTreeMap<String, FieldChange>;

/// The complete values of one field before and after a change. The values of a secret are replaced by `(secret)`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FieldChange {
    /// The value before the change; absent if the field is added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    /// The value after the change; absent if the field is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
}

impl Display for FieldChange {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        let old = self.old.as_ref().unwrap_or(&Value::Null);
        let new = self.new.as_ref().unwrap_or(&Value::Null);
        write!(formatter, "{old} → {new}")
    }
}

/// Compares the parts of two resources that clients write: spec, labels, owners and finalizers. `null` is a resource
/// that does not exist. Values within `secret_fields` are redacted.
pub fn between(old: &Value, new: &Value, secret_fields: &[&str]) -> Diff {
    let mut diff = between_specs(&old["spec"], &new["spec"]);
    for field in ["labels", "owners", "finalizers"] {
        let path = format!("metadata.{field}");
        compare(
            path,
            2,
            &old["metadata"][field],
            &new["metadata"][field],
            &mut diff,
        );
    }

    for (path, change) in &mut diff {
        if secret_fields.iter().any(|field| is_within(path, field)) {
            for value in change.old.iter_mut().chain(&mut change.new) {
                *value = REDACTED.into();
            }
        }
    }

    diff
}

/// Compares two specs that hold no secrets. The paths start with `spec`.
pub fn between_specs(old: &Value, new: &Value) -> Diff {
    let mut diff = Diff::new();
    compare("spec".to_owned(), 1, old, new, &mut diff);
    diff
}

/// Whether the field path `path` equals `field` or lies within it. For example, `spec.routes[0].prefix` is within
/// `spec.routes`.
pub fn is_within(path: &str, field: &str) -> bool {
    path.strip_prefix(field)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

fn compare(path: String, depth: usize, old: &Value, new: &Value, diff: &mut Diff) {
    if old == new {
        return;
    }

    let count = diff.len();
    let is_one_sided = old.is_null() || new.is_null();
    if path.len() <= PATH_BYTES_MAX && (!is_one_sided || depth < ONE_SIDED_DEPTH_MAX) {
        compare_parts(&path, depth + 1, old, new, diff);
    }

    // No part explains the difference: it is a scalar, or an empty object whose presence has a meaning.
    if diff.len() == count {
        let present = |value: &Value| (!value.is_null()).then(|| value.clone());
        diff.insert(
            path,
            FieldChange {
                old: present(old),
                new: present(new),
            },
        );
    }
}

/// Compares objects by key and lists of objects by position. A list of scalars reads better as a whole.
fn compare_parts(path: &str, depth: usize, old: &Value, new: &Value, diff: &mut Diff) {
    match (old, new) {
        (Value::Object(_) | Value::Null, Value::Object(_) | Value::Null) => {
            let objects = [old, new].into_iter().filter_map(Value::as_object);
            let keys: BTreeSet<&String> = objects.flat_map(serde_json::Map::keys).collect();
            for key in keys {
                compare(field_path(path, key), depth, &old[key], &new[key], diff);
            }
        }
        (Value::Array(before), Value::Array(after))
            if before.iter().chain(after).all(Value::is_object) =>
        {
            for index in 0..before.len().max(after.len()) {
                compare(
                    format!("{path}[{index}]"),
                    depth,
                    &old[index],
                    &new[index],
                    diff,
                );
            }
        }
        _ => {}
    }
}

/// Builds the path of the field `key` within `parent`. A key with special characters is quoted, as in
/// `spec.values["log.level"]`, so that no two fields have the same path.
fn field_path(parent: &str, key: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !key.is_empty() && key.bytes().all(is_plain) {
        format!("{parent}.{key}")
    } else {
        format!("{parent}[{}]", Value::from(key))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_each_changed_field_in_full() {
        let long = "-Xmx1g ".repeat(100);
        let old = json!({"env": {"JAVA_OPTS": long, "URL": "a"}, "routes": [{"prefix": "/a"}], "args": ["x"]});
        let new = json!({"env": {"JAVA_OPTS": long, "URL": long, "a.b": ""}, "routes": [{"prefix": "/b"}], "cache": {}});

        let expected = json!({
            "spec.args": {"old": ["x"]},
            "spec.cache": {"new": {}},
            "spec.env.URL": {"old": "a", "new": long},
            "spec.env[\"a.b\"]": {"new": ""},
            "spec.routes[0].prefix": {"old": "/a", "new": "/b"},
        });
        assert_eq!(json!(between_specs(&old, &new)), expected);
    }

    #[test]
    fn names_secrets_without_their_values() {
        let old = json!({"spec": {"secrets": {"kept": "1", "changed": "2"}}});
        let new = json!({"spec": {"secrets": {"kept": "1", "changed": "3", "a.b": "4"}}});

        let expected = json!({
            "spec.secrets.changed": {"old": REDACTED, "new": REDACTED},
            "spec.secrets[\"a.b\"]": {"new": REDACTED},
        });
        assert_eq!(json!(between(&old, &new, &["spec.secrets"])), expected);
    }

    #[test]
    fn long_key_is_not_repeated_for_each_field() {
        let key = "k".repeat(10_000);
        let spec = |value: u8| json!({key.as_str(): {"a": value, "b": value}});

        assert_eq!(between_specs(&spec(1), &spec(2)).len(), 1);
    }
}
