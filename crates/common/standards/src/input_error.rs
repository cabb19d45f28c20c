//! The error of a file that cannot be parsed.

/// A parse error in an input file: the line number if it is known, and the message.
pub(crate) type InputError = (Option<usize>, String);

/// Describes a YAML error by its line and the first line of its message.
pub(crate) fn yaml_error(error: &serde_saphyr::Error) -> InputError {
    let line = error
        .location()
        .and_then(|location| usize::try_from(location.line()).ok());
    (
        line,
        format!(
            "invalid YAML: {}",
            error.to_string().lines().next().unwrap_or_default()
        ),
    )
}
