//! The reasons for which a dump is refused.

use std::io;

use super::input::text_error;

/// The last comment that `pg_dump` writes. The reader requires this comment, because a dump that is cut off between two
/// statements would otherwise look complete.
pub(super) const TRAILER: &str = "-- PostgreSQL database dump complete";

/// Why a file is not a usable plain dump.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DumpError {
    #[error(
        "the dump is truncated, or pg_dump has not written it: it lacks the final comment `{TRAILER}`"
    )]
    Truncated,
    #[error(
        "line {line} of the dump is a psql command; dump one database with pg_dump, and not with pg_dumpall"
    )]
    PsqlCommand { line: u64 },
    #[error(
        "line {line} of the dump is not text in a known encoding; decompress the file, or use pg_dump with --encoding=UTF8"
    )]
    Encoding { line: u64 },
    #[error(
        "the statement in line {line} of the dump exceeds 16 MiB; use pg_dump without --inserts"
    )]
    TooLong { line: u64 },
    #[error(
        "line {line} of the dump has several statements or a block comment; import it as pg_dump has written it"
    )]
    Edited { line: u64 },
    #[error(
        "the dump declares the encoding {0}, but reads as UTF-8; if an editor has saved it, change its line `SET client_encoding` to 'UTF8', or else use pg_dump with --encoding=UTF8"
    )]
    SavedAsUtf8(String),
    #[error(
        "line {line} of the dump sets {name}, which is not imported, or is not the database owner's; make the application set what it needs in its sessions, and delete that line (`pg_restore --create --file` turns an archive into SQL)"
    )]
    Setting { line: u64, name: String },
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for DumpError {
    fn from(error: io::Error) -> Self {
        match text_error(&error) {
            Some(error) => Self::Encoding {
                line: error.line as u64,
            },
            None => Self::Io(error),
        }
    }
}
