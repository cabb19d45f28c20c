//! Replica statistics for RPO estimates: the application's transaction counter and the number of connections.

use std::time::Duration;

use dujiang_api::unit::rpo::ReplicaStats;
use serde::Deserialize;
use tokio::time::timeout;

use crate::error::PostgresError;
use crate::replica::{Replica, StatsSession};
use crate::sql::{NO_EXCLUSION, Session, identifier, literal};

/// The time limit for collecting a replica's statistics. A timeout closes the session, so the limit leaves time for a
/// login on an overloaded host.
const COUNT_TIMEOUT: Duration = Duration::from_secs(8);
const SESSION_SETTINGS: &str = "SET lock_timeout = '200ms'";

/// A query for the table and column of the transaction counter that the application declares.
///
/// Only an indexed `bigint` column of a plain table is accepted, so that reading its maximum takes one index lookup.
/// For a partitioned table, every partition would be planned and locked.
const COUNTER_COLUMN: &str = "SELECT relname, attname FROM pg_catalog.pg_class AS r \
     JOIN pg_catalog.pg_attribute ON attrelid = r.oid AND atttypid = 'pg_catalog.int8'::regtype \
     WHERE r.relnamespace = 'public'::regnamespace AND (relname, attname) = (SELECT \
     relation, column_name FROM public.dujiang_transaction_counter LIMIT 1) \
     AND r.relkind = 'r' AND NOT r.relhassubclass AND EXISTS (SELECT FROM pg_catalog.pg_index \
     WHERE indrelid = r.oid AND indkey[0] = attnum AND indisvalid AND indpred IS NULL \
     AND pg_catalog.pg_index_column_has_property(indexrelid, 1, 'orderable'))";
const DECLARED: &str = "SELECT 1 FROM pg_catalog.pg_class WHERE relname = 'dujiang_transaction_counter' AND relkind = 'r' \
     AND relnamespace = 'public'::regnamespace";
const INCREMENT: &str =
    "SELECT greatest(increment, 1) AS number FROM public.dujiang_transaction_counter LIMIT 1";

/// SQL that counts the client connections to a PostgreSQL server, except the agent's own connections.
const CLIENTS: &str = "SELECT count(*) FROM pg_catalog.pg_stat_activity WHERE backend_type = 'client backend' \
     AND usename <> 'dujiang'";

impl Replica {
    /// Collects the application's transaction count and the number of client connections, for estimates of data loss. A
    /// value that is unavailable, or cannot be read within eight seconds, is `None`.
    pub async fn stats(&self) -> ReplicaStats {
        let mut slot = self.stats_session.lock().await;
        match timeout(COUNT_TIMEOUT, self.count(slot.take())).await {
            Ok(Ok((stats, connection))) => {
                // A session is reused only after success; a stalled one is dropped.
                *slot = Some(connection);
                stats
            }
            Ok(Err(error)) => {
                tracing::debug!(unit = %self.settings.unit, error = %error.chain(), "cannot collect replica statistics");
                ReplicaStats::default()
            }
            Err(_) => ReplicaStats::default(),
        }
    }

    async fn count(
        &self,
        connection: Option<StatsSession>,
    ) -> Result<(ReplicaStats, StatsSession), PostgresError> {
        let mut connection =
            if let Some(open) = connection.filter(|connection| !connection.session.is_closed()) {
                open
            } else {
                let session = self.new_session().await?;
                session
                    .rows("configure the session", SESSION_SETTINGS)
                    .await?;
                session
                    .rows("disable constraint exclusion", NO_EXCLUSION)
                    .await?;

                StatsSession {
                    session,
                    counter_query: None,
                }
            };

        if connection.counter_query.is_none() {
            connection.counter_query = counter_query(&connection.session).await?;
        }

        let transactions = match &connection.counter_query {
            Some((sql, increment)) => {
                let last: Option<u64> =
                    read_number(&connection.session, "read the transaction counter", sql).await?;
                Some(last.unwrap_or(0) / increment)
            }
            None => None,
        };
        let clients: u32 = connection
            .session
            .prepared_row("count the clients", CLIENTS)
            .await?;

        let stats = ReplicaStats {
            transactions,
            connections: Some(clients),
            connections_max: Some(self.settings.connections_max()),
        };
        Ok((stats, connection))
    }
}

async fn counter_query(session: &Session) -> Result<Option<(String, u64)>, PostgresError> {
    #[derive(Deserialize)]
    struct Counter {
        relname: String,
        attname: String,
    }

    if session
        .rows("find the counter declaration", DECLARED)
        .await?
        .is_empty()
    {
        return Ok(None);
    }

    let rows = session
        .application_rows(
            COUNT_TIMEOUT,
            "read the counter declaration",
            &["relname", "attname"],
            COUNTER_COLUMN,
        )
        .await?;
    let Some(Counter { relname, attname }) = rows.first()? else {
        return Ok(None);
    };

    let increment = read_number(session, "read the counter increment", INCREMENT).await?;
    let table = format!("public.{}", identifier(&relname));
    let column = identifier(&attname);

    // While a split or an upgrade copies the table, no row is visible, and the lookup would visit every copied row.
    let sql = format!(
        "SELECT pg_catalog.max({column}) AS number FROM {table} WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_subscription_rel \
         WHERE srsubstate = 'd' AND srrelid = {}::pg_catalog.regclass)",
        literal(&table)
    );
    Ok(Some((sql, increment.unwrap_or(1).max(1))))
}

/// Reads the column `number`. The application chooses the value, so anything but a natural number counts as none.
async fn read_number(
    session: &Session,
    operation: &'static str,
    sql: &str,
) -> Result<Option<u64>, PostgresError> {
    let rows = session
        .application_rows(COUNT_TIMEOUT, operation, &["number"], sql)
        .await?;
    let text = rows.first::<Option<String>>()?.flatten();
    Ok(text.and_then(|text| text.parse().ok()))
}
