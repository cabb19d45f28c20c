//! Errors of the log store.

use std::path::PathBuf;

/// Failure to store or search logs.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum Error {
    /// A file system operation failed.
    #[error("cannot access {path}")]
    File {
        /// The file or directory that the log store could not access.
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// An SQLite operation failed on a segment, one of the database files that store the log lines.
    #[error("cannot access log segment {path}")]
    Segment {
        /// The path of the log segment, an SQLite file, on which the operation failed.
        path: PathBuf,
        #[source]
        source: rusqlite::Error,
    },
    /// A segment, one of the database files that store the log lines, has invalid content. A search skips such a
    /// segment, and the writer continues in a new segment.
    #[error("log segment {path} is corrupt: {what}")]
    Corrupt {
        /// The path of the log segment file that is corrupt.
        path: PathBuf,
        /// A description of what is invalid in the log segment.
        what: String,
    },
    /// Another release has written a segment in a format that this release does not know.
    #[error("log segment {path} has the unknown schema version {version}")]
    UnknownSchema { path: PathBuf, version: i64 },
}

impl Error {
    /// Whether the error means that a segment is corrupt, as opposed to a transient error such as a full disk.
    pub(crate) fn is_corruption(&self) -> bool {
        use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};
        match self {
            Self::Corrupt { .. } => true,
            Self::Segment { source, .. } => {
                matches!(
                    source.sqlite_error_code(),
                    Some(DatabaseCorrupt | NotADatabase)
                )
            }
            Self::File { .. } | Self::UnknownSchema { .. } => false,
        }
    }
}
