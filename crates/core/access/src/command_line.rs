//! Finds and masks the passwords, tokens and keys that a command line contains as literal values.
//!
//! A reference such as `$PASSWORD` or `$(cat file)` is no secret, and an auditor must see it.

use std::ops::Range;

use dujiang_api::config::secret_names::SECRET_ENDINGS;

/// The text that an audit entry shows in place of a secret value.
pub(crate) const MASK: &str = "***";

/// Whether a command contains a literal secret: as the value of an option or a variable, or as the password of a URL.
pub fn contains_secret(command: &[String]) -> bool {
    let mut previous = "";
    command.iter().any(|argument| {
        let masked = mask_argument(previous, argument);
        previous = argument.as_str();
        masked != *argument || has_url_password(argument)
    })
}

/// Masks the values of secret options and variables in one argument of a command, which follows `previous`.
pub(crate) fn mask_argument(previous: &str, argument: &str) -> String {
    let is_option = previous.starts_with('-');
    if is_option && is_secret_name(previous) && !argument.starts_with('-') && is_literal(argument) {
        return MASK.to_owned();
    }

    // Outside a script, as in `sh -ec SCRIPT`, spaces and quotes are part of the value.
    let is_script = is_option && !previous.starts_with("--") && previous.ends_with('c');
    match argument.split_once('=') {
        Some((name, value)) if !is_script && is_secret_name(name) && is_literal(value) => {
            format!("{name}={MASK}")
        }
        _ => mask_script(argument),
    }
}

/// Masks the values of `NAME=VALUE` and `--NAME VALUE` with a secret name, in text that a shell would split.
pub(crate) fn mask_script(script: &str) -> String {
    let mut masked = String::new();
    let mut rest = script;

    while let Some(start) = rest.find(is_name_character) {
        let after = rest[start..].trim_start_matches(is_name_character);
        let before = &rest[..rest.len() - after.len()];
        masked.push_str(before);
        rest = after;

        if let Some(range) = secret_value(&before[start..], after) {
            let value = &after[range.clone()];
            masked.push_str(&after[..range.start]);
            masked.push_str(if is_literal(value) { MASK } else { value });
            rest = &after[range.end..];
        }
    }

    masked + rest
}

/// The place of the value, without its quotes, in the text `after` a name. `None` unless the name is secret.
fn secret_value(name: &str, after: &str) -> Option<Range<usize>> {
    if !is_secret_name(name) {
        return None;
    }

    let word = match after.strip_prefix('=') {
        Some(word) => word,
        None if name.starts_with('-') && after.starts_with([' ', '\t']) => after
            .trim_start_matches([' ', '\t'])
            .trim_start_matches("\\\n")
            .trim_start_matches([' ', '\t']),
        None => return None,
    };
    let start = after.len() - word.len();

    match word.chars().next()? {
        '-' if !after.starts_with('=') => None,
        '\'' => Some(start + 1..start + 1 + word[1..].find('\'')?),
        '"' => Some(start + 1..start + 1 + find_unescaped(&word[1..], "\"")?),
        _ => {
            let length = find_unescaped(word, " \t\n;&|<>()\"'").unwrap_or(word.len());
            // A command substitution, or a call or an index in inline code, as in `password=os.environ["NAME"]`.
            let is_code = word[length..].starts_with('(') || word[..length].ends_with('[');
            (!is_code).then_some(start..start + length)
        }
    }
}

/// The position of the first of `delimiters` that no backslash escapes.
fn find_unescaped(text: &str, delimiters: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.find(|character: char| {
        let is_found = !is_escaped && delimiters.contains(character);
        is_escaped = !is_escaped && character == '\\';
        is_found
    })
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '_' | '-' | '.')
}

/// Only the end of a name counts, because `--password-file` and `TOKEN_URL` hold no secret.
fn is_secret_name(name: &str) -> bool {
    if !name.chars().all(is_name_character) || name.starts_with("--no-") {
        return false;
    }

    let name = name.to_ascii_lowercase().replace(['-', '.'], "_");
    let joined = name.replace('_', "");
    // These two count only as a word of their own, because `--bypass` and `PWD` hold no secret.
    let is_abbreviated = name.ends_with("_pass") || name.ends_with("_pwd");
    is_abbreviated || SECRET_ENDINGS.iter().any(|word| joined.ends_with(word))
}

/// Whether a value is neither empty, a switch, nor a reference to a variable or to the output of a command.
fn is_literal(value: &str) -> bool {
    // The script of a nested shell escapes its quotes and references.
    let value = value.trim_matches(['\\', '"', '\'']);
    let is_reference = value.strip_prefix('$').is_some_and(|name| {
        name.starts_with(['(', '{']) || !name.is_empty() && name.chars().all(is_name_character)
    });

    !(is_reference || value.starts_with('`') || matches!(value, "" | "true" | "false"))
}

fn has_url_password(text: &str) -> bool {
    text.split("://").skip(1).any(|url| {
        let authority = url.split(['/', ' ', '\t', '\n']).next().unwrap_or_default();
        authority
            .rsplit_once('@')
            .and_then(|(user, _)| user.split_once(':'))
            .is_some_and(|(_, password)| is_literal(password))
    })
}
