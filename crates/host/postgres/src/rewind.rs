//! Rewinds a former primary to the history of the new one.
//!
//! `pg_rewind` returns the data to the last checkpoint that both servers share. The replica must then replay all WAL from
//! that checkpoint's redo point up to the present, and `pg_rewind` copies only the WAL that the new primary still has.
//!
//! For example, the last common checkpoint began in segment 20, the histories fork in segment 45, and the former primary
//! returns when the new primary writes segment 900. Segments 20 to 900 are needed:
//!
//! 1. The new primary has retained them, in a replication slot that it created before its promotion.
//! 2. If that slot has exceeded `max_slot_wal_keep_size`, a new slot retains the segments from, say, 870. Segments 20 to 44
//!    are taken from the replica's own `pg_wal`, and 45 to 869 from the primary or the archive.
//! 3. If a segment exists nowhere, the rewind fails before `pg_rewind` runs, and the replica is cloned.
//!
//! A rewind works in place, and marks the data as broken until it completes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::postgres::health::RepairStep;
use dujiang_service::{files, lock};
use dujiang_types::Lsn;
use nix::sys::statvfs::statvfs;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::backup::Repository;
use crate::configuration::config::{REWINDING, conninfo, slot_name};
use crate::configuration::state::{State, Upstream};
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::replication::bootstrap::{NO_TIMEOUT, STOP_TIMEOUT};
use crate::replication::partial_segments::CHECK_TIMEOUT;
use crate::replication::primary::CHECKPOINT_TIMEOUT;
use crate::replication::repair::Sample;
use crate::replication::standby::upstream_history;
use crate::sql::{STATEMENT_TIMEOUT, Session, literal};
use crate::wal::{self, History, SEGMENT_BYTES};

const CATCH_UP_POLL: Duration = Duration::from_millis(100);
/// How far a search for checkpoints reads beyond the end of a WAL segment. The distance exceeds the size of a
/// checkpoint record, which may continue in the next segment.
const RECORD_OVERLAP_BYTES: u64 = 1024;

/// What is needed to find a WAL segment of the new history, on the primary or in the archive.
struct WalSources<'a> {
    primary: &'a Session,
    /// The primary's timeline history.
    history: History,
    /// The PostgreSQL system identifier of the database, which selects the backup series whose archive holds its WAL.
    system: i64,
}

impl WalSources<'_> {
    fn file_name(&self, segment: u64) -> String {
        wal::file_name(self.history.timeline_of_segment(segment), segment)
    }
}

/// Returns one diverged replica to the new primary's history with `pg_rewind`, after fetching the WAL that the replica
/// must replay.
#[derive(Debug, Clone, Copy)]
pub struct Rewind<'a> {
    replica: &'a Replica,
    archive: Option<&'a Repository>,
}

impl<'a> Rewind<'a> {
    /// Prepares a rewind of `replica`. WAL that the new primary has already removed is read from `archive`, which is
    /// `None` for a unit without a backup repository.
    pub fn new(replica: &'a Replica, archive: Option<&'a Repository>) -> Self {
        Self { replica, archive }
    }

    /// Archives diverged WAL and rewinds to the history of `from`.
    ///
    /// # Errors
    /// If the WAL is gone, or anything fails once `pg_rewind` has started, the data is marked as broken and must be cloned.
    pub async fn run(self, from: &Upstream) -> Result<(), PostgresError> {
        let fork = Box::pin(self.replica.archive_diverged(from)).await?;
        let primary = self.replica.connect_upstream(from).await?;

        let result = Box::pin(self.rewind_stopped(from, &primary, fork)).await;
        self.replica.remove_fetched_wal().await?;
        result
    }

    async fn rewind_stopped(
        self,
        from: &Upstream,
        primary: &Session,
        fork: Option<Lsn>,
    ) -> Result<(), PostgresError> {
        self.replica.ensure_slot(primary).await?;
        let redo = match self.collect_wal(primary, fork).await {
            Ok(redo) => redo,
            // The primary is unreachable. The data is intact, so the caller retries.
            Err(error)
                if error.is_transient() && self.replica.connect_upstream(from).await.is_err() =>
            {
                return Err(error);
            }
            Err(error) => {
                self.replica.update_state(State::invalidate_data).await?;
                return Err(error);
            }
        };

        let copied_until = primary.flush_lsn().await?;
        self.run_pg_rewind(from).await?;
        self.install_fetched_wal().await?;

        // The replica now has this WAL. Releasing it leaves the slot's whole limit for the time of the replay.
        let advance = format!(
            "SELECT pg_replication_slot_advance(slot_name, '{copied_until}') {} AND restart_lsn < '{copied_until}'",
            self.own_slot_sql()
        );
        primary.rows("advance the slot", &advance).await?;

        let consistent_at = primary.flush_lsn().await?;
        self.catch_up(from, redo, consistent_at).await?;
        self.replica
            .update_state(|state| state.broken = false)
            .await
    }

