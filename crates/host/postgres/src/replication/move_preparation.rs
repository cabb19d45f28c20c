//! The work that replicas do before a planned move, so that requests need not wait for that work.
//!
//! Gateways hold requests while a move changes the primary. These steps therefore run earlier, while the unit still
//! serves:
//!
//! 1. The primary writes its dirty buffers. The standbys catch up with their replay, and the target checks its WAL files.
//! 2. The target briefly admits the application, so that instances on the SDK can open and warm up their sessions.
//! 3. Each other replica opens a session to the target, which it will need to follow the target.
//!
//! For example, before unit-1 moves from chengdu-1 to chengdu-2, the instance in chengdu-2 connects to its local
//! standby, and chengdu-1 and guiyang-1 connect to chengdu-2. After the promotion, the first request finds an open
//! session. If a failure turns the move into an election, the warm sessions are terminated before the promotion.

use std::time::Duration;

use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_types::units_file::WARMED_UP;
use tokio::time::Instant;

use super::primary::CHECKPOINT_TIMEOUT;
use crate::configuration::state::Upstream;
use crate::database::catalog::is_schema_intact;
use crate::error::PostgresError;
use crate::replica::{RELOAD, Replica};
use crate::server::lifecycle::POLL;
use crate::sql::{Session, literal};

/// The longest time for which a move's target waits for the application's instances to warm up their sessions. The
/// standby admits the application only during this wait.
const WARM_UP_MAX: Duration = Duration::from_secs(4);
/// A checkpoint that ends within this time leaves few dirty buffers for the seal.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(300);
/// How long a standby may take to catch up with its WAL replay before the move begins. Any remaining lag prolongs
/// the seal.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// A query for whether a standby has more than 256 KiB of WAL left to replay. A smaller amount is replayed within
/// milliseconds.
const IS_LAGGING: &str = "SELECT pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 256 * 1024";

impl Replica {
    /// Repeats checkpoints on a primary until one is short, or they stop getting shorter.
    ///
    /// Each checkpoint writes what has changed during the previous one. What remains for the seal therefore depends on
    /// the rate of writes, and not on the size of the shared buffers.
    pub async fn write_dirty_buffers(&self) -> Result<(), PostgresError> {
        let session = self.new_session().await?;
        let mut previous = CHECKPOINT_TIMEOUT;
        loop {
            let started = Instant::now();
            session
                .rows_within(CHECKPOINT_TIMEOUT, "checkpoint", "CHECKPOINT")
                .await?;

            let duration = started.elapsed();
            if duration <= SHORT_CHECKPOINT || duration > previous * 2 / 3 {
                return Ok(());
            }
            previous = duration;
        }
    }

    /// Waits for up to ten seconds until a standby has replayed nearly all the WAL that it has received.
    pub async fn catch_up_replay(&self) -> Result<(), PostgresError> {
        let session = self.session().await?;
        let mut poll = Retry::every(POLL).within(CATCH_UP_MAX);
        loop {
            let is_lagging: Option<bool> = session.row("read the replay lag", IS_LAGGING).await?;
            if is_lagging != Some(true) || !poll.pause().await {
                return Ok(());
            }
        }
    }

    /// Opens in advance the session to the next primary that [`Self::follow`] will need. The session stays open while
    /// this replica's own server restarts.
    pub async fn prepare_to_follow(&self, upstream: &Upstream) -> Result<(), PostgresError> {
        let session = self.connect_upstream(upstream).await?;
        session
            .rows(
                "load the catalog caches",
                "SELECT FROM pg_replication_slots",
            )
            .await?;

        *lock(&self.next_upstream) = Some((upstream.clone(), session));
        Ok(())
    }

    /// Prepares the target of a planned move: lets the standby catch up with its replay, warms up the agent's session,
    /// and waits until `instances` instances of the application have opened their sessions.
    ///
    /// These early sessions cannot write too soon. The fence rejects their transactions until gateways send the next
    /// epoch, and by then the new primary's sync set is confirmed.
    pub async fn prepare_for_promotion(&self, instances: usize) -> Result<(), PostgresError> {
        self.cache_recycled_segments().await;
        self.catch_up_replay().await?;

        let session = self.session().await?;
        self.verify_wal().await?;
        is_schema_intact(&session).await?;
        if instances == 0 {
            return Ok(());
        }

        self.files.admit_to_standby(&self.settings, true)?;
        let waited = self.wait_for_warm_up(&session, instances).await;
        self.files.admit_to_standby(&self.settings, false)?;

        session
            .rows("reload the configuration", RELOAD)
            .await
            .inspect_err(|_| self.files.drift().needs_reload = true)?;
        waited
    }

    async fn wait_for_warm_up(
        &self,
        session: &Session,
        instances: usize,
    ) -> Result<(), PostgresError> {
        session.rows("reload the configuration", RELOAD).await?;

        let mut poll = Retry::every(POLL).within(WARM_UP_MAX);
        let warm = format!(
            "SELECT pid FROM {} AND query = {}",
            self.application_sessions(),
            literal(WARMED_UP)
        );
        while session
            .prepared_rows("list the warm sessions", &warm)
            .await?
            .len()
            < instances
        {
            if !poll.pause().await {
                return Err(PostgresError::Timeout("warm up the application's sessions"));
            }
        }

        Ok(())
    }

    /// Ends the application sessions that [`Self::prepare_for_promotion`] has admitted. Only the promotion of the
    /// prepared move may keep those sessions: after an election, the standby can have commits that no other replica
    /// has.
    pub async fn end_warm_sessions(&self) -> Result<(), PostgresError> {
        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM {}",
            self.application_sessions()
        );
        let session = self.session().await?;
        session
            .rows("terminate the application's sessions", &terminate)
            .await
            .map(drop)
    }

    fn application_sessions(&self) -> String {
        format!(
            "pg_stat_activity WHERE usename = {}",
            literal(self.settings.application.as_str())
        )
    }
}
