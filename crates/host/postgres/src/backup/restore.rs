//! Restores a backup and its WAL into a new copy, while the unit's own database keeps running.
//!
//! 1. Choose the backup for the recovery target, and reserve disk space for it.
//! 2. Have pgBackRest restore the backup into a staging directory.
//! 3. Replay the archived WAL up to the target in single-user mode, which accepts no connections.
//! 4. Give the data the unit's names and passwords, and reindex it if this host's collations differ.
//! 5. Write the copy's record, which marks the copy as complete.
//!
//! For example, an operator restores unit-1 to 10:15, and its last backup ended at 02:00. The agent in chengdu-1
//! restores that backup into `copies/NAME`, and replays the WAL from 02:00 to 10:15. If a needed segment is missing,
//! the restore fails and the copy is removed. The copy replaces the unit's database only through a later activation.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dujiang_database::lineage::BackupSource;
use dujiang_database::masking::Masking;
use dujiang_database::report::DatabaseCopy;
use dujiang_database::series::{BackupSet, RecoveryTarget, Series, WalGap};
use dujiang_service::files;
use dujiang_service::process::Priority;
use dujiang_types::Lsn;
use nix::sys::statvfs::statvfs;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::adoption::adopt_restored;
use super::copies::{CopyServer, copy_settings, delete_copy, list_copies};
use super::pgbackrest::{
    ENV_PROGRAM, Environment, LONG_TIMEOUT, Repository, display, pgbackrest_program,
};
use crate::error::{PostgresError, file_error};
use crate::programs::installation::Invocation;
use crate::replica::Replica;
use crate::wal::{self, SEGMENT_BYTES};

/// A restore leaves at least this much disk space to the host's replicas.
const RESERVE_BYTES: u64 = 256 << 20;
/// The most shared buffers that a restore uses for replaying WAL, because the restore shares the host's memory with the
/// replica.
const BUFFERS_MB_MAX: u32 = 512;
/// The processes that decrypt, decompress and write the files of one backup. They yield the CPU to the replicas. Even a
/// host with fewer cores gains, because each process waits for the disk after each file.
const PROCESSES: u32 = 4;
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A file in the data directory that lists the WAL files which recovery could not fetch, one per line.
const UNFETCHED_FILE: &str = "dujiang_unfetched";

/// Limits a host to four concurrent restores, which bounds the memory and the processes that restores take from its
/// replicas.
static RUNNING: Semaphore = Semaphore::const_new(4);
/// The total size of the backups that the host is currently restoring. A new restore starts only if the disk has room
/// for this total plus its own backup.
static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// The disk space, in bytes, that one running restore has added to [`RESERVED_BYTES`]. Dropping the value releases the
/// space.
struct Reservation(u64);