    fn own_slot_sql(self) -> String {
        let name = literal(&slot_name(&self.replica.settings.member));
        format!("FROM pg_replication_slots WHERE slot_name = {name}")
    }

    /// Fetches the WAL segments that the rewound replica must replay, and that its replication slot on the primary does
    /// not retain. Returns the WAL position at which that replay will begin. Fails if a segment exists nowhere, or the
    /// disk has too little room.
    async fn collect_wal(self, primary: &Session, fork: Option<Lsn>) -> Result<Lsn, PostgresError> {
        #[derive(Deserialize)]
        struct Control {
            system_identifier: i64,
            timeline_id: u32,
        }

        let Some(fork) = fork else {
            return Ok(self.replica.control_data().await?.redo);
        };

        let sql = "SELECT system_identifier, timeline_id FROM pg_control_system(), pg_control_checkpoint()";
        let control: Control = primary.row("read the upstream's control file", sql).await?;
        let sources = WalSources {
            primary,
            history: upstream_history(primary).await?,
            system: control.system_identifier,
        };

        // Until its first checkpoint, a promoted server's control file names the old timeline, which misleads `pg_rewind`.
        if control.timeline_id != sources.history.timeline {
            primary
                .rows_within(CHECKPOINT_TIMEOUT, "checkpoint the upstream", "CHECKPOINT")
                .await?;
        }

        self.replica.remove_fetched_wal().await?;
        self.replica
            .settings
            .installation
            .create_dir(&self.replica.fetched_wal_dir())?;

        let redo = self.common_redo(&sources, fork).await?;
        let first = redo.0 / SEGMENT_BYTES;
        let mut next = first;

        // The slot may exceed its limit while segments are fetched. Its replacement then begins later.
        loop {
            let retained = self.first_retained_segment(primary).await?;
            if next >= retained {
                return Ok(redo);
            }

            self.check_room((retained - next) * SEGMENT_BYTES)?;
            for segment in next..retained {
                let sample = Sample {
                    done_bytes: (segment - first) * SEGMENT_BYTES,
                    total_bytes: Some((retained - first) * SEGMENT_BYTES),
                    activity: 0,
                };
                self.replica.report_progress(RepairStep::FetchWal, sample);

                // From the fork's segment on, the replica's own files hold the diverged history.
                let name = sources.file_name(segment);
                if segment < fork.0 / SEGMENT_BYTES && self.replica.pg_wal().join(&name).exists() {
                    self.copy_own_segment(&name).await?;
                } else {
                    self.fetch_segment(&sources, segment).await?;
                }
            }
            next = retained;
        }
    }

    /// Fails if fetching `bytes` of WAL would take more than half of the free space, which the host's other databases need too.
    fn check_room(self, bytes: u64) -> Result<(), PostgresError> {
        let dir = &self.replica.settings.dir;
        let disk = statvfs(dir).map_err(|errno| file_error("measure", dir)(errno.into()))?;
        let free = disk.blocks_available().saturating_mul(disk.fragment_size());
        if bytes <= free / 2 {
            return Ok(());
        }

        Err(PostgresError::State(format!(
            "the rewind needs {} MiB of WAL, but only {} MiB of disk are free",
            bytes >> 20,
            free >> 20
        )))
    }

    /// The number of the first segment that this replica's slot retains on the primary. Replaces a slot that was invalidated.
    async fn first_retained_segment(self, primary: &Session) -> Result<u64, PostgresError> {
        // A slot that is over its limit would lose its WAL at the next checkpoint.
        let slot = self.own_slot_sql();
        let release = format!(
            "SELECT pg_drop_replication_slot(slot_name) {slot} AND wal_status = 'unreserved' AND NOT active"
        );
        primary.rows("drop an old slot", &release).await?;
        self.replica.ensure_slot(primary).await?;

        let restart: Option<Lsn> = primary
            .row("read the slot", &format!("SELECT restart_lsn {slot}"))
            .await?;
        let restart = restart.ok_or_else(|| {
            PostgresError::State("the server returned no WAL position".to_owned())
        })?;
        Ok(restart.0 / SEGMENT_BYTES)
    }

