//! Keeps an application's sessions on a standby from writing, and from delaying a promotion.
//!
//! Standbys send no feedback about their queries, so the primary removes old rows whenever it wants. A query that still
//! needs such a row blocks the standby's replay. PostgreSQL cancels that query after 30 seconds
//! (`max_standby_streaming_delay`). The agent ends the query earlier if the WAL that waits could prolong a failover.

use dujiang_api::postgres::health::Replay;
use dujiang_service::lock;

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::Session;

/// How long queries may block the replay of a standby in the primary's region. This is well below the lag at which the
/// standby would become unfit for a move.
const CANDIDATE_LAG_MS_MAX: u64 = 1_000;
/// How much WAL may wait for queries on any standby.
const LAG_BYTES_MAX: u64 = 16 << 20;

impl Replica {
    /// Tells the replica whether it is outside its primary's region, and so is rarely the target of a move.
    pub fn set_remote(&self, is_remote: bool) {
        lock(&self.monitor).is_remote = is_remote;
    }

    /// Ends the application's transactions if they block a replay that must not wait any longer.
    pub(crate) async fn unblock_replay(&self, is_streaming: bool) -> Result<(), PostgresError> {
        let is_overdue = {
            let monitor = lock(&self.monitor);
            if !monitor.is_replay_blocked {
                return Ok(());
            }

            monitor.replay.is_some_and(
                |Replay {
                     lag_bytes, lag_ms, ..
                 }| {
                    lag_bytes > LAG_BYTES_MAX || !monitor.is_remote && lag_ms > CANDIDATE_LAG_MS_MAX
                },
            )
        };

        // Streaming stops at the start of every change of primary. At other times, short queries may finish.
        let condition = if !is_streaming {
            "xact_start IS NOT NULL"
        } else if is_overdue {
            "xact_start < now() - interval '500 ms'"
        } else {
            return Ok(());
        };
        self.end_standby_sessions(&*self.session().await?, condition)
            .await
    }

    /// Terminates those sessions of the application on a standby whose row in `pg_stat_activity` meets `condition`. A
    /// signalled session exits before it starts another statement.
    pub(crate) async fn end_standby_sessions(
        &self,
        session: &Session,
        condition: &str,
    ) -> Result<(), PostgresError> {
        if !self.settings.connector.reads_standbys() {
            return Ok(());
        }

        let terminate = format!(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL)
             WHERE usesysid = to_regrole(quote_ident(current_database())) AND pg_is_in_recovery() AND {condition}"
        );
        let count = session
            .rows("terminate the application's sessions", &terminate)
            .await?
            .len();
        if count > 0 {
            tracing::info!(unit = %self.settings.unit, count, "terminated the application's sessions on a standby");
        }

        Ok(())
    }
}
