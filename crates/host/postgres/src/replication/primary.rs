//! Actions of a primary: promotion, sync set changes, client admission and write probes.
//!
//! A new primary must not acknowledge a commit that only this primary has. It therefore starts to serve in this order:
//!
//! 1. Configure the sync set while the server is still a standby.
//! 2. Persist the epoch, so that the replica is never promoted twice under that epoch.
//! 3. Promote to the timeline `epoch + 1`, and write the epoch into the fence.
//! 4. Confirm the sync set: commit a probe, and wait until enough members have flushed that commit.
//! 5. Admit the application in `pg_hba.conf`.
//!
//! For example, chengdu-2 is elected for unit-1 under epoch 8, with guiyang-1 in its sync set. It is promoted to
//! timeline 9, and its fence then rejects requests that still carry epoch 7. Clients are admitted only after guiyang-1
//! has flushed the confirming commit on timeline 9.

use std::time::Duration;

use dujiang_api::unit::SyncSet;
use dujiang_types::Epoch;
use serde::Deserialize;
use tokio::time::Instant;

use crate::admission::unproven_promotion::UnprovenPromotion;
use crate::configuration::config::sync_names;
use crate::configuration::state::State;
use crate::database::catalog::{allow_set_sql, retire_other_sets_sql};
use crate::error::{PostgresError, file_error};
use crate::replica::{RELOAD, Replica};
use crate::server::lifecycle::urgent_poll;
use crate::server::observe::standbys;
use crate::sql::{Session, WRITE_PROBE, literal};
use crate::wal;

/// How long a new sync set may take to reach every PostgreSQL process after a reload.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a WAL sender may take to apply a new sync set before it is terminated. Its replacement starts with the new
/// setting.
const SENDER_RELOAD_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the members of a sync set may take to flush the commit that confirms the set.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);

impl Replica {
    /// Promotes to timeline `epoch + 1` with sync set `set`, without admitting clients. The guard must hold a
    /// lease.
    ///
    /// The epoch is persisted first, so the replica is never promoted twice under one epoch.
    pub async fn promote(&self, epoch: Epoch, set: &SyncSet) -> Result<(), PostgresError> {
        self.promote_after(None, epoch, set).await
    }

    /// Promotes like [`Self::promote`], and also records `unproven`, the unit's last promotion without proof, in the
    /// same transaction as the fence.
    pub async fn promote_after(
        &self,
        unproven: Option<UnprovenPromotion>,
        epoch: Epoch,
        set: &SyncSet,
    ) -> Result<(), PostgresError> {
        let timeline = u32::try_from(epoch.0 + 1).map_err(|_| {
            PostgresError::State(format!("epoch {epoch} is beyond PostgreSQL's timelines"))
        })?;
        if self.state().primary_epoch >= Some(epoch) {
            return Err(PostgresError::State(format!(
                "the replica was already promoted under epoch {epoch}"
            )));
        }

        if self
            .lease_left_ms()
            .await
            .is_none_or(|left_ms| left_ms == 0)
        {
            return Err(PostgresError::State("the guard holds no lease".to_owned()));
        }

        if self.state().upstream.is_none() {
            self.set_aside_recycled_segments().await;
        }

        let session = self.session().await?;
        // Applied before the promotion, so that no commit skips synchronous replication.
        let state = State {
            sync_set: Some(set.clone()),
            upstream: None,
            open: false,
            ..self.state()
        };
        self.apply_set(&session, &state).await?;
        // The new configuration admits no further reader, and the existing readers must not become able to write.
        self.end_standby_sessions(&session, "true").await?;

        let pg_wal = self.pg_wal();
        for placeholder in wal::write_placeholders(&pg_wal, timeline)
            .map_err(file_error("write histories into", &pg_wal))?
        {
            self.settings.installation.chown(&placeholder)?;
        }

        self.update_state(move |now| {
            *now = State {
                primary_epoch: Some(epoch),
                ..state
            }
        })
        .await?;
        session
            .rows("request the promotion", "SELECT pg_promote(false)")
            .await?;

        // Includes replay of the remaining WAL, and ends before the controller's deadline.
        let mut poll = urgent_poll(Duration::from_millis(self.timing().promote_ms_max * 2 / 3));
        while session.is_in_recovery().await? {
            if !poll.pause().await {
                return Err(PostgresError::Timeout("promote"));
            }
        }

        let sql = "SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)";
        let name: String = session.row("read the new timeline", sql).await?;
        if name != format!("{timeline:08X}") {
            // The fence keeps its old epoch, so the state machine stops this primary.
            return Err(PostgresError::State(format!(
                "promoted to timeline {name} instead of {timeline}"
            )));
        }

        let mut fenced_set = self.fenced_set.lock().await;
        self.repair_schema(&session, epoch, set).await?;
        self.require_read_leases(&session, epoch).await?;
        let record = unproven.map(|unproven| self.record_promotion_sql(unproven));
        let fence = record.unwrap_or_default() + &self.fence_sql(epoch, set);
        session.rows("write the fence", &fence).await?;
        *fenced_set = Some(set.clone());

        // The unit's record tracks an interval of an earlier epoch from here on.
        self.files.drift().unverified = None;
        Ok(())
    }

