//! Actions of a standby: comparing its WAL with an upstream's, following that upstream, and detaching from it.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_pki::Identity;
use dujiang_pki::postgres::Tls;
use dujiang_service::lock;
use dujiang_types::{DcId, Lsn, Position};
use dujiang_unit::agent::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::Deserialize;
use tokio_postgres::error::SqlState;

use super::partial_segments::timeline_starts;
use crate::configuration::config::slot_name;
use crate::configuration::settings::ROLE_REPLICATION;
use crate::configuration::state::Upstream;
use crate::error::{PostgresError, file_error};
use crate::exchange;
use crate::replica::{RELOAD, Replica};
use crate::server::lifecycle::urgent_poll;
use crate::sql::{Endpoint, Session, literal};
use crate::wal::{self, History};

/// How long a standby that stops streaming waits for its WAL receiver to exit. Only a frozen receiver takes longer.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);

/// First minor releases with the fix that [`Replica::recovers_torn_record`] needs. Later major versions all
/// have it.
const TORN_RECORD_FIX: [(u32, u32); 3] = [(15, 11), (16, 7), (17, 3)];

/// The file in a replica's directory that holds the result of [`upstream_version`].
const UPSTREAM_VERSION_FILE: &str = "upstream-version";

/// The major version of the upstream that the replica in `dir` could not clone with its own programs. `None` if there was
/// no such upstream, or if the replica has data.
pub fn upstream_version(dir: &Path) -> Option<String> {
    if exchange::major_version(dir).is_some() {
        return None;
    }
    std::fs::read_to_string(dir.join(UPSTREAM_VERSION_FILE)).ok()
}

/// Whether a replica can stream from an upstream server with the WAL that it has, or must first be rewound or cloned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalCompatibility {
    /// The replica's WAL is part of the upstream's history, so the replica can stream from its current position.
    Compatible,
    /// The replica has WAL that the upstream lacks, and must be rewound.
    Diverged,
    /// The upstream has removed or damaged the required WAL, or the replica has started reading an abandoned timeline.
    NeedsClone,
}

impl Replica {
    /// Makes this standby stream from `upstream` if its WAL is compatible, which may restart PostgreSQL. Otherwise
    /// changes nothing locally, and the result says whether a rewind or a clone is needed.
    ///
    /// A diverged replica must never connect: it would acknowledge LSNs that hold different records on the primary.
    pub async fn follow(&self, upstream: &Upstream) -> Result<WalCompatibility, PostgresError> {
        let (compatibility, abandoned) = self.compare(upstream).await?;
        if compatibility == WalCompatibility::Compatible {
            let source = upstream.clone();
            self.update_state(move |state| state.upstream = Some(source))
                .await?;
            self.clear_recovery_target(&abandoned).await?;

            let session = self.session().await?;
            self.reload(&session).await?;

            // The follow has succeeded and would not be retried, so a failed cleanup is only logged.
            if let Err(error) = drop_old_slots(&session).await {
                tracing::warn!(unit = %self.settings.unit, error = %error.chain(), "cannot drop old replication slots");
            }
        }

        Ok(compatibility)
    }

    /// Compares the WAL of a standby that is not streaming with the WAL of its `upstream` again, and returns whether
    /// the standby can stream, or needs a rewind or a clone. If it can stream, also completes a follow that was
    /// interrupted before PostgreSQL reloaded its configuration.
    pub async fn resume_following(
        &self,
        upstream: &Upstream,
    ) -> Result<WalCompatibility, PostgresError> {
        // This comes first, because a hole can hide the end of the local WAL.
        let history = upstream_history(&self.connect_upstream(upstream).await?).await?;
        if self.has_received_hole(&history).await? {
            tracing::error!(unit = %self.settings.unit, "the primary has sent WAL that cannot be read");
            return Ok(WalCompatibility::NeedsClone);
        }

        let (compatibility, abandoned) = self.compare(upstream).await?;
        if compatibility == WalCompatibility::Compatible
            && self.state().upstream.as_ref() == Some(upstream)
        {
            self.clear_recovery_target(&abandoned).await?;
            let session = self.session().await?;
            self.reload(&session).await?;
        }

        Ok(compatibility)
    }

    /// Compares the local WAL with the WAL of `upstream`. Unless the replica has diverged, also ensures that it has a
    /// replication slot on the upstream.
    pub async fn check_upstream(
        &self,
        upstream: &Upstream,
    ) -> Result<WalCompatibility, PostgresError> {
        self.compare(upstream)
            .await
            .map(|(compatibility, _)| compatibility)
    }

