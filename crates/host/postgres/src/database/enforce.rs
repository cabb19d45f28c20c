//! The periodic check that finds, reverts and reports changes to a replica's protected configuration.
//!
//! This check only repairs and reports. The commit module and the checks in `fence.sql` are what keep an unsafe commit
//! from being acknowledged.

use dujiang_api::protocol::report::Drift;
use dujiang_api::unit::UnverifiedInterval;
use dujiang_service::lock;
use jiff::Timestamp;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::logged_tables::{ensure_trigger, list_unlogged};
use super::read_only::end_notification_backlog;
use crate::configuration::settings::ROLE_READ_ONLY;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, UNLOGGED_STATEMENTS, identifier, literal};

/// A query for the sessions whose locks would block the agent. The query reads no table, so it needs no lock itself.
///
/// It selects two kinds of sessions. First, sessions that hold or await a strong lock on the fence or on a system
/// catalog (OID below 16384): some commands queue for such a lock before PostgreSQL checks privileges, which blocks
/// every later reader.
///
/// Second, the largest holders of locks once the shared lock table exceeds its nominal size, until the rest fits. No
/// transaction can write while that table is full. A session within its `max_locks_per_transaction` is never selected
/// for this reason.
const BLOCKERS: &str = "SELECT pid FROM (
        SELECT pid, count(*) AS held, sum(count(*)) OVER (ORDER BY count(*), pid) AS with_smaller, bool_or(locktype = 'relation'
            AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock')
            AND (relation < 16384 OR relation IN
                (to_regclass('dujiang.fence'), to_regclass('dujiang.slots'), to_regclass('dujiang.probe'),
                    to_regclass('dujiang.promotions'), to_regclass('dujiang.sync_sets')))) AS blocks
        FROM pg_lock_status() WHERE NOT fastpath GROUP BY pid
    ) AS locks JOIN pg_stat_get_activity(NULL) USING (pid), CAST(current_setting('max_locks_per_transaction') AS int) AS share
    WHERE (blocks OR held > share AND with_smaller > share * current_setting('max_connections')::int)";

impl Replica {
    /// Detects, records and reverts overrides in the configuration files and, on a primary, in the catalogs.
    ///
    /// Fails if a check or a repair cannot be completed. Files are repaired even if PostgreSQL rejects connections.
    pub async fn enforce_configuration(&self) -> Result<(), PostgresError> {
        let started = Timestamp::now();
        let files = self.files.clone();
        let installation = self.settings.installation.clone();
        self.run_blocking(move |_| files.revert_overrides(&installation))
            .await?;

        let needs_reload = std::mem::take(&mut self.files.drift().needs_reload);
        if needs_reload {
            self.signal_reload()
                .inspect_err(|_| self.files.drift().needs_reload = true)?;
        }

        // Only a primary has a sync set. Standbys receive catalog repairs through replication.
        if self.state().sync_set.is_some() {
            self.enforce_catalogs().await?;
            self.keep_history_file().await?;
        } else if let Ok(session) = self.session().await {
            lock(&self.unlogged_tables).clear();
            // Replay fails if readers have filled the lock table.
            self.terminate_blockers(&session).await?;
            self.terminate_interfering_readers(&session).await?;
            self.inspect_new_extensions(&session).await?;
        }

        self.files.drift().checked_at = Some(started);
        Ok(())
    }

    async fn enforce_catalogs(&self) -> Result<(), PostgresError> {
        let mut slot = self.checker.lock().await;
        let session = if let Some(session) = slot.take().filter(|session| !session.is_closed()) {
            session
        } else {
            let session = self.new_session().await?;
            // Repairs must not queue behind locks, and one of them contains a password.
            session
                .rows(
                    "configure the session",
                    &format!("SET lock_timeout = '200ms'; {UNLOGGED_STATEMENTS}"),
                )
                .await?;

            session
        };

        let result = async {
            if session.is_in_recovery().await? {
                return Ok(());
            }

            self.terminate_blockers(&session).await?;
            self.terminate_interfering_readers(&session).await?;
            end_notification_backlog(&session).await?;
            self.repair_fence(&session).await?;

            ensure_trigger(&session).await?;
            let unlogged = list_unlogged(&session).await?;
            *lock(&self.unlogged_tables) = unlogged;

            self.repair_roles(&session).await
        };

        let result = result.await;
        // Keep the session after an error: with a full lock table, a new session could not connect.
        if !matches!(result, Err(PostgresError::Timeout(_))) {
            *slot = Some(session);
        }

        result
    }

    async fn terminate_blockers(&self, session: &Session) -> Result<(), PostgresError> {
        let role = literal(&identifier(self.settings.application.as_str()));
        let sql = format!(
            "{BLOCKERS} AND usesysid IN (to_regrole({role}), to_regrole('{ROLE_READ_ONLY}'))"
        );
        let pids: Vec<i32> = session
            .prepared_rows("list blocking sessions", &sql)
            .await?
            .all()?;
        for pid in pids {
            tracing::warn!(unit = %self.settings.unit, pid, "terminating a session whose locks block the agent");
            // Unlike `pg_terminate_backend`, a signal needs no lock. It fails only if the session has already ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }

        Ok(())
    }

    /// Whether an observation has found an override that [`Self::enforce_configuration`] has yet to revert, or a
    /// read-only transaction that it may have to terminate.
    pub fn needs_check(&self) -> bool {
        let log = self.files.drift();
        log.needs_reload || log.unverified.is_some() || log.has_readers
    }

    /// The overrides detected since the agent started, ordered by setting.
    pub fn drift(&self) -> Vec<Drift> {
        self.files.drift().entries.values().cloned().collect()
    }

    /// The names of up to ten unlogged tables and sequences, whose data is not replicated and so is lost in a failover,
    /// as of the last [`Self::enforce_configuration`]. Empty on a standby.
    pub fn unlogged_tables(&self) -> Vec<String> {
        lock(&self.unlogged_tables).clone()
    }

    /// The period in which an override of the replication settings may have let this primary acknowledge commits
    /// without its standbys. `None` if there is no such period. A successful [`Replica::set_sync`] ends the period.
    pub fn unverified(&self) -> Option<UnverifiedInterval> {
        self.files.drift().unverified.clone()
    }
}
