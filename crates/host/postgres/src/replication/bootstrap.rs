//! Creates a data directory with `initdb` or `pg_basebackup`, archiving diverged WAL first.
//!
//! New data is staged and renamed when complete, so a partial directory is never mistaken for a database.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::postgres::health::RepairStep;
use dujiang_service::process::Priority;
use dujiang_service::{files, lock};
use dujiang_types::loss::LossManifest;
use dujiang_types::{Lsn, Position};
use dujiang_unit::agent::{Data, Process};
use jiff::Timestamp;
use tokio::time::sleep;

use super::losses::UNDECLARED;
use super::repair::Sample;
use super::standby::wait_for_promotion;
use crate::configuration::config::{CLONING, conninfo, slot_name};
use crate::configuration::origins;
use crate::configuration::settings::ROLE_AGENT;
use crate::configuration::state::{State, StateFile, Upstream};
use crate::error::{PostgresError, file_error};
use crate::monitor::Monitor;
use crate::programs::installation::{Installation, Invocation as Tool};
use crate::replica::Replica;
use crate::server::lifecycle::POLL;
use crate::{shared_memory, wal};

/// The time limit of each step that initializes a database. `initdb` takes one or two seconds on a fast disk.
const INIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for the programs of a rewind or a clone, which is unlimited. These repairs are stopped when they make no
/// progress instead.
pub(crate) const NO_TIMEOUT: Duration = Duration::MAX;
/// The time that PostgreSQL gets for a fast shutdown before a clone or a rewind replaces its data. An immediate
/// shutdown follows after this time.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);

impl Replica {
    /// Creates a new unit's database with `initdb`, together with its roles and its fence, and leaves PostgreSQL
    /// stopped. Does nothing if the replica already has data.
    pub async fn init(&self) -> Result<(), PostgresError> {
        if self.data() == Data::Present {
            return Ok(());
        }

        let staging = self.create_staging_dir().await?;
        self.files.write(&self.settings, &self.state())?;

        let password = self.files.dir().join("init.password");
        let secret = self
            .settings
            .secret
            .password(&self.settings.unit, ROLE_AGENT);
        self.settings
            .installation
            .write_private(&password, &format!("{secret}\n"))?;

        let args = [
            "--pgdata",
            &staging.display().to_string(),
            "--data-checksums",
            &format!("--wal-segsize={}", wal::SEGMENT_MB),
            "--username",
            ROLE_AGENT,
            "--auth=scram-sha-256",
            "--pwfile",
            &password.display().to_string(),
            "--no-instructions",
        ];
        let args = [&args[..], &self.settings.options.initdb_args()[..]].concat();

        self.run_tool("initdb", &args, String::new(), INIT_TIMEOUT)
            .await?;
        files::remove_file(&password).map_err(file_error("remove", &password))?;
        origins::configure(&staging, &self.settings.installation)?;

        // Single-user mode would assign the OIDs of system objects, whose changes logical replication silently omits.
        let args = [
            "--next-oid=16384",
            "--pgdata",
            &staging.display().to_string(),
        ];
        self.run_tool("pg_resetwal", &args, String::new(), INIT_TIMEOUT)
            .await?;

        // Single-user mode accepts no connections before the roles exist.
        self.single_user(&staging, "postgres", self.roles_sql())
            .await?;
        self.single_user(
            &staging,
            self.settings.application.as_str(),
            self.schema_sql(),
        )
        .await?;

        self.install_staging_dir(staging).await
    }

    pub(crate) async fn single_user(
        &self,
        data: &Path,
        database: &str,
        sql: String,
    ) -> Result<(), PostgresError> {
        let data = data.display().to_string();
        let args = [
            "--single",
            "-j",
            "-D",
            &data,
            "-c",
            "exit_on_error=on",
            database,
        ];

        self.run_tool("postgres", &args, sql, INIT_TIMEOUT)
            .await
            .map(drop)
    }

