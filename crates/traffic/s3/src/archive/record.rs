//! The header of an object in an archive, and the limits and errors that the export and the import share.

use std::io::{self, BufRead, Write};
use std::time::Duration;

use dujiang_service::retry::Retry;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::error::Error;

/// The most content that is held in memory, so that its transfer can be repeated.
pub(super) const BUFFER_BYTES: u64 = 32 << 20;
/// The time in which the store must transfer one buffer, or the next part of a larger object.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a request is retried. The store can need a minute and a half to recover from the loss of a data center.
const RETRY_FOR: Duration = Duration::from_secs(180);
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiveError {
    #[error(transparent)]
    Store(#[from] Error),
    #[error("cannot transfer the archive")]
    Stream(#[from] io::Error),
    #[error("the archive is damaged")]
    Damaged,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) key: String,
    pub(super) size_bytes: u64,
    /// When the object was written, rounded down to a second. The archives of version 0.2 lack this time.
    #[serde(default)]
    pub(super) modified: Option<Timestamp>,
    /// The headers of the upload that restores the object's metadata and tags. Each character of a value is one byte.
    pub(super) headers: Vec<(String, String)>,
}

impl Record {
    /// Writes the line of an object, or the last line for `None`.
    pub(super) fn write(record: Option<&Self>, output: &mut dyn Write) -> io::Result<()> {
        serde_json::to_writer(&mut *output, &record)?;
        output.write_all(b"\n")
    }

    /// Reads the line of the next object; `None` after the last object.
    pub(super) fn read(input: &mut dyn BufRead) -> Result<Option<Self>, ArchiveError> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        serde_json::from_slice(&line).map_err(|_| ArchiveError::Damaged)
    }
}

/// Repeats a request until the store answers it, or refuses it with a client error.
pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
    attempt: impl Fn() -> F,
) -> Result<T, Error> {
    let limited = || {
        let result = timeout(ATTEMPT_TIMEOUT, attempt());
        async move { result.await.unwrap_or(Err(Error::Incomplete)) }
    };
    let is_transient =
        |error: &Error| !matches!(error, Error::Status(status) if status.is_client_error());

    Retry::every(RETRY_DELAY)
        .within(RETRY_FOR)
        .run(limited, is_transient)
        .await
}