    /// Like [`Self::check_upstream`], and also returns the history files of abandoned timelines.
    async fn compare(
        &self,
        upstream: &Upstream,
    ) -> Result<(WalCompatibility, Vec<PathBuf>), PostgresError> {
        let none = Vec::new;
        let Process::Standby {
            position: Some(local),
            ..
        } = self.observe().await?
        else {
            return Err(PostgresError::State(
                "the end of the local WAL is not known yet".to_owned(),
            ));
        };

        let prepared = lock(&self.next_upstream).take();
        let session = match prepared {
            Some((target, session)) if target == *upstream && !session.is_closed() => session,
            _ => self.connect_upstream(upstream).await?,
        };
        let history = upstream_history(&session).await?;
        let local = self.without_torn_record(&history, local).await?;
        if self.divergence_point(&history, local)?.is_some() {
            return Ok((WalCompatibility::Diverged, none()));
        }

        let pg_wal = self.pg_wal();
        let abandoned = wal::abandoned_timeline(&pg_wal, local, &history)
            .map_err(file_error("list the timelines in", &pg_wal))?;
        if let Some(timeline) = abandoned {
            tracing::warn!(unit = %self.settings.unit, timeline, "the standby is reading an abandoned timeline");
            return Ok((WalCompatibility::NeedsClone, none()));
        }

        // The slot is created only now: for a diverged replica it would retain WAL needlessly.
        if !self.ensure_slot(&session).await? {
            return Ok((WalCompatibility::NeedsClone, none()));
        }

        let sent = history.first_segments(local.timeline, local.flushed);
        let names: Vec<String> = sent.iter().map(|name| literal(name)).collect();
        let query = format!(
            "SELECT count(*) FROM pg_ls_waldir() WHERE name IN ({})",
            names.join(", ")
        );
        let found: usize = session.row("find the next WAL segments", &query).await?;
        if found != sent.len() {
            return Ok((WalCompatibility::NeedsClone, none()));
        }

        let abandoned = wal::abandoned_histories(&pg_wal, local.timeline, &history);
        Ok((
            WalCompatibility::Compatible,
            abandoned.map_err(file_error("list the timelines in", &pg_wal))?,
        ))
    }

    /// Logs in to `database` on another replica of the unit, as the replication role. Also returns the version of the
    /// password that the replica has accepted.
    pub(crate) async fn connect_replica(
        &self,
        replica: &Upstream,
        database: &str,
    ) -> Result<(Session, u32), PostgresError> {
        let as_database = || {
            Tls::new(
                &Identity::from_file(&self.settings.database_identity)?,
                &replica.dc,
            )
        };

        let tls = as_database().map_err(PostgresError::Identity)?;
        let endpoint = Endpoint::Network(&tls, replica.address);
        self.settings
            .log_in(endpoint, ROLE_REPLICATION, database)
            .await
    }

    pub(crate) async fn connect_upstream(
        &self,
        upstream: &Upstream,
    ) -> Result<Session, PostgresError> {
        let (session, version) = self.connect_replica(upstream, "postgres").await?;
        self.files.set_upstream_version(version);

        self.check_major_version(&session).await?;
        Ok(session)
    }

    /// Fails if the upstream runs another major version of PostgreSQL than this replica.
    ///
    /// Until the upstream's host has applied an exchange, the upstream's address leads to the unit's other database.
    /// That database would look like a diverged history, and this replica would wrongly clone it.
    async fn check_major_version(&self, upstream: &Session) -> Result<(), PostgresError> {
        let major = u64::from(upstream.major_version().await?);
        if exchange::major_version(&self.settings.dir) == Some(major) {
            return Ok(());
        }

        // A replica without data has only its programs to compare.
        let installed = self.settings.installation.version().await?;
        if installed.starts_with(&format!("{major}.")) {
            return Ok(());
        }

        if exchange::major_version(&self.settings.dir).is_none() {
            let file = self.settings.dir.join(UPSTREAM_VERSION_FILE);
            self.settings
                .installation
                .write_private(&file, &major.to_string())?;
            self.needs_other_version.store(true, Ordering::Relaxed);
        }

        Err(PostgresError::State(format!(
            "the upstream runs PostgreSQL {major}, but this replica runs {installed}"
        )))
    }

    /// Whether the replica can clone its upstream only after it is opened again with the programs of [`upstream_version`].
    pub fn needs_other_version(&self) -> bool {
        self.needs_other_version.load(Ordering::Relaxed)
    }

