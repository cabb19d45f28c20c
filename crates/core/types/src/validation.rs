//! Validation errors with field paths, common checks, and suggestions for misspelled names.

use std::fmt::{self, Display};
use std::ops::RangeInclusive;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::excerpt::shorten;
use crate::wrong_type;

/// Why text is not an HTTP or HTTPS URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum UrlError {
    #[error("{text:?} must start with https:// or http://")]
    Scheme { text: String },
    #[error("{text:?} is not a URL: {error}")]
    Malformed {
        text: String,
        error: url::ParseError,
    },
}

/// A validation error in one field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FieldError {
    /// Path of the field, such as `spec.slots[1]`; empty for the whole document.
    pub field: String,
    /// What is wrong, and the remedy.
    pub message: String,
}

const TEXT_BYTES_MAX: usize = 4 << 10;

impl FieldError {
    /// Creates an error. The field and the message may quote input, and are shortened to 4 KiB each.
    pub fn new(field: &str, message: impl Into<String>) -> Self {
        Self {
            field: shorten(field.to_owned(), TEXT_BYTES_MAX),
            message: shorten(message.into(), TEXT_BYTES_MAX),
        }
    }

    /// Converts a deserialization error in the value at `path`, with a remedy for a wrong type or an unknown name.
    pub fn from_serde(path: &str, error: &serde_path_to_error::Error<serde_json::Error>) -> Self {
        // serde's format: unknown field `NAME`, expected one of `VALID`, ...
        let cause = error.inner().to_string();
        let mut quoted = cause.split('`').skip(1).step_by(2);
        let hint = match quoted.next() {
            Some(name) if cause.starts_with("unknown ") => suggestion(name, quoted),
            _ => String::new(),
        };

        Self::new(
            format!("{path}.{}", error.path()).trim_matches('.'),
            wrong_type::explain(&cause).unwrap_or(cause) + &hint,
        )
    }
}

impl Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.field.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", self.field, self.message)
    }
}

/// Collects all errors of a document, so that they can be fixed in one pass.
#[derive(Debug, Default)]
pub struct FieldErrors(pub Vec<FieldError>);

impl FieldErrors {
    /// Adds a validation error with `message` for the field at the path `field`.
    pub fn add(&mut self, field: &str, message: impl Into<String>) {
        self.0.push(FieldError::new(field, message));
    }

    /// Adds a validation error with `message` for `field`, unless `valid` is true.
    pub fn require(&mut self, valid: bool, field: &str, message: impl Into<String>) {
        if !valid {
            self.add(field, message);
        }
    }

    /// If `result` is an error, such as from [`check_url`], adds its message as a validation error for `field`.
    pub fn check(&mut self, field: &str, result: Result<(), impl std::fmt::Display>) {
        self.0.extend(
            result
                .err()
                .map(|error| FieldError::new(field, error.to_string())),
        );
    }

    /// Adds a validation error for `field` unless `value` lies in the inclusive `range`.
    pub fn range(&mut self, field: &str, value: impl Into<u64>, range: RangeInclusive<u64>) {
        let value = value.into();
        let min = range.start();
        let max = range.end();
        self.require(
            range.contains(&value),
            field,
            format!("{value} is not between {min} and {max}"),
        );
    }

    /// Adds a validation error for `field` unless `length`, the number of its items, lies in the inclusive `range`.
    pub fn length(&mut self, field: &str, length: usize, range: RangeInclusive<usize>) {
        let message = format!(
            "must have {} to {} items, but has {length}",
            range.start(),
            range.end()
        );
        self.require(range.contains(&length), field, message);
    }

    /// Adds the validation errors of a nested object at `path`. A text of the form `field: message` becomes an error
    /// for `path.field`, and any other text an error for `path` itself.
    pub fn nested(&mut self, path: &str, errors: impl IntoIterator<Item = String>) {
        for error in errors {
            match error.split_once(": ") {
                Some((field, message)) => self.add(&format!("{path}.{field}"), message),
                None => self.add(path, error),
            }
        }
    }
}

/// Deserializes `value`, which is the part of a document at `path`. The error names the full path of the invalid field,
/// and suggests a correction for a misspelled field or variant.
pub fn decode<T: DeserializeOwned>(path: &str, value: &Value) -> Result<T, FieldError> {
    serde_path_to_error::deserialize(value).map_err(|error| FieldError::from_serde(path, &error))
}

/// Checks that the text is an HTTP or HTTPS URL.
pub fn check_url(text: &str) -> Result<(), UrlError> {
    match url::Url::parse(text) {
        Ok(url) if ["http", "https"].contains(&url.scheme()) => Ok(()),
        Ok(_) => Err(UrlError::Scheme {
            text: text.to_owned(),
        }),
        Err(error) => Err(UrlError::Malformed {
            text: text.to_owned(),
            error,
        }),
    }
}

/// Finds the candidate that a misspelled `word` most likely means: the closest within a Levenshtein distance of two.
/// `None` if no candidate is that close.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|candidate| (strsim::levenshtein(word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= 2 && *distance < candidate.chars().count())
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// A "did you mean" suffix for a message; empty if no candidate is close.
pub fn suggestion<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    nearest(word, candidates).map_or_default(|name| format!("; did you mean `{name}`?"))
}

/// Formats `items` as one string for a message, separated by commas, such as `a, b, c`.
pub fn join(items: impl IntoIterator<Item = impl Display>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_names() {
        let words = ["replicas", "slots", "port"];
        assert_eq!(nearest("replica", words), Some("replicas"));
        assert_eq!(nearest("prot", words), Some("port"));
        assert_eq!(nearest("durability", words), None);
    }
}
