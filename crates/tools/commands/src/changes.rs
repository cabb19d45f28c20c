//! Renders the diff of a resource, for `dujiang diff` and for approvers.

use dujiang_api::resource::diff::Diff;

use crate::output::Paint;

/// Formats a resource's diff as lines: `- PATH: OLD` for each old value, and `+ PATH: NEW` for each new value. Values
/// are printed in full, as JSON.
pub fn lines(diff: &Diff, paint: Paint) -> Vec<String> {
    let mut lines = Vec::new();
    for (path, change) in diff {
        if let Some(old) = &change.old {
            lines.push(paint.red(printable(&format!("- {path}: {old}"))));
        }
        if let Some(new) = &change.new {
            lines.push(paint.green(printable(&format!("+ {path}: {new}"))));
        }
    }

    lines
}

/// Escapes the characters with which a requester could hide or reorder text on an approver's terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '"' | '\'' | '\\' => escaped.push(character),
            _ => escaped.extend(character.escape_debug()),
        }
    }

    escaped
}

#[cfg(test)]
mod tests {
    use dujiang_api::resource::diff::between_specs;
    use serde_json::json;

    use super::*;

    #[test]
    fn shows_both_values_and_invisible_characters() {
        let diff = between_specs(&json!({"text": "你好"}), &json!({"text": "\u{202e}a\n"}));

        assert_eq!(
            lines(&diff, Paint::none()),
            [r#"- spec.text: "你好""#, r#"+ spec.text: "\u{202e}a\n""#]
        );
    }
}
