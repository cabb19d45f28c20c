//! Variables as Compose and Dockerfiles use them: `${NAME:-default}` in a text, and files such as `.env`.

use std::collections::BTreeMap;

use crate::error::Problem;

pub(crate) type Variables = BTreeMap<String, String>;

/// What a variable without a value and without a default becomes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unset {
    /// Compose would only warn, and start a database with an empty password.
    Refused,
    Empty,
}

pub(crate) fn expand(text: &str, variables: &Variables, unset: Unset) -> Result<String, Problem> {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded += before;
        let (expression, after) = match after.strip_prefix('{') {
            Some(inner) => {
                let end = closing_brace(inner)
                    .ok_or_else(|| Problem::Syntax("a `${` lacks its `}`".to_owned()))?;
                (&inner[..end], &inner[end + 1..])
            }
            None => after.split_at(name_length(after)),
        };

        rest = after;
        if expression.is_empty() {
            expanded.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
        } else {
            expanded += &evaluate(expression, variables, unset)?;
        }
    }
    Ok(expanded + rest)
}

fn name_length(text: &str) -> usize {
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return 0;
    }
    text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .unwrap_or(text.len())
}

/// Finds the end of an expression, which can have up to eight levels.
fn closing_brace(text: &str) -> Option<usize> {
    let mut depth = 0;
    for (index, character) in text.char_indices() {
        match character {
            '}' if depth == 0 => return Some(index),
            '}' => depth -= 1,
            '{' if depth == 8 => return None,
            '{' => depth += 1,
            _ => {}
        }
    }
    None
}

fn evaluate(expression: &str, variables: &Variables, unset: Unset) -> Result<String, Problem> {
    let (name, modifier) = expression.split_at(name_length(expression));
    let operator = modifier.strip_prefix(':');
    let value = variables
        .get(name)
        .filter(|value| operator.is_none() || !value.is_empty());

    match (operator.unwrap_or(modifier).split_at_checked(1), value) {
        (Some(("-", text)), None) | (Some(("+", text)), Some(_)) => expand(text, variables, unset),
        (None | Some(("-" | "?", _)), Some(value)) => Ok(value.clone()),
        (Some(("+", _)), None) => Ok(String::new()),
        (None, None) if unset == Unset::Empty => Ok(String::new()),
        (None | Some(("?", _)), None) => Err(Problem::Unset(name.to_owned())),
        _ => Err(Problem::Syntax(format!(
            "${{{expression}}} is no variable; write `$$` for a dollar sign"
        ))),
    }
}

/// Reads the lines `NAME=VALUE` of a file. A value can refer to earlier lines, and to the `outer` variables.
pub(crate) fn parse_file(text: &str, outer: &Variables) -> Result<Variables, Problem> {
    let (mut own, mut known) = (Variables::new(), outer.clone());
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let invalid = || {
            Problem::Syntax(format!(
                "line {number} of a file of variables is not NAME=VALUE"
            ))
        };
        let (name, value) = line
            .trim_start_matches("export ")
            .split_once('=')
            .ok_or_else(invalid)?;
        let value = match value.trim_start().split_at_checked(1) {
            Some(("'", rest)) => rest.rsplit_once('\'').ok_or_else(invalid)?.0.to_owned(),
            Some(("\"", rest)) => {
                let parts = rest.rsplit_once('"').ok_or_else(invalid)?.0.split("\\\\");
                let parts = parts.map(|part| {
                    part.replace("\\n", "\n")
                        .replace("\\\"", "\"")
                        .replace("\\$", "$$")
                });
                expand(&Vec::from_iter(parts).join("\\"), &known, Unset::Refused)?
            }
            _ => expand(
                value.split(" #").next().unwrap_or(value).trim(),
                &known,
                Unset::Refused,
            )?,
        };
        known
            .entry(name.trim().to_owned())
            .or_insert_with(|| value.clone());
        own.insert(name.trim().to_owned(), value);
    }
    Ok(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_follow_the_specification() {
        let variables = parse_file(
            "A=1 2 # note\r\n\nexport E=\nQ='$A'\nD = \"${A}\\\"\\$\"",
            &Variables::new(),
        )
        .unwrap();
        for (text, expected) in [
            ("$A/${A}x", "1 2/1 2x"),
            ("$$A $1 $", "$A $1 $"),
            ("${E-d}|${E:-d}|${N:-${A}}", "|d|1 2"),
            ("${E+r}|${E:+r}|${N+r}", "r||"),
            ("$Q $D", "$A 1 2\"$"),
        ] {
            assert_eq!(expand(text, &variables, Unset::Refused).unwrap(), expected);
        }

        for text in [
            "$N",
            "${E:?set it}",
            "${A",
            "${A/1/2}",
            &"${N:-".repeat(100),
        ] {
            assert!(expand(text, &variables, Unset::Refused).is_err(), "{text}");
        }
    }
}
