//! Creates, opens and validates the redb file.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use dujiang_types::Revision;
use redb::{Builder, Database, DatabaseError, ReadableTable};
use tokio::time::{Instant, sleep};
use tracing::info;

use super::leases::Leases;
use super::session;
use super::tables::{
    ENTRIES, FIRST_REVISION, FORMAT, HISTORY, LEASE_KEYS, LEASES, META, META_COMPACTED,
    META_FORMAT, META_REVISION, RedbResult, meta,
};
use crate::{Error, LeaseId, Result};

/// How long to wait for a stopping process to release the file lock.
const UNLOCK_WAIT: Duration = Duration::from_secs(5);
/// How often the store tries again to open its redb file, while another process holds the file's lock.
const UNLOCK_POLL: Duration = Duration::from_millis(20);
/// Size of redb's page cache, several times that of a platform's records.
const CACHE_BYTES: usize = 16 * 1024 * 1024;

pub(super) struct OpenFile {
    pub(super) database: Database,
    pub(super) revision: Revision,
    /// The leases that were found in the store's file. Each lease's full time to live starts again when the file is
    /// opened.
    pub(super) leases: Leases,
}

/// Opens the embedded store's redb file, or creates it if it is missing, and reads its revision and leases. Waits up to
/// five seconds for another process to release the file.
pub(super) async fn open(path: &Path) -> Result<OpenFile> {
    let deadline = Instant::now() + UNLOCK_WAIT;
    loop {
        let path = path.to_owned();
        let opened = tokio::task::spawn_blocking(move || open_blocking(&path)).await;
        match opened.map_err(|panic| Error::unavailable("open its file", panic))? {
            Err(Error::Locked { .. }) if Instant::now() < deadline => sleep(UNLOCK_POLL).await,
            outcome => return outcome,
        }
    }
}

fn open_blocking(path: &Path) -> Result<OpenFile> {
    let exists = path
        .try_exists()
        .map_err(|cause| Error::unavailable("open its file", cause))?;
    let database = if exists {
        open_database(path)?
    } else {
        create(path)?
    };
    let (revision, leases) = read_start(&database, path)
        .map_err(|error| Error::unavailable("read its file", error))??;

    Ok(OpenFile {
        database,
        revision,
        leases,
    })
}

fn open_database(path: &Path) -> Result<Database> {
    match Builder::new().set_cache_size(CACHE_BYTES).create(path) {
        Ok(database) => Ok(database),
        Err(DatabaseError::DatabaseAlreadyOpen) => Err(Error::Locked {
            path: path.to_owned(),
        }),
        Err(error) => Err(Error::unavailable("open its file", error)),
    }
}

/// Creates the file under a temporary name, so that a crash cannot leave a partial store.
fn create(path: &Path) -> Result<Database> {
    let unavailable = |cause: io::Error| Error::unavailable("create its file", cause);
    let dir = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    fs::create_dir_all(dir).map_err(unavailable)?;

    let mut temp_path = OsString::from(path);
    temp_path.push(".new");

    let temp_path = PathBuf::from(temp_path);
    match fs::remove_file(&temp_path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(unavailable(error)),
        _ => {}
    }

    let database = open_database(&temp_path)?;
    format(&database).map_err(|fault| Error::unavailable("create its file", fault))?;

    // Unlike a rename, a link cannot replace a store that another process has just created.
    match fs::hard_link(&temp_path, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(Error::Locked {
                path: path.to_owned(),
            });
        }
        outcome => outcome.map_err(unavailable)?,
    }

    fs::remove_file(&temp_path).map_err(unavailable)?;
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .map_err(unavailable)?;
    info!(path = %path.display(), "created a new store");
    Ok(database)
}

/// Creates the embedded store's redb file at `path`, and fills it with `entries`, which all get the revision
/// `revision`. This is how a backup of the store is restored.
pub(super) fn create_with(
    path: &Path,
    revision: Revision,
    entries: &[(String, Bytes)],
) -> Result<()> {
    let database = create(path)?;
    fill(&database, revision, entries).map_err(|error| Error::unavailable("create its file", error))
}

fn fill(database: &Database, revision: Revision, entries: &[(String, Bytes)]) -> RedbResult<()> {
    let transaction = session::begin(database)?;
    {
        let mut table = transaction.open_table(ENTRIES)?;
        for (key, value) in entries {
            table.insert(key.as_str(), (revision.0, revision.0, 0, &value[..]))?;
        }
        let mut table = transaction.open_table(META)?;
        table.insert(META_REVISION, revision.0)?;
        table.insert(META_COMPACTED, revision.0)?;
    }
    transaction.commit()?;

    Ok(())
}

fn format(database: &Database) -> RedbResult<()> {
    let transaction = session::begin(database)?;
    transaction.open_table(ENTRIES)?;
    transaction.open_table(HISTORY)?;
    transaction.open_table(LEASES)?;
    transaction.open_table(LEASE_KEYS)?;
    {
        let mut table = transaction.open_table(META)?;
        table.insert(META_FORMAT, FORMAT)?;
        table.insert(META_REVISION, FIRST_REVISION)?;
    }
    transaction.commit()?;

    Ok(())
}

fn read_start(database: &Database, path: &Path) -> RedbResult<Result<(Revision, Leases)>> {
    // A write transaction can also open a foreign file that lacks these tables.
    let transaction = session::begin(database)?;
    let (format, revision) = {
        let table = transaction.open_table(META)?;
        (meta(&table, META_FORMAT)?, meta(&table, META_REVISION)?)
    };

    if format != FORMAT {
        let detail = format!("unsupported format version {format}; expected {FORMAT}");
        return Ok(Err(Error::Corrupt {
            key: path.display().to_string(),
            detail,
        }));
    }

    let mut leases = Leases::default();
    let now = Instant::now();
    for row in transaction.open_table(LEASES)?.iter()? {
        let (lease, ttl_seconds) = row?;
        leases.insert(
            LeaseId(lease.value()),
            Duration::from_secs(ttl_seconds.value().into()),
            now,
        );
    }

    transaction.abort()?;
    Ok(Ok((Revision(revision), leases)))
}
