//! The embedded implementation of [`Store`]: one redb file with a single writer task.

mod file;
mod history;
mod leases;
mod session;
mod shared;
mod tables;
mod writer;

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use dujiang_types::Revision;
use redb::{Database, ReadableDatabase, ReadableTable};
use tokio::sync::{mpsc, oneshot, watch};

use self::shared::Shared;
use self::tables::{ENTRIES, META, META_REVISION, RedbResult, entry, meta};
use self::writer::{COMMANDS_MAX, Command, Writer};
use crate::{Entry, Error, LeaseId, Listing, Result, Size, Store, Txn, TxnOutcome, Watch, limits};

/// A store in a local file.
///
/// Writes are group-committed and acknowledged after fsync. A bounded event history and all leases survive a
/// restart; each lease then gets its full TTL, because the downtime cannot be measured. After a write error
/// every request fails until the store is reopened.
///
/// Requires a tokio runtime. Dropping the store ends its watches and closes the file.
#[derive(Debug)]
pub struct RedbStore {
    path: PathBuf,
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
}

impl RedbStore {
    /// Opens or creates the file and its parent directories. Waits up to five seconds for the file lock.
    pub async fn open(path: impl AsRef<Path>) -> Result<Self> {
        let opened = file::open(path.as_ref()).await?;
        let (revision, latest) = watch::channel(opened.revision);
        let shared = Arc::new(Shared {
            database: opened.database,
            revision: latest,
            fault: OnceLock::new(),
        });
        let (commands, waiting) = mpsc::channel(COMMANDS_MAX);
        let writer = Writer {
            shared: Arc::clone(&shared),
            commands: waiting,
            revision,
            leases: opened.leases,
        };

        tokio::spawn(writer.run());
        Ok(Self {
            path: path.as_ref().to_owned(),
            shared,
            commands,
        })
    }

    /// Creates a new file with `entries` at `revision` and no earlier history.
    pub async fn create_with(
        path: impl AsRef<Path>,
        revision: Revision,
        entries: Vec<(String, Bytes)>,
    ) -> Result<()> {
        let path = path.as_ref().to_owned();
        let created =
            tokio::task::spawn_blocking(move || file::create_with(&path, revision, &entries)).await;
        created.map_err(|panic| Error::unavailable("create its file", panic))?
    }

    async fn submit<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T>>) -> Command,
    ) -> Result<T> {
        let (response, outcome) = oneshot::channel();
        if self.commands.send(command(response)).await.is_ok()
            && let Ok(outcome) = outcome.await
        {
            return outcome;
        }

        // The writer drops pending commands before it records its error, so wait for it to exit.
        self.commands.closed().await;
        Err(self.shared.terminal_error())
    }
}

#[async_trait]
impl Store for RedbStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>> {
        limits::check_key(key)?;
        let key = key.to_owned();
        self.shared
            .read(move |database| {
                let entries = database.begin_read()?.open_table(ENTRIES)?;
                Ok(entries
                    .get(key.as_str())?
                    .map(|row| entry(&key, row.value())))
            })
            .await
    }

    async fn list(&self, prefix: &str) -> Result<Listing> {
        limits::check_prefix(prefix)?;
        let prefix = prefix.to_owned();
        self.shared
            .read(move |database| list(database, &prefix))
            .await
    }

    async fn transact(&self, txn: Txn) -> Result<TxnOutcome> {
        limits::check_txn(&txn)?;
        self.submit(|response| Command::Transact(txn, response))
            .await
    }

    async fn watch(&self, prefix: &str, after: Revision) -> Result<Watch> {
        limits::check_prefix(prefix)?;
        self.shared
            .read(move |database| history::check_start(database, after))
            .await??;
        Ok(Watch::new(history::follow(
            &self.shared,
            prefix.to_owned(),
            after,
        )))
    }

    async fn grant(&self, ttl: Duration) -> Result<LeaseId> {
        let ttl_seconds = limits::lease_ttl_seconds(ttl)?;
        self.submit(|response| Command::Grant {
            ttl_seconds,
            response,
        })
        .await
    }

    async fn keep_alive(&self, lease: LeaseId) -> Result<()> {
        self.submit(|response| Command::KeepAlive(lease, response))
            .await
    }

    async fn revoke(&self, lease: LeaseId) -> Result<()> {
        self.submit(|response| Command::Revoke(lease, response))
            .await
    }

    fn is_shared(&self) -> bool {
        false
    }

    async fn revision(&self) -> Result<Revision> {
        Ok(*self.shared.revision.borrow())
    }

    async fn size(&self) -> Result<Size> {
        let path = self.path.clone();
        let meta = tokio::task::spawn_blocking(move || std::fs::metadata(path)).await;
        let meta = meta.map_err(|panic| Error::unavailable("measure its file", panic))?;
        let meta = meta.map_err(|cause| Error::unavailable("measure its file", cause))?;
        Ok(Size {
            bytes: meta.len(),
            quota_bytes: limits::STORE_BYTES_MAX,
            alarms: Vec::new(),
        })
    }

    async fn reclaim(&self) -> Result<()> {
        // redb reuses freed pages.
        Ok(())
    }

    async fn compact(&self, revision: Revision) -> Result<()> {
        self.submit(|response| Command::Compact(revision, response))
            .await
    }
}

fn list(database: &Database, prefix: &str) -> RedbResult<Listing> {
    let transaction = database.begin_read()?;
    let mut entries = Vec::new();
    for row in transaction.open_table(ENTRIES)?.range(prefix..)? {
        let (key, row) = row?;
        if !key.value().starts_with(prefix) {
            break;
        }
        entries.push(entry(key.value(), row.value()));
    }

    let revision = meta(&transaction.open_table(META)?, META_REVISION)?;
    Ok(Listing {
        entries,
        revision: Revision(revision),
    })
}
