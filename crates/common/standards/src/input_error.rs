//! The error of a file that cannot be parsed.

/// A parse error in an input file: the line number if it is known, and the message.
pub(crate) type InputError = (Option<usize>, String);

pub(crate) fn invalid_yaml(error: &dujiang_yaml::Error) -> InputError {
    (Some(error.line), format!("invalid YAML: {}", error.message))
}