    /// The LSN at which the local WAL diverges from the upstream's, if it does.
    pub(crate) async fn fork(
        &self,
        upstream: &Session,
        local: Position,
    ) -> Result<Option<Lsn>, PostgresError> {
        let history = upstream_history(upstream).await?;
        let local = self.without_torn_record(&history, local).await?;
        self.divergence_point(&history, local)
    }

    /// The end of the local WAL, excluding a torn final record.
    ///
    /// A primary that dies during a long record has already sent its full pages. They are never replayed, and
    /// the new timeline starts before them. Treating them as divergence would force a needless clone.
    async fn without_torn_record(
        &self,
        history: &History,
        local: Position,
    ) -> Result<Position, PostgresError> {
        match history.switchpoint(local.timeline) {
            Some(switchpoint)
                if switchpoint < local.flushed
                    && self.recovers_torn_record(local.flushed).await? =>
            {
                let torn = !self.has_record(local.timeline, switchpoint).await?;
                Ok(if torn {
                    Position {
                        flushed: switchpoint,
                        ..local
                    }
                } else {
                    local
                })
            }
            _ => Ok(local),
        }
    }

    /// True if PostgreSQL can follow a timeline switch past a torn record that ends at `end`.
    ///
    /// At a segment boundary every release waits for a segment that does not exist. Older releases would
    /// acknowledge WAL that they do not replay.
    async fn recovers_torn_record(&self, end: Lsn) -> Result<bool, PostgresError> {
        if end.0.is_multiple_of(wal::SEGMENT_BYTES) {
            return Ok(false);
        }

        let version = self.settings.installation.version().await?;
        let mut numbers = version
            .split('.')
            .map(|number| number.parse::<u32>().unwrap_or_default());
        let major = numbers.next().unwrap_or_default();
        let minor = numbers.next().unwrap_or_default();
        Ok(TORN_RECORD_FIX
            .iter()
            .all(|(fixed_major, since)| major != *fixed_major || minor >= *since))
    }

    fn divergence_point(
        &self,
        history: &History,
        local: Position,
    ) -> Result<Option<Lsn>, PostgresError> {
        let pg_wal = self.pg_wal();
        let local_history = wal::read_history(&pg_wal, local.timeline)
            .map_err(file_error("read the history in", &pg_wal))?;
        Ok(history.fork(local, &local_history))
    }

    /// Creates a replication slot for each of the other replicas, named by `members`, on a standby that is about to be promoted.
    ///
    /// A slot retains the WAL from the standby's last restartpoint, which is what a rewind of the former primary replays.
    pub async fn reserve_wal(&self, members: &[DcId]) -> Result<(), PostgresError> {
        let names: Vec<String> = members
            .iter()
            .map(|member| literal(&slot_name(member)))
            .collect();
        let sql = format!(
            "SELECT pg_create_physical_replication_slot(name, true) FROM unnest(ARRAY[{}]::name[]) AS name
             WHERE name NOT IN (SELECT slot_name FROM pg_replication_slots)",
            names.join(", ")
        );

        let session = self.session().await?;
        session.rows("create the slots", &sql).await.map(drop)
    }

    /// Creates this replica's replication slot on the upstream server unless it exists, so that the upstream retains
    /// WAL for the replica. Returns false if the slot had been invalidated and was recreated, which means that needed
    /// WAL may be gone.
    pub(crate) async fn ensure_slot(&self, upstream: &Session) -> Result<bool, PostgresError> {
        #[derive(Deserialize)]
        struct Change {
            was_lost: bool,
        }

        let name = literal(&slot_name(&self.settings.member));
        let slot = format!("FROM pg_replication_slots WHERE slot_name = {name}");
        let sql = format!(
            "SELECT true AS was_lost, pg_drop_replication_slot(slot_name) {slot} AND wal_status = 'lost';
             SELECT false AS was_lost, pg_create_physical_replication_slot({name}, true) WHERE NOT EXISTS (SELECT {slot})"
        );

        let changes: Vec<Change> = upstream.rows("create the slot", &sql).await?.all()?;
        Ok(!changes.iter().any(|change| change.was_lost))
    }

    /// Durably stops streaming; afterwards the WAL cannot grow.
    ///
    /// Stops PostgreSQL if it has a partial segment or the history of a timeline without WAL. The next start
    /// repairs both.
    pub async fn detach(&self) -> Result<(), PostgresError> {
        *lock(&self.next_upstream) = None;
        self.stop_receivers().await?;

        // Only another timeline can bring either defect to a running server.
        let verified = lock(&self.verified_wal).take();
        if verified.is_some() && verified == self.run_and_timeline().await? {
            return Ok(());
        }

        let Some(reason) = self.wal_defect().await? else {
            return Ok(());
        };
        tracing::warn!(unit = %self.settings.unit, reason, "restarting the standby");

        self.stop_now().await
    }

