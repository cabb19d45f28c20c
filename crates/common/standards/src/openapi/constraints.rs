//! Decides whether one schema's bounds, patterns and formats imply another's (JSON Schema Validation 2020-12, section 6).

use std::cmp::Ordering;

use serde_json::Value;

use super::variant::{Case, Variant};

const MATCH_ALL: [&str; 3] = ["", ".*", "^.*$"];
/// Pairs of a numeric format and a wider format that includes all of its values.
const WIDER_FORMATS: [(&str, &str); 3] =
    [("int32", "int64"), ("int32", "double"), ("float", "double")];

/// The JSON Schema keywords, such as `title` and `description`, that do not restrict values and therefore cannot make
/// an API change incompatible.
const ANNOTATIONS: [&str; 15] = [
    "title",
    "description",
    "summary",
    "example",
    "examples",
    "externalDocs",
    "deprecated",
    "default",
    "readOnly",
    "writeOnly",
    "$comment",
    "$schema",
    "$anchor",
    "$defs",
    "definitions",
];

/// Whether a JSON Schema keyword does not restrict values: an annotation such as `description`, or an extension that
/// starts with `x-`.
pub(super) fn is_annotation(keyword: &str) -> bool {
    keyword.starts_with("x-") || ANNOTATIONS.contains(&keyword)
}

/// Whether the sender's schema `sent` guarantees that all values of `case` satisfy the constraint `keyword` of the
/// receiver's `schema`. Returns `None` if the keyword is not a known constraint.
pub(super) fn is_implied(
    sent: &Variant<'_>,
    case: Case<'_>,
    schema: &Value,
    keyword: &str,
) -> Option<bool> {
    let kinds: &[&str] = match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => {
            &["integer", "number"]
        }
        "minLength" | "maxLength" | "pattern" => &["string"],
        "minItems" | "maxItems" | "uniqueItems" => &["array"],
        "minProperties" | "maxProperties" => &["object"],
        "format" => &["string", "integer", "number"],
        _ => return None,
    };
    let limit = &schema[keyword];
    let own = sent.all(keyword);
    if !kinds.contains(&case.kind) {
        return Some(true);
    }

    Some(match keyword {
        "minimum" | "exclusiveMinimum" => LOWER.is_implied(sent, case, schema),
        "maximum" | "exclusiveMaximum" => UPPER.is_implied(sent, case, schema),
        _ if own.contains(&limit) => true,
        "uniqueItems" => *limit == false,
        "pattern" => MATCH_ALL.iter().any(|pattern| limit == *pattern),
        "format" => WIDER_FORMATS
            .into_iter()
            .any(|(narrow, wide)| limit == wide && own.iter().any(|format| *format == narrow)),
        "multipleOf" => own.into_iter().filter_map(Value::as_u64).any(|step| {
            limit
                .as_u64()
                .is_some_and(|divisor| step.is_multiple_of(divisor))
        }),
        _ => {
            let length = case
                .value
                .and_then(Value::as_str)
                .map(|text| text.chars().count() as u64);
            let sizes = own.into_iter().filter_map(Value::as_u64).chain(length);
            if keyword.starts_with("min") {
                sizes.max().unwrap_or(0) >= limit.as_u64()?
            } else {
                sizes.min().unwrap_or(u64::MAX) <= limit.as_u64()?
            }
        }
    })
}

/// The lower or the upper end of a numeric range in JSON Schema, with the keywords that set it, such as `minimum` and
/// `exclusiveMinimum`.
struct End {
    inclusive: &'static str,
    exclusive: &'static str,
    /// The result of comparing a tighter bound with a looser bound: `Greater` for minimums, and `Less` for maximums.
    tighter: Ordering,
}

const LOWER: End = End {
    inclusive: "minimum",
    exclusive: "exclusiveMinimum",
    tighter: Ordering::Greater,
};
const UPPER: End = End {
    inclusive: "maximum",
    exclusive: "exclusiveMaximum",
    tighter: Ordering::Less,
};

impl End {
    /// The bounds that `schema` sets at this end of the range, each with whether it is exclusive. The exclusive keyword
    /// is a flag in OpenAPI 3.0, and a number in 3.1.
    fn bounds<'a>(&self, schema: &'a Value) -> Vec<(&'a Value, bool)> {
        let exclusive = &schema[self.exclusive];
        let mut bounds = vec![
            (&schema[self.inclusive], *exclusive == true),
            (exclusive, true),
        ];
        bounds.retain(|(bound, _)| !bound.is_null() && !bound.is_boolean());
        bounds
    }

    fn is_implied(&self, sent: &Variant<'_>, case: Case<'_>, schema: &Value) -> bool {
        let mut own: Vec<_> = sent.0.iter().flat_map(|part| self.bounds(part)).collect();
        own.extend(case.value.map(|value| (value, false)));

        self.bounds(schema)
            .into_iter()
            .all(|(limit, excludes_limit)| {
                own.iter()
                    .any(|&(bound, is_exclusive)| match compare(bound, limit) {
                        Some(Ordering::Equal) => is_exclusive || !excludes_limit,
                        ordering => ordering == Some(self.tighter),
                    })
            })
    }
}

/// Compares two JSON numbers, or returns `None` if a value is not a number. Integers are compared exactly, even beyond
/// 2^53.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left.as_number()?.as_i128(), right.as_number()?.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