    /// Replaces the data with a base backup of `from`, after archiving any diverged WAL.
    pub async fn copy_from(&self, from: &Upstream) -> Result<(), PostgresError> {
        let session = self.connect_upstream(from).await?;
        // A promotion would abort a running base backup.
        wait_for_promotion(&session).await?;
        self.ensure_slot(&session).await?;
        if self.data() == Data::Present {
            self.archive_before_clone(from).await?;
        }

        // An interrupted rewind may have left gigabytes.
        self.remove_fetched_wal().await?;

        let staging = self.create_staging_dir().await?;
        let slot = slot_name(&self.settings.member);
        self.base_backup(from, &staging, &["--slot", &slot], NO_TIMEOUT)
            .await?;
        self.stop_gracefully(STOP_TIMEOUT).await?;
        self.install_staging_dir(staging).await
    }

    /// Copies the database of `from`, a primary or a standby, into the directory `to` with `pg_basebackup`.
    pub(crate) async fn base_backup(
        &self,
        from: &Upstream,
        to: &Path,
        extra_args: &[&str],
        limit: Duration,
    ) -> Result<(), PostgresError> {
        self.install_certificate()?;
        self.files.write_tool_password(&self.settings, from)?;

        let connection = conninfo(
            &self.files,
            from,
            &self.files.tool_password(),
            CLONING,
            None,
        );
        let to = to.display().to_string();
        let common_args = [
            "--no-password",
            "--wal-method=stream",
            "--checkpoint=fast",
            "--no-manifest",
        ];

        let args = [
            &["--pgdata", &to, "--dbname", &connection],
            &common_args[..],
            extra_args,
        ]
        .concat();
        self.run_copy_tool(RepairStep::Copy, "pg_basebackup", &args, limit)
            .await
    }

    /// Saves the local WAL that the upstream `from` does not have, with a loss manifest of its transactions, and shuts
    /// PostgreSQL down cleanly as `pg_rewind` requires. A stopped replica is started first, which completes crash
    /// recovery. Returns the position at which the two histories fork, or `None` if the WAL has not diverged.
    pub(crate) async fn archive_diverged(
        &self,
        from: &Upstream,
    ) -> Result<Option<Lsn>, PostgresError> {
        self.start().await?;
        let redo = self.control_data().await?.redo;
        let measure = || self.measure_recovery(redo, None);
        let end = self
            .run_step(RepairStep::Recover, measure, self.local_wal_end())
            .await?;

        self.report_progress(RepairStep::Prepare, Sample::default());
        let source = self.connect_upstream(from).await?;
        let fork = self.fork(&source, end).await?;
        let losses = match fork {
            Some(fork) => Some(self.losses(fork, end).await),
            None => None,
        };
        self.stop_gracefully(STOP_TIMEOUT).await?;

        if !self.control_data().await?.is_clean() {
            return Err(PostgresError::State(
                "PostgreSQL did not shut down cleanly".to_owned(),
            ));
        }

        if let Some(losses) = losses {
            self.archive(losses).await?;
        }
        Ok(fork)
    }

    /// Waits until the standby has replayed all of its local WAL, and returns the position at which that WAL ends. A
    /// standby that still receives WAL is detached from its upstream first.
    async fn local_wal_end(&self) -> Result<Position, PostgresError> {
        loop {
            match self.observe().await? {
                Process::Standby {
                    position: Some(position),
                    receiving: false,
                    ..
                } => return Ok(position),
                Process::Standby {
                    receiving: true, ..
                } => self.detach().await?,
                Process::Primary { .. } => {
                    return Err(PostgresError::State("the replica is a primary".to_owned()));
                }
                Process::Stopped { .. } => {
                    return Err(PostgresError::State(
                        "PostgreSQL stopped during WAL replay".to_owned(),
                    ));
                }
                _ => sleep(POLL).await,
            }
        }
    }

    /// Saves the replica's diverged WAL before a clone overwrites the data. If the data cannot be started, the whole
    /// data directory is saved, because it may hold the only copy of a commit.
    async fn archive_before_clone(&self, from: &Upstream) -> Result<(), PostgresError> {
        match self.archive_diverged(from).await {
            Ok(_) => Ok(()),
            // The upstream is unreachable, so the caller retries.
            Err(error) if error.is_transient() && self.connect_upstream(from).await.is_err() => {
                Err(error)
            }
            Err(error) => {
                tracing::warn!(unit = %self.settings.unit, error = %error.chain(), "archiving the entire unusable data directory");
                self.stop_now().await?;

                let end = Position {
                    timeline: 0,
                    flushed: Lsn(u64::MAX),
                };
                let losses = LossManifest {
                    incomplete: Some(error.chain()),
                    ..self.empty_manifest(Lsn(0), end)
                };

                self.archive(losses).await
            }
        }
    }

