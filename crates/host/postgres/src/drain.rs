//! Lets the transactions of an application with sidecars finish before its primary is sealed (ADR 0085).

use std::time::Duration;

use dujiang_api::bindings::{DRAIN_SESSION_NAME, SIDECAR_SESSION_NAME};
use tokio::time::{Instant, sleep, timeout};

use crate::error::PostgresError;
use crate::lifecycle::POLL;
use crate::replica::Replica;
use crate::sql::{Session, flag, literal};

/// Time for the last query after the limit.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Keeps sidecars from admitting new clients until it is dropped.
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
        if !self.settings.has_sidecars {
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
        let deadline = Instant::now() + limit;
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
            let rows = session
                .prepared_rows("list the sidecars' sessions", &list)
                .await?;
            if rows.is_empty() || Instant::now() >= deadline {
                let is_busy = rows.iter().any(|row| flag(row, 0));
                return Ok((!is_busy).then_some(Drained {
                    _session: Some(session),
                }));
            }

            sleep(POLL).await;
        }
    }
}
