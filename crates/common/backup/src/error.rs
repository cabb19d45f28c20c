//! The errors of repositories and their formats.

use std::io;
use std::path::PathBuf;

use reqwest::StatusCode;

/// A failure to reach a repository, or to decode one of its objects.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("{0:?} is not a valid object key")]
    Key(String),
    #[error("cannot access {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("the S3 service is unreachable")]
    Unreachable(#[from] reqwest::Error),
    #[error("the S3 service responded with {status} {code}")]
    Status { status: StatusCode, code: String },
    #[error("the S3 service sent an incomplete listing")]
    Listing,
    #[error("the S3 endpoint contains a control character")]
    Header(#[from] reqwest::header::InvalidHeaderValue),
    #[error("{0} is too large")]
    TooLarge(String),
    #[error("{0} is missing")]
    Missing(String),
    #[error("{0} is damaged, or was encrypted with a key that this platform does not have")]
    Damaged(String),
    #[error("the file is not a store backup in a format that this version reads")]
    NotABackup,
    #[error("encryption failed")]
    Encryption,
    #[error(transparent)]
    Pki(#[from] dujiang_pki::Error),
    #[error(transparent)]
    Records(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
}

impl Error {
    /// Whether the S3 service responded with 403, as happens for an attempt to delete a locked object.
    pub fn is_forbidden(&self) -> bool {
        matches!(self, Self::Status { status, .. } if *status == StatusCode::FORBIDDEN)
    }
}
