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
    #[error(
        "{0} is not the known backup repository, because its _identity is missing or differs; mount the repository's file system or correct its location, or accept this location by setting spec.identity of the BackupRepository to `new`"
    )]
    UnknownRepository(String),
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
    /// Whether the S3 service has refused as it does for an attempt to delete a locked object. Amazon S3 and
    /// SeaweedFS answer 403, and `MinIO` answers `400 InvalidRequest`.
    pub fn is_forbidden(&self) -> bool {
        let Self::Status { status, code } = self else {
            return false;
        };

        *status == StatusCode::FORBIDDEN
            || (*status == StatusCode::BAD_REQUEST && code == "InvalidRequest")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_each_refusal_to_delete_a_locked_object() {
        for (status, code, expected) in [
            (403, "AccessDenied", true),
            (400, "InvalidRequest", true),
            (400, "AuthorizationHeaderMalformed", false),
            (503, "SlowDown", false),
        ] {
            let error = Error::Status {
                status: StatusCode::from_u16(status).unwrap(),
                code: code.to_owned(),
            };
            assert_eq!(error.is_forbidden(), expected, "{code}");
        }
    }
}