    /// Applies a sync set and confirms it by waiting until enough members have flushed a new commit. Returns
    /// false if the set has too few members, in which case commits block.
    pub async fn set_sync(&self, set: &SyncSet) -> Result<bool, PostgresError> {
        let session = self.session().await?;
        let before = self.state().sync_set;
        let expected = set.clone();
        self.update_state(move |state| state.sync_set = Some(expected))
            .await?;

        // After a promotion, the set is in the fence and in the configuration, and needs only its confirmation.
        let mut fenced_set = self.fenced_set.lock().await;
        let is_applied = fenced_set.take().as_ref() == Some(set)
            && !self.state().open
            && has_set(&session, Some(set)).await?;
        if !is_applied {
            session
                .rows("allow the sync set", &allow_set_sql(set))
                .await?;
            self.apply_set(&session, &self.state()).await?;
        }

        // A set is retired only after the steps below, so the table also has the set before an interrupted change.
        let mut earlier_acks: Vec<u32> =
            before.iter().map(|set| set.required_acks.into()).collect();
        if !is_applied {
            let sql = "SELECT required_acks FROM dujiang.sync_sets WHERE valid_until = 'infinity'";
            earlier_acks.extend(session.column::<u32>("list the sync sets", sql).await?);
        }

        let generation = self.files.drift().generation;
        if (earlier_acks.contains(&0) || self.unverified().is_some()) && set.required_acks > 0 {
            // The checkpointer enables synchronous replication, and reloads its settings before each
            // checkpoint.
            let dedicated = self.new_session().await?;
            dedicated
                .rows_within(CHECKPOINT_TIMEOUT, "checkpoint", "CHECKPOINT")
                .await?;
        }

        let quorum_changed = before.is_none()
            || earlier_acks
                .iter()
                .any(|acks| *acks != u32::from(set.required_acks));
        self.settle_senders(&session, set, quorum_changed).await?;
        session
            .rows("retire earlier sync sets", &retire_other_sets_sql(set))
            .await?;
        *fenced_set = Some(set.clone());
        drop(fenced_set);
        if set.members.len() < usize::from(set.required_acks) {
            return Ok(false);
        }

        self.confirm(&session, set).await?;
        let mut log = self.files.drift();
        if log.generation == generation {
            log.unverified = None;
        }

        Ok(true)
    }

    /// Writes and reloads the configuration, and waits until `session` shows the new sync set. By then the postmaster
    /// has loaded the setting and has signalled all its children.
    async fn apply_set(&self, session: &Session, state: &State) -> Result<(), PostgresError> {
        self.files.write(&self.settings, state)?;
        session.rows("reload the configuration", RELOAD).await?;

        let is_applied = urgent_poll(SETTLE_TIMEOUT)
            .until(|| has_set(session, state.sync_set.as_ref()))
            .await?;
        is_applied
            .then_some(())
            .ok_or(PostgresError::Timeout("apply the sync set"))
    }

    /// Waits until every WAL sender has applied the sync set, as shown by its `sync_priority`. Each sender
    /// releases waiting commits according to its own copy of the setting.
    async fn settle_senders(
        &self,
        session: &Session,
        set: &SyncSet,
        restart_all: bool,
    ) -> Result<(), PostgresError> {
        #[derive(Deserialize)]
        struct Sender {
            pid: i32,
            application_name: Option<String>,
            is_synchronous: bool,
        }

        const SENDERS: &str = "SELECT pid, application_name, (sync_priority > 0) IS TRUE AS is_synchronous \
                               FROM pg_stat_replication WHERE state IN ('streaming', 'catchup')";
        if restart_all {
            // A sender's quorum size is not observable, so all senders are restarted.
            session
                .rows(
                    "terminate the WAL senders",
                    "SELECT pg_terminate_backend(pid) FROM pg_stat_replication",
                )
                .await?;
        }

        let started = Instant::now();
        let mut poll = urgent_poll(SETTLE_TIMEOUT);
        let has_quorum =
            set.required_acks > 0 && set.members.len() >= usize::from(set.required_acks);
        loop {
            let senders: Vec<Sender> =
                session.rows("list the WAL senders", SENDERS).await?.all()?;
            let outdated: Vec<i32> = senders
                .iter()
                .filter(|sender| {
                    let name = sender.application_name.as_deref();
                    let member = set.members.iter().any(|dc| Some(dc.as_str()) == name);
                    sender.is_synchronous != (member && has_quorum)
                })
                .map(|sender| sender.pid)
                .collect();
            if outdated.is_empty() {
                return Ok(());
            }

            if started.elapsed() > SENDER_RELOAD_TIMEOUT {
                for pid in outdated {
                    session
                        .rows(
                            "terminate a WAL sender",
                            &format!("SELECT pg_terminate_backend({pid})"),
                        )
                        .await?;
                }
            }

            if !poll.pause().await {
                return Err(PostgresError::Timeout(
                    "apply the sync set to every WAL sender",
                ));
            }
        }
    }

