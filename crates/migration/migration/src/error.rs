//! The error that ends a pass. That of a single record becomes a rejection instead.

/// An invalid mapping, an unreadable dataset, or a failure of the other side.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Error(pub String);

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.0
    }
}