    /// The redo point of the last checkpoint before the histories fork, which is the WAL position from which the
    /// rewound replica must replay.
    ///
    /// Usually the control file names that checkpoint. But a former primary may have completed another checkpoint after
    /// the fork, and removed its older WAL. `pg_rewind` reads that WAL, so the search puts the segments that it passes
    /// back into `pg_wal`.
    async fn common_redo(self, sources: &WalSources<'_>, fork: Lsn) -> Result<Lsn, PostgresError> {
        let control = self.replica.control_data().await?;
        if control.checkpoint.flushed < fork {
            return Ok(control.redo);
        }

        let pg_wal = self.replica.pg_wal();
        let own = wal::read_history(&pg_wal, control.timeline())
            .map_err(file_error("read the history in", &pg_wal))?;
        let fork_segment = fork.0 / SEGMENT_BYTES;

        // The replica may also have removed the segment of the fork, and later ones. Then no other copy of them exists.
        for segment in (0..=fork_segment).rev() {
            let timeline = own.timeline_of_segment(segment);
            let name = wal::file_name(timeline, segment);
            let path = pg_wal.join(&name);
            if !path.exists() {
                if segment == fork_segment {
                    return Err(PostgresError::WalRemoved(name));
                }

                let fetched = self.fetch_segment(sources, segment).await?;
                fs::rename(fetched, &path).map_err(file_error("rename to", &path))?;
            }

            let start = Lsn(segment * SEGMENT_BYTES);
            let end = fork.min(Lsn(start.0 + SEGMENT_BYTES + RECORD_OVERLAP_BYTES));
            if let Some(redo) = self.last_redo_between(timeline, start, end).await {
                return Ok(redo);
            }
        }

        Err(PostgresError::WalRemoved(sources.file_name(0)))
    }

    /// The redo point of the last checkpoint record in a range of the local WAL.
    ///
    /// `pg_waldump` fails for a range in which no record starts. Overlooking a checkpoint only makes the rewind keep more WAL.
    async fn last_redo_between(self, timeline: u32, start: Lsn, end: Lsn) -> Option<Lsn> {
        let args = [
            "--rmgr=XLOG",
            &format!("--path={}", self.replica.pg_wal().display()),
            &format!("--timeline={timeline}"),
            &format!("--start={start}"),
            &format!("--end={end}"),
        ];
        let records = self
            .replica
            .run_tool("pg_waldump", &args, String::new(), CHECK_TIMEOUT)
            .await
            .ok()?;

        // "... desc: CHECKPOINT_ONLINE redo 0/52C00028; tli 2; ..."
        records.lines().rev().find_map(|record| {
            let (_, checkpoint) = record.split_once("desc: CHECKPOINT_")?;
            let (_, fields) = checkpoint.split_once(" redo ")?;
            fields.split_once(';')?.0.parse().ok()
        })
    }

    /// Copies a WAL segment from the replica's own `pg_wal` to the directory of fetched WAL. A hard link would not be
    /// safe, because `pg_rewind` overwrites files in place.
    async fn copy_own_segment(self, name: &str) -> Result<(), PostgresError> {
        let own = self.replica.pg_wal().join(name);
        let copy = self.replica.fetched_wal_dir().join(name);
        let installation = self.replica.settings.installation.clone();

        self.replica
            .run_blocking(move |_| {
                fs::copy(&own, &copy).map_err(file_error("copy", &own))?;
                installation.chown(&copy)
            })
            .await
    }

    /// Copies a complete segment from the primary, or else from the archive. Returns the new file.
    async fn fetch_segment(
        self,
        sources: &WalSources<'_>,
        segment: u64,
    ) -> Result<PathBuf, PostgresError> {
        let name = sources.file_name(segment);
        let path = self.replica.fetched_wal_dir().join(&name);

        if let Some(content) = read_segment(sources.primary, &name).await? {
            let file = path.clone();
            self.replica
                .run_blocking(move |_| {
                    fs::write(&file, content).map_err(file_error("write", &file))
                })
                .await?;
            self.replica.settings.installation.chown(&path)?;

            // The primary may have recycled the file while it was read.
            if wal::is_written(&path, Lsn(segment * SEGMENT_BYTES)).unwrap_or(false) {
                return Ok(path);
            }
        }

        match self.archive {
            Some(archive) if archive.get_segment(sources.system, &name, &path).await? => Ok(path),
            _ => Err(PostgresError::WalRemoved(name)),
        }
    }

