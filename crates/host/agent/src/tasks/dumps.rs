//! Runs a task that imports or exports an SQL dump of a unit's database.
//!
//! The dump is spooled to a file on the host. A slow client therefore holds no lock in the database, and no SQL of an
//! import runs before the dump's digest is verified.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dujiang_api::postgres::options::DatabaseOptions;
use dujiang_artifact::sha256_of_file;
use dujiang_client::Method;
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_database::import::{DumpReport, DumpTask, ImportDump};
use dujiang_postgres::Replica;
use dujiang_postgres::dump::{Dump, LoadOptions};
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::files;
use dujiang_service::retry::Retry;
use dujiang_types::UnitId;
use serde_json::{Value, to_value};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::assignment::ResourceCache;
use crate::control_plane::download;
use crate::shared::Shared;

const POLL: Duration = Duration::from_millis(250);
/// The shortest delay between attempts to transfer a dump. The first attempts are frequent, because the requester
/// connects to a control server at about the same time.
const CONNECT_POLL_MIN: Duration = Duration::from_millis(20);
/// How long the requester may take to connect to a control server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that the transfer of one dump may take, which equals the API server's limit for an upload.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The free space that a dump must leave for the host's databases.
const RESERVED_BYTES: u64 = 1 << 30;

/// Why a database dump could not be transferred between a user's command and the host of the primary.
#[derive(Debug, thiserror::Error)]
enum DumpError {
    #[error("the dump was not transferred; run the command again, and keep it running")]
    Transfer(#[source] io::Error),
    #[error(
        "the uploaded dump is incomplete, or is not the one that was requested; run the command again"
    )]
    DigestMismatch,
    #[error("the host of the primary has too little disk space for the dump; ask an operator")]
    DiskFull,
    #[error("the task was withdrawn")]
    Withdrawn,
}

/// Whether a host receives a dump from the requester, or sends a dump to the requester.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Download,
    Upload,
}

/// The temporary directory for the dump file of one task. Dropping the value removes the directory.
pub(crate) struct Spool(PathBuf);

impl Spool {
    /// Creates the task's temporary directory, after removing any dump files that a killed agent left for this replica.
    fn create(replica: &Replica, task: &TaskHandle) -> Result<Self, TaskError> {
        let settings = replica.settings();
        let parent = settings.dir.join("dumps");
        let _ = fs::remove_dir_all(&parent);

        let spool = Self(parent.join(task.id()));
        settings.installation.create_dir(&parent)?;
        settings.installation.create_dir(&spool.0)?;
        Ok(spool)
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.0.join("dump.sql")
    }

