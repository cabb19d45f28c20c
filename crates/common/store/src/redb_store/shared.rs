//! The open redb database and the state that its writer publishes to readers.

use std::sync::{Arc, OnceLock};

use dujiang_types::Revision;
use redb::Database;
use tokio::sync::watch;

use super::tables::RedbResult;
use crate::{Error, Result};

/// State shared by the store, its writer and its watches.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) database: Database,
    /// The revision committed last.
    pub(super) revision: watch::Receiver<Revision>,
    /// The error that stopped the embedded store's writer. It is unset until such an error occurs.
    pub(super) fault: OnceLock<Error>,
}

impl Shared {
    pub(super) fn revisions(&self) -> watch::Receiver<Revision> {
        self.revision.clone()
    }

    pub(super) fn fail(&self, error: Error) {
        // The writer stops after its first error.
        self.fault.get_or_init(|| error);
    }

    /// The error for requests after the store's writer task has stopped: the write failure that stopped it, or else
    /// `Closed`.
    pub(super) fn terminal_error(&self) -> Error {
        self.fault.get().cloned().unwrap_or(Error::Closed)
    }

    /// Runs a read on the blocking thread pool.
    pub(super) async fn read<T: Send + 'static>(
        self: &Arc<Self>,
        read: impl FnOnce(&Database) -> RedbResult<T> + Send + 'static,
    ) -> Result<T> {
        let shared = Arc::clone(self);
        match tokio::task::spawn_blocking(move || read(&shared.database)).await {
            Ok(outcome) => outcome.map_err(|error| Error::unavailable("read its file", error)),
            Err(panic) => Err(Error::unavailable("read its file", panic)),
        }
    }
}