    /// Moves the WAL segments that were fetched for the rewind into the replica's `pg_wal` directory, durably.
    async fn install_fetched_wal(self) -> Result<(), PostgresError> {
        let dir = self.replica.fetched_wal_dir();
        let pg_wal = self.replica.pg_wal();
        self.replica
            .run_blocking(move |_| {
                move_files(&dir, &pg_wal).map_err(file_error("move WAL into", &pg_wal))
            })
            .await
    }

    async fn run_pg_rewind(self, from: &Upstream) -> Result<(), PostgresError> {
        self.replica.install_certificate()?;
        self.replica
            .files
            .write_tool_password(&self.replica.settings, from)?;

        let connection = conninfo(
            &self.replica.files,
            from,
            &self.replica.files.tool_password(),
            REWINDING,
            Some("postgres"),
        );
        let data = self.replica.pgdata().display().to_string();
        let config = self.replica.files.main().display().to_string();
        let args = [
            "--target-pgdata",
            &data,
            "--source-server",
            &connection,
            "--config-file",
            &config,
            "--no-ensure-shutdown",
        ];

        lock(&self.replica.monitor).detector.rewind();
        self.replica.update_state(State::invalidate_data).await?;
        self.replica
            .run_copy_tool(RepairStep::Rewind, "pg_rewind", &args, NO_TIMEOUT)
            .await
    }

    /// Starts PostgreSQL as a standby of `from`, waits until the rewound data is consistent, and stops PostgreSQL. The
    /// WAL positions `redo` and `consistent_at` are the replay's start and estimated end, and only measure progress.
    ///
    /// Consistency requires the WAL that `from` wrote during the rewind. A start without an upstream would wait for
    /// that WAL forever.
    async fn catch_up(
        self,
        from: &Upstream,
        redo: Lsn,
        consistent_at: Lsn,
    ) -> Result<(), PostgresError> {
        let streaming = State {
            upstream: Some(from.clone()),
            target_timeline: None,
            sync_set: None,
            open: false,
            ..self.replica.state()
        };
        self.replica
            .files
            .write_as(&self.replica.settings, &streaming, REWINDING)?;

        let replay = async {
            self.replica.start_configured().await?;
            self.wait_for_consistency(from).await
        };
        let measure = || self.replica.measure_recovery(redo, Some(consistent_at));
        let consistent = self
            .replica
            .run_step(RepairStep::Replay, measure, replay)
            .await;

        self.replica.stop_gracefully(STOP_TIMEOUT).await?;
        consistent
    }

    async fn wait_for_consistency(self, from: &Upstream) -> Result<(), PostgresError> {
        let primary = self.replica.connect_upstream(from).await?;
        while self.replica.session().await.is_err() {
            if self.replica.is_stopped().await? {
                return Err(PostgresError::State(
                    "PostgreSQL stopped before reaching consistency".to_owned(),
                ));
            }

            // Fails early if the upstream is down or has removed the WAL.
            if !self.replica.ensure_slot(&primary).await? {
                return Err(PostgresError::State(
                    "the upstream has removed the required WAL".to_owned(),
                ));
            }

            sleep(CATCH_UP_POLL).await;
        }

        Ok(())
    }
}

/// The content of a segment in the primary's `pg_wal`; `None` if the primary has removed the file.
async fn read_segment(primary: &Session, name: &str) -> Result<Option<Vec<u8>>, PostgresError> {
    let operation = "read a WAL segment";
    let sql = format!("SELECT pg_read_binary_file('pg_wal/{name}', 0, {SEGMENT_BYTES}, true)");

    timeout(STATEMENT_TIMEOUT, primary.client().query_one(&sql, &[]))
        .await
        .map_err(|_| PostgresError::Timeout(operation))?
        .and_then(|row| row.try_get(0))
        .map_err(|source| PostgresError::Sql { operation, source })
}

fn move_files(from: &Path, to: &Path) -> std::io::Result<()> {
    for entry in files::if_exists(fs::read_dir(from))?.into_iter().flatten() {
        let entry = entry?;
        fs::File::open(entry.path())?.sync_all()?;
        fs::rename(entry.path(), to.join(entry.file_name()))?;
    }

    files::sync_dir(to)
}