    async fn full(&self) -> TaskError {
        while !DiskSpace::of(&self.0).is_ok_and(|space| space.is_below(RESERVED_BYTES)) {
            sleep(POLL).await;
        }
        DumpError::DiskFull.into()
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// The database options that the application of `unit` declares.
pub(crate) fn declared_options(resources: &ResourceCache, unit: &UnitId) -> DatabaseOptions {
    let unit = resources.units.get(unit);
    let application = unit.and_then(|unit| resources.applications.get(&unit.spec.application));
    application.map_or_default(|application| application.spec.database_options.clone())
}

/// Imports or exports the dump that a task describes, and returns a `DumpReport`. Stops early if the control plane
/// withdraws the task.
pub(crate) async fn run(
    shared: &Shared,
    dump: &DumpTask,
    declared: DatabaseOptions,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let work = async {
        match &dump.import {
            Some(params) => Box::pin(import(shared, dump, params, declared, task)).await,
            None => Box::pin(export(shared, dump, task)).await,
        }
    };

    tokio::select! {
        report = work => Ok(to_value(report?)?),
        () = task.withdrawn() => Err(DumpError::Withdrawn.into()),
    }
}

async fn open_replica(shared: &Shared, unit: &UnitId) -> Arc<Replica> {
    loop {
        let replica = shared
            .handles()
            .get(unit)
            .and_then(|handle| handle.replica());
        if let Some(replica) = replica {
            return replica;
        }
        sleep(POLL).await;
    }
}

async fn export(
    shared: &Shared,
    dump: &DumpTask,
    task: &TaskHandle,
) -> Result<DumpReport, TaskError> {
    let replica = open_replica(shared, &dump.unit).await;
    let spool = Spool::create(&replica, task)?;
    let file = spool.file();

    let warnings = tokio::select! {
        warnings = Box::pin(Dump::new(&replica).export(&file)) => warnings?,
        error = spool.full() => return Err(error),
    };
    let sha256 = digest(&file).await?;
    transfer(shared, Direction::Upload, task, &file).await?;

    Ok(DumpReport { sha256, warnings })
}

async fn import(
    shared: &Shared,
    dump: &DumpTask,
    params: &ImportDump,
    declared: DatabaseOptions,
    task: &TaskHandle,
) -> Result<DumpReport, TaskError> {
    let mut outcome: Result<Vec<String>, TaskError> = Ok(Vec::new());
    if !is_loaded(shared, dump, task).await {
        let replica = open_replica(shared, &dump.unit).await;
        let spool = Spool::create(&replica, task)?;
        let file = spool.file();
        let options = LoadOptions {
            replace: params.replace,
            as_owner: params.as_owner,
            accept_locale: params.accept_locale,
            declared,
        };
        let load = async {
            download(shared, task, &file, &params.sha256).await?;
            Ok::<_, TaskError>(
                Dump::new(&replica)
                    .load(&file, dump.operation.as_str(), &options)
                    .await?,
            )
        };

        outcome = tokio::select! {
            outcome = Box::pin(load) => outcome,
            error = spool.full() => Err(error),
        };
    }

    // A broken connection leaves the outcome of a commit unknown, so ask the database whether the load has committed.
    if !is_loaded(shared, dump, task).await {
        return Err(outcome
            .err()
            .unwrap_or_else(|| "the load was lost in a failover; run the command again".into()));
    }
    Ok(DumpReport {
        sha256: params.sha256.clone(),
        warnings: outcome.unwrap_or_default(),
    })
}

/// Whether this operation's dump is already loaded into the database. Retries until the database gives a definite
/// answer. If this replica is no longer the primary, the task passes to the new primary.
async fn is_loaded(shared: &Shared, dump: &DumpTask, task: &TaskHandle) -> bool {
    loop {
        let replica = open_replica(shared, &dump.unit).await;
        match Box::pin(Dump::new(&replica).has_loaded(dump.operation.as_str())).await {
            Ok(is_loaded) => {
                task.set_progress(Value::Null);
                return is_loaded;
            }
            Err(error) => task.set_blocked(error.chain()),
        }
        sleep(POLL).await;
    }
}

/// Downloads the dump that a task imports into a temporary directory within `parent`, and verifies its digest.
pub(crate) async fn receive(
    shared: &Shared,
    parent: &Path,
    sha256: &str,
    task: &TaskHandle,
) -> Result<Spool, TaskError> {
    // This also removes the dump that a killed agent has left.
    let spool = Spool(parent.join("dump"));
    files::remove_dir(&spool.0)?;
    files::create_private_dir(&spool.0)?;

    let file = spool.file();
    tokio::select! {
        result = download(shared, task, &file, sha256) => result?,
        error = spool.full() => return Err(error),
    }
    Ok(spool)
}

async fn download(
    shared: &Shared,
    task: &TaskHandle,
    file: &Path,
    sha256: &str,
) -> Result<(), TaskError> {
    transfer(shared, Direction::Download, task, file).await?;
    if digest(file).await? != sha256 {
        return Err(DumpError::DigestMismatch.into());
    }
    Ok(())
}

async fn digest(file: &Path) -> Result<String, TaskError> {
    let file = file.to_owned();
    Ok(spawn_blocking(move || sha256_of_file(&file)).await??)
}

/// Downloads the dump of an import into `file`, or uploads `file` for an export. Only the control server to which the
/// requester is connected can relay the dump, so all servers are tried, and retries continue for 30 seconds.
async fn transfer(
    shared: &Shared,
    direction: Direction,
    task: &TaskHandle,
    file: &Path,
) -> Result<(), DumpError> {
    let path = format!(
        "/v1/agents/{}/dumps/{}/content",
        shared.options.host,
        task.id()
    );
    let mut retry =
        Retry::proportional(4, CONNECT_POLL_MIN, CONNECT_TIMEOUT).within(CONNECT_TIMEOUT);

    loop {
        let mut last_error = io::Error::from(io::ErrorKind::NotConnected);
        for server in shared.control.per_endpoint() {
            let result = if direction == Direction::Download {
                download::transfer(&server, &path, file, TRANSFER_TIMEOUT).await
            } else {
                let request = server
                    .request(Method::PUT, &path)
                    .file(file)
                    .timeout(TRANSFER_TIMEOUT);
                request.send().await.map(drop).map_err(io::Error::other)
            };
            match result {
                Ok(()) => return Ok(()),
                Err(error) => last_error = error,
            }
        }

        if !retry.pause().await {
            return Err(DumpError::Transfer(last_error));
        }
    }
}
