//! Separates the fields of a record that this build does not know, and carries them over a rewrite.

use dujiang_types::tolerant;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The fields that identify a list's element, an enum's variant or a resource. Two JSON objects that differ in any of
/// these fields are treated as different objects.
const IDENTITY_FIELDS: [&str; 5] = ["name", "type", "uid", "in", "prefix"];

/// A function that reduces a stored JSON record to the fields that this build knows: [`known_part`] for one record
/// type.
pub type KnownPart = fn(&Value) -> serde_json::Result<Value>;

/// Returns the part of a record that this build knows, by decoding the record as `T` and encoding it again. Fails if
/// the record cannot be decoded as `T`.
pub fn known_part<T: DeserializeOwned + Serialize>(record: &Value) -> serde_json::Result<Value> {
    serde_json::to_value(tolerant::from_value::<T>(record)?)
}

/// Copies the unknown fields of a stored record into its new version, as a three-way merge. `known` is the
/// [`known_part`] of `stored`, so the fields that only `stored` has are the unknown fields.
///
/// If `new` removes an object, that object's unknown fields are dropped too. A list's elements are matched by their
/// content or identity, never by their position.
pub fn carry_over(stored: &Value, known: &Value, new: &mut Value) {
    if known == new {
        return new.clone_from(stored);
    }
    if identity(known) != identity(new) {
        return;
    }

    match (stored, known, new) {
        (Value::Object(stored), Value::Object(known), Value::Object(new)) => {
            for (name, value) in stored {
                if let Some(changed) = new.get_mut(name) {
                    carry_over_field(value, known.get(name), changed);
                } else if !known.contains_key(name) {
                    new.insert(name.clone(), value.clone());
                }
            }
        }
        (Value::Array(stored), Value::Array(known), Value::Array(new)) => {
            for element in new.iter_mut().filter(|element| element.is_object()) {
                if let Some(index) = position(known, element)
                    && let Some(original) = stored.get(index)
                    && identity(original) == identity(element)
                {
                    carry_over(original, &known[index], element);
                }
            }
        }
        _ => {}
    }
}

/// Carries over the unknown fields within one field. `known` can be `None`, because serialization may omit a struct
/// whose known fields all have their defaults.
fn carry_over_field(stored: &Value, known: Option<&Value>, new: &mut Value) {
    match known {
        Some(known) => carry_over(stored, known, new),
        None if stored.is_object() && new.as_object().is_some_and(|new| !new.is_empty()) => {
            carry_over(stored, &Value::Object(serde_json::Map::new()), new);
        }
        None => {}
    }
}

fn identity(value: &Value) -> [Option<&Value>; IDENTITY_FIELDS.len()] {
    IDENTITY_FIELDS.map(|field| value.get(field))
}

fn position(list: &[Value], element: &Value) -> Option<usize> {
    let own = identity(element);
    let has_identity = own.iter().any(Option::is_some);

    list.iter().position(|other| other == element).or_else(|| {
        list.iter()
            .position(|other| has_identity && identity(other) == own)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unknown_fields_follow_their_objects() {
        let stored = json!({"x": 0, "size": 1, "removed": {"x": 1}, "phase": {"name": "a", "x": 2},
            "list": [{"type": "a", "size": 1, "x": 3}, {"size": 2, "x": 4}, {"size": 3, "x": 5}]});
        let known = json!({"size": 1, "removed": {}, "phase": {"name": "a"},
            "list": [{"type": "a", "size": 1}, {"size": 2}, {"size": 3}]});
        let mut new = json!({"size": 2, "phase": {"name": "b"},
            "list": [{"size": 3}, {"size": 9}, {"type": "a", "size": 7}]});

        carry_over(&stored, &known, &mut new);

        let expected = json!({"x": 0, "size": 2, "phase": {"name": "b"},
            "list": [{"size": 3, "x": 5}, {"size": 9}, {"type": "a", "size": 7, "x": 3}]});
        assert_eq!(new, expected);
    }
}
