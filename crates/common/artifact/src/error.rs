//! The errors of packaging and verification. Their messages are written for the project's developer.

use std::io;
use std::path::{Path, PathBuf};

/// Returns a closure for `map_err` that turns an IO error into [`ArtifactError::File`], whose message is "cannot
/// `action` `path`: cause".
pub(crate) fn file_error(action: &'static str, path: &Path) -> impl Fn(io::Error) -> ArtifactError {
    move |error| ArtifactError::File {
        action,
        path: path.to_owned(),
        error,
    }
}

/// Why the test results in a JUnit report cannot be counted: the XML is invalid or truncated, or has no test case.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum JunitError {
    #[error("invalid XML: {}", dujiang_types::error::chain(.error))]
    Xml { error: quick_xml::Error },
    #[error("the report is truncated or has no test case")]
    Incomplete,
}

/// Why a release cannot be packaged, read, verified or copied.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ArtifactError {
    #[error("cannot {action} {path}: {error}")]
    File {
        action: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    #[error("{name} links to a file outside the project; copy it instead")]
    OutsideProject { name: String },
    #[error("{name}: a package has at most {limit} regular files, outside {reserved}")]
    NotPackable {
        name: String,
        limit: usize,
        reserved: &'static str,
    },
    #[error("the files exceed 1 GiB")]
    TooLarge,
    #[error("cannot write the package: {error}")]
    Write { error: io::Error },
    #[error("invalid package: {error}")]
    InvalidPackage { error: io::Error },
    #[error("the package lacks {name}")]
    MissingFile { name: String },
    #[error("{file}: {error}")]
    Json {
        file: &'static str,
        error: serde_json::Error,
    },
    #[error("{file}: {cause}")]
    InvalidProject { file: &'static str, cause: String },
    #[error("{file}: the commit is not a full hash")]
    InvalidCommit { file: &'static str },
    #[error(
        "a release needs the digest of its image; set pipeline.image_digest, or pass --image NAME@sha256:…"
    )]
    UnpinnedImage,
    #[error("{path} has no version; name it like 001_tables.sql")]
    UnnumberedMigration { path: String },
    #[error("migrations: {0}")]
    MigrationFiles(dujiang_api::unit::migration::FileNameError),
    #[error(
        "line 1 of {name} ends in CRLF, so Linux cannot run the script; save it with LF line ends, and add `{name} text eol=lf` to .gitattributes"
    )]
    WindowsScript { name: String },
    #[error(
        "{name} begins with a byte order mark, so Linux cannot run the script; save it as UTF-8 without BOM"
    )]
    MarkedScript { name: String },
    #[error("{path}: {cause}")]
    TestReport { path: String, cause: JunitError },
    #[error("{0}")]
    Sign(dujiang_pki::Error),
    #[error("its manifest is missing or was altered")]
    AlteredManifest,
    #[error("its package was altered")]
    AlteredPackage,
    #[error("it has no valid signature of this platform")]
    Unsigned,
    #[error("cannot run skopeo: {error}; install it on the control hosts")]
    Skopeo { error: io::Error },
    #[error("cannot copy {from} to {to}: {stderr}")]
    Copy {
        from: String,
        to: String,
        stderr: String,
    },
}
