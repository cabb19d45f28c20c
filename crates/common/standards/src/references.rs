//! Finds the input fields that a rule examines, and the constructs that rules must not use.
//!
//! In Rego a missing field makes a rule's body undefined, which would hide a violation. The evaluator therefore requires
//! every field that is referenced without `not`. A rule reads an optional field with `not` or `object.get`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The step `*` of a field path, which stands for every element of a collection.
const EACH: &str = "*";
/// Built-in functions that allocate without bound, write output, or yield floating-point numbers.
const FORBIDDEN: [&str; 5] = [
    "numbers.range",
    "numbers.range_step",
    "print",
    "to_number",
    "units.parse",
];

/// The error for a standard's Rego rule that contains a forbidden token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error("`{token}` is not allowed in a rule; amounts are integers of minor units")]
    Forbidden { token: String },
}

/// The path of a field in a Rego rule's `input`, as a list of field names. The step `*` stands for every element of a
/// collection.
pub(crate) type FieldPath = Vec<String>;

/// Splits a Rego rule into tokens: identifiers with their dotted fields, numbers, string literals, and single
/// characters of punctuation. Whitespace and comments are dropped.
fn tokens(mut rest: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = rest.chars().next() {
        let is_word =
            |character: char| character.is_alphanumeric() || matches!(character, '_' | '.');
        let mut is_escaped = false;
        let is_end = |character: char| {
            let is_end = character == first && !is_escaped;
            is_escaped = first == '"' && character == '\\' && !is_escaped;
            is_end
        };
        let length = match first {
            '#' => rest.find('\n'),
            '"' | '`' => rest[1..].find(is_end).map(|index| index + 2),
            _ if is_word(first) => rest.find(|character| !is_word(character)),
            _ => Some(first.len_utf8()),
        };

        let (token, tail) = rest.split_at(length.unwrap_or(rest.len()));
        if !first.is_whitespace() && first != '#' {
            tokens.push(token);
        }
        rest = tail;
    }

    tokens
}

/// The paths of the fields that `rule` reads without `not`, and that must therefore exist in the input. Fails if the
/// rule uses a forbidden construct.
pub(crate) fn required_fields(rule: &str) -> Result<BTreeSet<FieldPath>, TokenError> {
    let tokens = tokens(rule);
    let mut required = BTreeSet::new();
    let mut depth = 0_usize;
    let root = || BTreeMap::from([("input", FieldPath::new())]);
    let mut variables = root();
    for (index, token) in tokens.iter().enumerate() {
        if FORBIDDEN.contains(token)
            || token.starts_with(|character: char| character.is_ascii_digit())
                && token.contains('.')
        {
            return Err(TokenError::Forbidden {
                token: (*token).to_owned(),
            });
        }

        depth = (depth + usize::from(*token == "{")).saturating_sub(usize::from(*token == "}"));
        if depth == 0 && *token == "}" {
            variables = root();
        }

        let mut steps = token.split('.');
        let Some(base) = steps.next().and_then(|name| variables.get(name)) else {
            continue;
        };

        let path: FieldPath = base
            .iter()
            .cloned()
            .chain(steps.map(str::to_owned))
            .collect();
        let is_whole = tokens
            .get(index + 1)
            .is_none_or(|next| !matches!(*next, "[" | "=" | "!" | "<" | ">" | "in"));

        match tokens[..index] {
            [.., "not"] => continue,
            [.., "some" | "every", name, "in"] | [.., "some" | "every", _, ",", name, "in"]
                if is_whole =>
            {
                variables.insert(name, [&path[..], &[EACH.to_owned()]].concat());
            }
            [.., name, ":", "="] if is_whole => drop(variables.insert(name, path.clone())),
            _ => {}
        }

        required.insert(path);
    }

    Ok(required)
}

/// Whether a rule's input `value` has a field at `path` that is not null. A step `*` requires the rest of the path in
/// every element of a collection, so an empty collection passes. A rule's evaluation fails if a required field is
/// missing, because the rule could otherwise overlook a violation.
pub(crate) fn exists(value: &Value, path: &[String]) -> bool {
    match (path.split_first(), value) {
        (None, _) => !value.is_null(),
        (Some((step, rest)), Value::Array(items)) if step == EACH => {
            items.iter().all(|item| exists(item, rest))
        }
        (Some((step, rest)), Value::Object(fields)) if step == EACH => {
            fields.values().all(|item| exists(item, rest))
        }
        (Some((step, rest)), _) => exists(&value[step], rest),
    }
}