impl Reservation {
    /// Reserves `bytes` of disk space for a restore, until the result is dropped. Fails unless the file system of `dir`
    /// has room for this restore and all other running restores.
    fn new(dir: &Path, bytes: u64) -> Result<Self, PostgresError> {
        let others = RESERVED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        let reservation = Self(bytes);

        check_space(dir, others + bytes).map(|()| reservation)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        RESERVED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// Restores a backup into the copy `name` beside a replica, and leaves that copy stopped. An incomplete copy of that
/// name is replaced. If `operation` has already completed the copy, the existing copy is returned.
///
/// # Errors
/// If a file is damaged or missing, the host lacks the source's major version, the disk fills up, or the target is not
/// reached. No new copy remains then.
pub async fn restore(
    replica: &Arc<Replica>,
    name: &str,
    operation: &str,
    source: &BackupSource,
    target: &RecoveryTarget,
) -> Result<DatabaseCopy, PostgresError> {
    Box::pin(create_copy(replica, name, operation, source, target, None)).await
}

/// Like [`restore`], but the copy is a new database that has never held an unmasked value.
///
/// # Errors
/// Also if a column has no rule, or the masked rows violate a constraint.
pub async fn restore_masked(
    replica: &Arc<Replica>,
    name: &str,
    operation: &str,
    source: &BackupSource,
    target: &RecoveryTarget,
    masking: &Masking,
) -> Result<DatabaseCopy, PostgresError> {
    Box::pin(create_copy(
        replica,
        name,
        operation,
        source,
        target,
        Some(masking),
    ))
    .await
}

async fn create_copy(
    replica: &Arc<Replica>,
    name: &str,
    operation: &str,
    source: &BackupSource,
    target: &RecoveryTarget,
    masking: Option<&Masking>,
) -> Result<DatabaseCopy, PostgresError> {
    let mut owner = replica.settings.clone();
    let _running = RUNNING.acquire().await;
    match list_copies(&owner)?
        .into_iter()
        .find(|copy| copy.name == name)
    {
        Some(copy) if copy.operation.as_deref() == Some(operation) => return Ok(copy),
        Some(_) => {
            return Err(PostgresError::State(format!(
                "a copy {name} exists already"
            )));
        }
        None => delete_copy(&owner, name).await?,
    }

    let repository = Repository::of_source(Arc::clone(replica), source)?;
    let parts = repository.parts(&source.series).await?;
    let whole = parts.merge(&source.series);
    let backup = whole
        .base_backup(target)
        .map_err(|error| PostgresError::State(error.to_string()))?;
    let part = parts.holding(&backup.label).unwrap_or(&whole);

    let dir = copy_settings(&owner, name)?.dir;
    owner.installation = owner
        .installation
        .matching(Some(&source.version), &dir)
        .await?;
    let databases = if masking.is_some() { 2 } else { 1 };
    let _reservation = Reservation::new(&owner.dir, databases * backup.bytes)?;

    let create = async {
        let mut server = CopyServer::new(&owner, name).await?;
        let repository = &repository;
        let timeline = if let Some(masking) = masking {
            server.allow_extensions(&owner).await?;
            let recover = |original: CopyServer| async move {
                repository
                    .recover(&original, source, part, backup, target)
                    .await?;
                Ok(original)
            };
            Box::pin(server.fill_masked(masking, recover)).await?
        } else {
            let recovery = repository.recover(&server, source, part, backup, target);
            let timeline = Box::pin(recovery).await?;
            Box::pin(server.adapt_to_host()).await?;
            timeline
        };
        let record = DatabaseCopy {
            name: name.to_owned(),
            operation: Some(operation.to_owned()),
            backup: Some(backup.label.clone()),
            recovered_until: None,
            timeline,
            primary_epoch: None,
        };

        let record = server.launch(record).await?;
        server.stop().await.map(|()| record)
    };

    let watch_disk = async {
        loop {
            sleep(DISK_CHECK_INTERVAL).await;
            check_space(&owner.dir, 0)?;
        }
    };
    let result = tokio::select! {
        result = create => result,
        full = watch_disk => full,
    };
    if result.is_err() {
        delete_copy(&owner, name).await?;
    }

    result
}

impl Repository {
    /// Restores `backup` into the copy's data directory, replays the archived WAL up to `target`, and returns the
    /// data's new timeline.
    async fn recover(
        &self,
        server: &CopyServer,
        source: &BackupSource,
        part: &Series,
        backup: &BackupSet,
        target: &RecoveryTarget,
    ) -> Result<u32, PostgresError> {
        let copy = &server.replica;
        let archived = part.archived.unwrap_or_default();
        let staging = copy.create_staging_dir().await?;
        let mut env = self.environment(Some(&part.name))?;
        env.insert("PGBACKREST_PG1_PATH", display(&staging));
        let set = format!("--set={}", backup.label);
        let timeline = format!("--target-timeline={}", archived.timeline);
        let time;
        let stop: &[&str] = match target {
            RecoveryTarget::Latest => &[&timeline],
            // A backup ends on its own timeline, and pgBackRest rejects the option.
            RecoveryTarget::Backup(_) => &["--type=immediate", "--target-action=promote"],
            RecoveryTarget::Time(at) => {
                time = format!("--target={}", at.strftime("%Y-%m-%d %H:%M:%S%.6f+00"));
                &["--type=time", &time, &timeline, "--target-action=promote"]
            }
        };
        let processes = format!("--process-max={PROCESSES}");
        let args = [&["restore", &set, &processes], stop].concat();
        self.run_with(env.clone(), &args, LONG_TIMEOUT, Priority::Bulk)
            .await?;

        let replayed = self.replay(copy, &staging, env).await;
        let unfetched = take_unfetched(&staging, archived.flushed)?;
        if let Err(error) = replayed {
            return Err(unfetched.map_or(error, |(segment, _)| gap_error(segment)));
        }

        // pgBackRest's recovery settings would be reported as configuration drift.
        let settings = staging.join("postgresql.auto.conf");
        files::remove_file(&settings).map_err(file_error("remove", &settings))?;
        adopt_restored(copy, &staging, source).await?;
        copy.install_staging_dir(staging).await?;

        let timeline = copy.control_data().await?.timeline();
        let history = wal::read_history(&copy.pg_wal(), timeline)
            .map_err(file_error("read", &copy.pg_wal()))?;
        let reached = history
            .ancestors
            .last()
            .map_or_default(|(_, switchpoint)| *switchpoint);

        // PostgreSQL takes an unreadable segment for the end of the archive. It also reads ahead, so a segment after the target
        // may have failed without harm.
        if let Some((segment, start)) = unfetched
            && (*target == RecoveryTarget::Latest || start < reached)
        {
            return Err(gap_error(segment));
        }
        if *target == RecoveryTarget::Latest && reached.0 + SEGMENT_BYTES <= archived.flushed.0 {
            let end = archived.flushed;
            let detail =
                format!("recovery stopped at {reached}, before the archive's end at {end}");
            return Err(PostgresError::State(format!(
                "{detail}: a WAL segment is damaged or missing"
            )));
        }
        Ok(timeline)
    }

    /// Replays the archive in the restored data directory `staging`, up to the target that pgBackRest has configured there.
    async fn replay(
        &self,
        copy: &Replica,
        staging: &Path,
        mut env: Environment,
    ) -> Result<(), PostgresError> {
        let tuning = &self.replica.settings.tuning;
        let buffers = format!(
            "shared_buffers={}MB",
            tuning.shared_buffers_mb.min(BUFFERS_MB_MAX)
        );

        // PostgreSQL does not say which file it could not fetch, so the command notes each failure.
        env.insert(ENV_PROGRAM, pgbackrest_program());
        let fetch = format!(
            "restore_command=\"${ENV_PROGRAM}\" --no-config archive-get %f \"%p\" \
             || {{ status=$?; echo %f >> {UNFETCHED_FILE}; exit $status; }}"
        );

        // Single-user mode exits when recovery has ended, and accepts no connection meanwhile.
        let mut args = vec!["--single".to_owned(), "-D".to_owned(), display(staging)];
        for setting in [
            "hot_standby=off",
            "log_min_messages=fatal",
            &buffers,
            &fetch,
        ] {
            args.extend(["-c".to_owned(), setting.to_owned()]);
        }
        args.push("postgres".to_owned());

        let recovery = Invocation {
            program: "postgres",
            args,
            env,
            input: String::new(),
            timeout: LONG_TIMEOUT,
            marker: &copy.tool_marker(),
            priority: Priority::Bulk,
        };
        copy.settings.installation.run(recovery).await.map(drop)
    }
}

/// Removes [`UNFETCHED_FILE`]. Returns the name and the start of the first segment before `archive_end` that recovery could not fetch.
fn take_unfetched(
    staging: &Path,
    archive_end: Lsn,
) -> Result<Option<(String, Lsn)>, PostgresError> {
    let path = staging.join(UNFETCHED_FILE);
    let names =
        files::if_exists(std::fs::read_to_string(&path)).map_err(file_error("read", &path))?;
    files::remove_file(&path).map_err(file_error("remove", &path))?;

    Ok(names.unwrap_or_default().lines().find_map(|name| {
        let start = wal::segment_start(name)?.flushed;
        (start < archive_end).then(|| (name.to_owned(), start))
    }))
}

fn gap_error(segment: String) -> PostgresError {
    let gap = WalGap {
        first_segment: segment.clone(),
        last_segment: segment,
    };
    PostgresError::State(format!(
        "recovery cannot reach its target: {gap}; see `dujiang db backups` for the restorable periods"
    ))
}

/// Fails unless the file system of `dir` has room for `bytes` of restored data, plus 256 MiB that a restore must leave
/// to the host's replicas.
fn check_space(dir: &Path, bytes: u64) -> Result<(), PostgresError> {
    let disk = statvfs(dir).map_err(|errno| file_error("measure", dir)(errno.into()))?;
    let free = (disk.blocks_available() * disk.fragment_size()) >> 20;
    let needed = (bytes + RESERVE_BYTES) >> 20;
    if free < needed {
        return Err(PostgresError::State(format!(
            "the restore needs {needed} MiB of disk space, but {free} MiB are free"
        )));
    }

    Ok(())
}
