//! The error of a file that cannot be parsed.

/// The cause, with its line if that is known.
pub(crate) type InputError = (Option<usize>, String);