    /// Checks the WAL files for the defects that [`Self::detach`] looks for, and remembers a clean result. A move's
    /// preparation calls this, so that the later detach can skip the check.
    pub(crate) async fn verify_wal(&self) -> Result<(), PostgresError> {
        let before = self.run_and_timeline().await?;
        let is_intact = self.wal_defect().await?.is_none();

        // A segment that was created during the first pass could be partial. After it, the timeline's WAL exists.
        if is_intact
            && self.state().target_timeline.is_none()
            && self.partial_segments().await?.is_empty()
        {
            *lock(&self.verified_wal) = before;
        }
        Ok(())
    }

    async fn wal_defect(&self) -> Result<Option<&'static str>, PostgresError> {
        Ok(if !self.partial_segments().await?.is_empty() {
            Some("the newest WAL segment is partial")
        } else if self.needs_recovery_target().await? {
            Some("a newer timeline has a history file but no WAL")
        } else {
            None
        })
    }

    /// The ID of the running server's guard, and the newest timeline that has a history file; `None` if either is
    /// missing. While both are unchanged, an earlier check of the WAL files is still valid.
    async fn run_and_timeline(&self) -> Result<Option<(String, u32)>, PostgresError> {
        let pg_wal = self.pg_wal();
        let starts = self
            .run_blocking(move |_| {
                timeline_starts(&pg_wal).map_err(file_error("list the timelines in", &pg_wal))
            })
            .await?;

        let token = self.current_run().map(|run| run.token);
        Ok(token.zip(starts.first().map(|start| start.timeline)))
    }

    async fn stop_receivers(&self) -> Result<(), PostgresError> {
        // Clearing the upstream also empties the password file, so a late-starting receiver cannot connect.
        self.update_state(|state| state.upstream = None).await?;
        self.files.write(&self.settings, &self.state())?;

        let session = self.session().await?;
        session.rows("reload the configuration", RELOAD).await?;

        let mut poll = urgent_poll(DETACH_TIMEOUT);
        let receivers = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walreceiver'";
        loop {
            let rows = session
                .prepared_rows("find the receiver", receivers)
                .await?;
            let Some(pid) = rows.first::<i32>()? else {
                return Ok(());
            };

            // Signalled directly, because the startup process may be busy with replay.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
            if !poll.pause().await {
                return Err(PostgresError::Timeout("stop the WAL receiver"));
            }
        }
    }
}

/// Drops the replication slots of a former primary.
///
/// Active slots are skipped: a standby that has not learned of the new home reconnects within 100 ms. They
/// are dropped at the next follow, and `max_slot_wal_keep_size` bounds them until then.
async fn drop_old_slots(session: &Session) -> Result<(), PostgresError> {
    let list = "SELECT slot_name FROM pg_replication_slots";
    for name in session.column::<String>("list old slots", list).await? {
        let drop = format!("SELECT pg_drop_replication_slot({})", literal(&name));
        match session.rows("drop an old slot", &drop).await {
            Err(error) if error.sqlstate() == Some(&SqlState::OBJECT_IN_USE) => {
                tracing::info!(slot = name, "an old replication slot is still active");
            }
            dropped => {
                dropped?;
            }
        }
    }

    Ok(())
}

/// Reads the upstream's timeline history. Waits for its promotion, because standbys arrive early and the
/// first commit needs one of them.
pub(crate) async fn upstream_history(upstream: &Session) -> Result<History, PostgresError> {
    #[derive(Deserialize)]
    struct Promoted {
        timeline: String,
        history: String,
    }

    let sql = include_str!("timeline_history.sql");
    let rows = upstream.rows("read the upstream's history", sql).await?;
    let Some(row) = rows.first::<Promoted>()? else {
        return Err(PostgresError::State(
            "the upstream is not primary yet".to_owned(),
        ));
    };

    let parse = || History::parse(u32::from_str_radix(&row.timeline, 16).ok()?, &row.history);
    parse().ok_or_else(|| PostgresError::State("the upstream's timeline cannot be read".to_owned()))
}

/// Waits up to about two seconds for the upstream server to finish its promotion. Fails if the server is still in
/// recovery, so that the caller reconsiders which upstream to follow.
pub(crate) async fn wait_for_promotion(upstream: &Session) -> Result<(), PostgresError> {
    upstream_history(upstream).await.map(drop)
}