    async fn confirm(&self, session: &Session, set: &SyncSet) -> Result<(), PostgresError> {
        if set.required_acks == 0 {
            return Ok(());
        }

        session
            .rows("write the confirming commit", WRITE_PROBE)
            .await?;

        let end = session.flush_lsn().await?;
        let mut poll = urgent_poll(CONFIRM_TIMEOUT);

        loop {
            let standbys = standbys(session).await?;
            let caught_up = set
                .members
                .iter()
                .filter_map(|dc| standbys.get(dc))
                .filter(|standby| standby.streaming && standby.flushed >= end);
            if caught_up.count() >= usize::from(set.required_acks) {
                return Ok(());
            }

            if !poll.pause().await {
                return Err(PostgresError::Timeout(
                    "confirm the sync set: its members have not flushed a later commit",
                ));
            }
        }
    }

    /// Admits the application in `pg_hba.conf`, and verifies that PostgreSQL has accepted the file. Only stopping the
    /// server closes admission again.
    pub async fn open_admission(&self) -> Result<(), PostgresError> {
        let session = self.session().await?;
        self.detect_inherited_restriction(&session).await?;
        self.update_state(|state| state.open = true).await?;
        self.reload(&session).await?;

        // The postmaster handles the signal before its next connection, but ignores a file with an invalid line.
        let admits = format!(
            "SELECT count(error) = 0 AND bool_or({} = ANY (user_name)) FROM pg_hba_file_rules",
            literal(self.settings.application.as_str())
        );
        if session
            .row::<Option<bool>>("verify pg_hba.conf", &admits)
            .await?
            == Some(true)
        {
            Ok(())
        } else {
            Err(PostgresError::State(
                "pg_hba.conf does not admit the application".to_owned(),
            ))
        }
    }

    /// Runs a checkpoint. A primary that crashes before its first checkpoint cannot be rewound.
    pub async fn checkpoint(&self) -> Result<(), PostgresError> {
        let session = self.new_session().await?;
        session
            .rows_within(CHECKPOINT_TIMEOUT, "checkpoint", "CHECKPOINT")
            .await
            .map(drop)
    }

    /// Runs a checkpoint if this primary has completed none since its promotion. Until then, the control file names the
    /// old timeline, and pgBackRest refuses to start a backup.
    pub(crate) async fn checkpoint_new_timeline(&self) -> Result<(), PostgresError> {
        let is_outdated = "SELECT FROM pg_control_checkpoint()
            WHERE lpad(upper(to_hex(timeline_id)), 8, '0') <> left(pg_walfile_name(pg_current_wal_lsn()), 8)";
        let session = self.new_session().await?;
        if session.exists("checkpoint", is_outdated).await? {
            Box::pin(self.checkpoint()).await?;
        }
        Ok(())
    }

    /// Checks that the primary can still write, by committing a small update to its local disk without waiting for
    /// standbys. Fails if that takes longer than the `probe_ms_max` of the timing profile.
    pub async fn write_probe(&self) -> Result<(), PostgresError> {
        let mut slot = self.probe.lock().await;
        let session = match slot.take() {
            Some(session) if !session.is_closed() => session,
            _ => self.new_session().await?,
        };
        let limit = Duration::from_millis(self.timing().probe_ms_max);
        session
            .rows_within(limit, "write to the disk", WRITE_PROBE)
            .await?;

        // A session is reused only after success; a stalled one is dropped.
        *slot = Some(session);
        Ok(())
    }
}

/// Whether the session's `synchronous_standby_names` has the value that `set` requires.
async fn has_set(session: &Session, set: Option<&SyncSet>) -> Result<bool, PostgresError> {
    let sql = "SELECT current_setting('synchronous_standby_names')";
    let names: String = session.row("read the sync set", sql).await?;
    Ok(names == sync_names(set))
}