    /// Saves the replica's diverged WAL and its loss manifest in the directory `diverged-wal`, so that lost
    /// transactions can be examined later. The data directory is saved too if the WAL could not be decoded.
    async fn archive(&self, losses: LossManifest) -> Result<(), PostgresError> {
        let fork = losses.fork;
        let end = losses.end;
        let metadata = wal::DivergedWal {
            end,
            fork,
            primary_epoch: losses.epoch,
            archived_at: Timestamp::now(),
        };
        let pg_wal = self.pg_wal();
        let dir = self.settings.dir.join("diverged-wal");
        let transactions = losses.transactions;
        let incomplete = losses.incomplete.clone();
        let decoding_failed = incomplete
            .as_deref()
            .is_some_and(|reason| reason != UNDECLARED);
        let data = decoding_failed.then(|| self.pgdata());

        let archive = self
            .run_blocking(move |_| {
                wal::archive_diverged(&pg_wal, &metadata, &losses, data.as_deref(), &dir)
                    .map_err(file_error("archive diverged WAL in", &dir))
            })
            .await?;
        tracing::warn!(
            unit = %self.settings.unit, dir = %archive.display(), %fork, %end, transactions, incomplete,
            "archived diverged WAL and its loss manifest"
        );

        Ok(())
    }

    /// The directory that holds the WAL fetched for a rewind. The directory is outside the data directory, from which
    /// `pg_rewind` removes every file that the primary lacks.
    pub(crate) fn fetched_wal_dir(&self) -> PathBuf {
        self.settings.dir.join("fetched-wal")
    }

    pub(crate) async fn remove_fetched_wal(&self) -> Result<(), PostgresError> {
        let dir = self.fetched_wal_dir();
        self.run_blocking(move |_| files::remove_dir(&dir).map_err(file_error("remove", &dir)))
            .await
    }

    pub(crate) async fn create_staging_dir(&self) -> Result<PathBuf, PostgresError> {
        let staging = self.settings.dir.join("pgdata.new");
        let stale = staging.clone();
        let installation = self.settings.installation.clone();
        self.run_blocking(move |_| {
            shared_memory::release(&installation, &stale);
            files::remove_dir(&stale).map_err(file_error("remove", &stale))
        })
        .await?;
        self.settings.installation.create_dir(&staging)?;

        Ok(staging)
    }

    /// Deletes the replica's data directory, and renames the prepared directory `staging` to take its place. Also
    /// resets the saved state that described the old data.
    pub(crate) async fn install_staging_dir(&self, staging: PathBuf) -> Result<(), PostgresError> {
        let data = self.pgdata();
        let monitor = self.monitor.clone();
        let installation = self.settings.installation.clone();
        self.run_blocking(move |durable| install(durable, &monitor, &installation, &staging, &data))
            .await
    }

    pub(crate) async fn run_tool(
        &self,
        program: &str,
        args: &[&str],
        input: String,
        limit: Duration,
    ) -> Result<String, PostgresError> {
        let args = args.iter().map(|&arg| arg.to_owned()).collect();
        let marker = self.tool_marker();
        self.settings
            .installation
            .run(Tool {
                program,
                args,
                env: BTreeMap::new(),
                input,
                timeout: limit,
                marker: &marker,
                priority: Priority::Serving,
            })
            .await
    }
}

/// Replaces `data` with `staging` and resets the state that described the old data. Blocks on the disk.
pub(crate) fn install(
    durable: &StateFile,
    monitor: &Mutex<Monitor>,
    installation: &Installation,
    staging: &Path,
    data: &Path,
) -> Result<(), PostgresError> {
    durable.update(State::invalidate_data)?;
    *lock(monitor) = Monitor::default();
    shared_memory::release(installation, data);
    files::remove_dir(data).map_err(file_error("remove", data))?;
    fs::rename(staging, data).map_err(file_error("rename to", data))?;

    let dir = files::parent(data);
    files::sync_dir(dir).map_err(file_error("sync", dir))?;
    durable.update(|state| state.broken = false)
}
