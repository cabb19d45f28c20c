//! Restores a backup and its WAL into a new copy.

use std::path::Path;
use std::time::Duration;

use dujiang_api::Position;
use dujiang_database::report::DatabaseCopy;
use dujiang_database::series::{BackupSet, RecoveryTarget};
use dujiang_service::files;
use dujiang_service::process::Priority;
use nix::sys::statvfs::statvfs;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::copies::{CopyServer, delete_copy, list_copies};
use super::pgbackrest::{LONG_TIMEOUT, Repository, display};
use crate::error::{PostgresError, file_error};
use crate::installation::Invocation;
use crate::wal::{self, SEGMENT_BYTES};

/// A restore leaves at least this much disk space to the host's replicas.
const RESERVE_BYTES: u64 = 256 << 20;
/// Recovery shares the host's memory with the replica.
const BUFFERS_MB_MAX: u32 = 512;
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One restore runs on a host at a time, so that its check of the free space holds.
static RUNNING: Mutex<()> = Mutex::const_new(());

impl Repository {
    /// Creates the copy `name` for an operation, and leaves it stopped. It replaces an incomplete copy of that name, and
    /// returns one that the operation has completed before.
    ///
    /// # Errors
    /// If a file is damaged or missing, the disk fills up, or the target is not reached. No new copy remains then.
    pub async fn restore(
        &self,
        name: &str,
        operation: &str,
        series: &str,
        target: &RecoveryTarget,
    ) -> Result<DatabaseCopy, PostgresError> {
        let owner = &self.replica.settings;
        let _running = RUNNING.lock().await;
        match list_copies(owner)?
            .into_iter()
            .find(|copy| copy.name == name)
        {
            Some(copy) if copy.operation.as_deref() == Some(operation) => return Ok(copy),
            Some(_) => {
                return Err(PostgresError::State(format!(
                    "a copy {name} exists already"
                )));
            }
            None => delete_copy(owner, name).await?,
        }

        let parts = self.parts(series).await?;
        let whole = parts.merge(series);
        let backup = whole
            .base_backup(target)
            .map_err(|error| PostgresError::State(error.to_string()))?;
        let series = parts.holding(&backup.label).unwrap_or(&whole);
        let version = owner.installation.version().await?;
        if version.split('.').next() != Some(&series.major_version) {
            let major = &series.major_version;
            return Err(PostgresError::State(format!(
                "the backup is of PostgreSQL {major}, but the unit runs {version}"
            )));
        }

        check_space(&owner.dir, backup.bytes)?;
        let create = async {
            let mut server = CopyServer::new(owner, name).await?;
            let timeline = self
                .recover(
                    &server,
                    &series.name,
                    backup,
                    target,
                    series.archived.unwrap_or_default(),
                )
                .await?;

            let name = name.to_owned();
            let operation = Some(operation.to_owned());
            let backup = Some(backup.label.clone());
            let record = DatabaseCopy {
                name,
                operation,
                backup,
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
            delete_copy(owner, name).await?;
        }

        result
    }

    /// Restores the server's data directory, and returns its new timeline.
    async fn recover(
        &self,
        server: &CopyServer,
        stanza: &str,
        backup: &BackupSet,
        target: &RecoveryTarget,
        archived: Position,
    ) -> Result<u32, PostgresError> {
        let copy = &server.replica;
        let staging = copy.create_staging_dir().await?;
        let mut env = self.environment(Some(stanza))?;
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
        let args = [&["restore", &set], stop].concat();
        let priority = Priority::Rebuild;
        self.run_with(env.clone(), &args, LONG_TIMEOUT, priority)
            .await?;

        // Single-user mode exits when recovery has ended, and accepts no connection meanwhile.
        let buffers = format!(
            "shared_buffers={}MB",
            self.replica
                .settings
                .tuning
                .shared_buffers_mb
                .min(BUFFERS_MB_MAX)
        );
        let data = display(&staging);
        let args = [
            "--single",
            "-D",
            &data,
            "-c",
            "hot_standby=off",
            "-c",
            "log_min_messages=fatal",
            "-c",
            &buffers,
            "postgres",
        ];
        let args = args.map(str::to_owned).into();
        let input = String::new();
        let marker = &copy.tool_marker();
        let recovery = Invocation {
            program: "postgres",
            args,
            env,
            input,
            timeout: LONG_TIMEOUT,
            marker,
            priority,
        };
        copy.settings.installation.run(recovery).await?;
        // pgBackRest's recovery settings would be reported as configuration drift.
        let settings = staging.join("postgresql.auto.conf");
        files::remove_file(&settings).map_err(file_error("remove", &settings))?;
        copy.install_staging_dir(staging).await?;

        let timeline = copy.control_data().await?.timeline();
        let history = wal::read_history(&copy.pg_wal(), timeline)
            .map_err(file_error("read", &copy.pg_wal()))?;
        let reached = history
            .ancestors
            .last()
            .map(|(_, switchpoint)| *switchpoint)
            .unwrap_or_default();
        // PostgreSQL takes an unreadable segment for the end of the archive.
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
}

/// Fails unless the file system of `dir` has room for `bytes` besides the reserve.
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
