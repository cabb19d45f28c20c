//! Lets the transactions of an application with sidecars finish before its primary is sealed.
//!
//! A seal shuts the primary down, which would abort open transactions. An ordinary program may not retry those, so the
//! agent first drains the sidecars:
//!
//! 1. The agent opens a session with a special name. A sidecar that sees that session admits no new client.
//! 2. Sidecars close their connections between two transactions.
//! 3. If no client is active by the deadline, the seal proceeds. Otherwise the agent declines the move.
//!
//! For example, unit-1 moves from chengdu-1 to chengdu-2 with the timing profile `fast`, whose deadline is 2 s. A
//! transaction that commits after 300 ms only delays the seal. A transaction that is still open after 2 s aborts the
//! move, and chengdu-1 keeps serving.

use std::time::Duration;

use dujiang_api::bindings::{DRAIN_SESSION_NAME, SIDECAR_SESSION_NAME};
use dujiang_service::retry::Retry;
use tokio::time::timeout;

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::server::lifecycle::POLL;
use crate::sql::{Session, literal};

/// The extra time that the drain's last query gets after the drain's deadline.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a successful drain before a seal. While this value exists, its open session keeps sidecars from
/// admitting new clients.
#[derive(Debug)]
pub struct Drained {
    _session: Option<Session>,
}

impl Replica {
    /// Waits until the sidecars have disconnected, which they do between transactions once their unit is being sealed.
    ///
    /// Returns `None` if a client is still active after the `drain_ms_max` of the timing profile. A server that does not
    /// respond counts as drained, because leaving it is then more urgent than its transactions.
    pub async fn drain_sidecars(&self) -> Option<Drained> {
        if !self.settings.connector.holds_statements() {
            return Some(Drained { _session: None });
        }

        let limit = Duration::from_millis(self.timing().drain_ms_max);
        if let Ok(Ok(outcome)) = timeout(limit + QUERY_TIMEOUT, self.wait_for_sidecars(limit)).await
        {
            return outcome;
        }

        tracing::warn!(unit = %self.settings.unit, "cannot list the sessions; any open transaction is ended");
        Some(Drained { _session: None })
    }

    async fn wait_for_sidecars(&self, limit: Duration) -> Result<Option<Drained>, PostgresError> {
        let mut poll = Retry::every(POLL).within(limit);
        let session = self.new_session().await?;

        // A sidecar looks for this name after it has connected, so each new session either sees it or is listed below.
        let announce = format!("SET application_name = '{DRAIN_SESSION_NAME}'");
        session.rows("announce the drain", &announce).await?;

        // A session that stays idle throughout belongs to a sidecar that is frozen or cut off.
        let list = format!(
            "SELECT application_name <> '{SIDECAR_SESSION_NAME}' AND (state <> 'idle'
                OR state_change > (SELECT backend_start FROM pg_stat_get_activity(pg_backend_pid())))
             FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename = {}",
            literal(self.settings.application.as_str())
        );

        loop {
            let are_busy: Vec<Option<bool>> = session
                .prepared_rows("list the sidecars' sessions", &list)
                .await?
                .all()?;
            if are_busy.is_empty() || !poll.pause().await {
                let is_busy = are_busy.contains(&Some(true));
                return Ok((!is_busy).then_some(Drained {
                    _session: Some(session),
                }));
            }
        }
    }
}
