//! The work that replicas do before a planned move, so that requests need not wait for it (ADR 0105).

use std::time::Duration;

use dujiang_service::lock;
use dujiang_types::units_file::WARMED_UP;
use tokio::time::{Instant, sleep};

use crate::catalog::is_schema_intact;
use crate::error::PostgresError;
use crate::lifecycle::POLL;
use crate::replica::{RELOAD, Replica};
use crate::sql::{Session, flag, literal};
use crate::state::Upstream;

/// How long a standby admits the application if an instance does not finish warming up.
const WARM_UP_MAX: Duration = Duration::from_secs(2);
/// How long the target may take to work off a replay lag, for which the seal would otherwise wait.
const CATCH_UP_MAX: Duration = Duration::from_secs(10);
/// That much WAL is replayed within milliseconds.
const IS_LAGGING: &str = "SELECT pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() > 256 * 1024";

impl Replica {
    /// Opens the session that [`Self::follow`] needs on the next primary. It outlasts a restart of this replica's server.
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

    /// Lets a following standby catch up, warms up the agent's session, and lets that many `instances` of the application open theirs.
    ///
    /// The fence rejects their transactions until gateways send the next epoch, by when its sync set is confirmed.
    pub async fn prepare_for_promotion(&self, instances: usize) -> Result<(), PostgresError> {
        let session = self.session().await?;
        let deadline = Instant::now() + CATCH_UP_MAX;
        while Instant::now() < deadline
            && flag(&session.row("read the replay lag", IS_LAGGING).await?, 0)
        {
            sleep(POLL).await;
        }

        self.verify_wal().await?;
        is_schema_intact(&session).await?;
        if instances == 0 {
            return Ok(());
        }

        self.files.admit_to_standby(&self.settings, true)?;
        let waited = self.wait_for_warm_up(&session, instances).await;
        self.files.admit_to_standby(&self.settings, false)?;

        session
            .row("reload the configuration", RELOAD)
            .await
            .inspect_err(|_| self.files.drift().needs_reload = true)?;
        waited
    }

    async fn wait_for_warm_up(
        &self,
        session: &Session,
        instances: usize,
    ) -> Result<(), PostgresError> {
        session.row("reload the configuration", RELOAD).await?;

        let deadline = Instant::now() + WARM_UP_MAX;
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
            if Instant::now() >= deadline {
                return Err(PostgresError::Timeout("warm up the application's sessions"));
            }
            sleep(POLL).await;
        }

        Ok(())
    }

    /// Ends the sessions that [`Self::prepare_for_promotion`] has admitted. Only the promotion of that move may keep them:
    /// after an election, the standby can have commits that no other replica has.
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
