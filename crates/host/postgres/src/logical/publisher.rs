//! The publishing end: checks that everything can be replicated, publishes it, and forbids schema changes meanwhile.

use dujiang_api::validation::join;
use tokio::time::{Instant, sleep};

use super::stream::{NAME, SETUP_TIMEOUT, relations_sql, tables};
use crate::error::PostgresError;
use crate::lifecycle::POLL;
use crate::replica::Replica;
use crate::sql::{STATEMENT_TIMEOUT, Session};

const DROP_PUBLICATION: &str =
    "DROP EVENT TRIGGER IF EXISTS dujiang_reject_ddl; DROP EVENT TRIGGER IF EXISTS dujiang_reject_drop;
    DROP PUBLICATION IF EXISTS _transfer";
/// Only the platform has the privilege to create these.
const LOGICAL_SLOTS: &str = "FROM pg_replication_slots WHERE slot_type = 'logical'";

/// The objects that logical replication would omit, or whose publication would break `UPDATE` and `DELETE` (PostgreSQL
/// manual, "Logical Replication", "Publication" and "Restrictions").
fn obstacles_sql() -> String {
    format!(
        "SELECT c.oid::regclass || CASE WHEN relkind = 'm' THEN ' is a materialized view' WHEN relkind = 'f' THEN ' is a foreign table'
            WHEN relpersistence = 'u' THEN ' is unlogged' WHEN relhassubclass THEN ' has child tables'
            ELSE ' has no primary key or other replica identity' END
         FROM {} WHERE relkind IN ('m', 'f') OR relkind = 'r' AND (relpersistence = 'u' OR relhassubclass
            OR relreplident <> 'f' AND pg_get_replica_identity_index(c.oid) IS NULL)
         UNION ALL (SELECT 'the database has large objects' FROM pg_largeobject_metadata LIMIT 1) LIMIT 20",
        relations_sql()
    )
}

async fn check_replicable(session: &Session) -> Result<(), PostgresError> {
    let obstacles: Vec<String> = session.column("check the tables", &obstacles_sql()).await?;
    if obstacles.is_empty() {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "logical replication is not possible: {}; change that in a migration",
        join(obstacles)
    )))
}

/// Disconnects the subscriber, and releases the WAL that is retained for it.
pub(super) async fn drop_slots(session: &Session) -> Result<(), PostgresError> {
    let deadline = Instant::now() + STATEMENT_TIMEOUT;
    let drop = format!(
        "SELECT pg_terminate_backend(active_pid) {LOGICAL_SLOTS} AND active;
         SELECT pg_drop_replication_slot(slot_name) {LOGICAL_SLOTS} AND NOT active"
    );
    loop {
        match session.rows("drop the replication slot", &drop).await {
            Ok(rows) if rows.is_empty() => return Ok(()),
            result if Instant::now() >= deadline => {
                return result.and(Err(PostgresError::Timeout("drop the replication slot")));
            }
            _ => sleep(POLL).await,
        }
    }
}

/// Removes the publication with its slots, and permits schema changes again.
pub(super) async fn unpublish(session: &Session) -> Result<(), PostgresError> {
    session
        .rows_within(SETUP_TIMEOUT, "drop the publication", DROP_PUBLICATION)
        .await?;
    drop_slots(session).await
}

impl Replica {
    /// Fails with the objects that logical replication cannot copy. Changes nothing.
    pub async fn check_replicable(&self) -> Result<(), PostgresError> {
        check_replicable(&self.new_session().await?).await
    }

    /// Forbids schema changes and publishes every table, in place of any earlier publication.
    pub async fn publish(&self) -> Result<(), PostgresError> {
        let session = self.new_session().await?;
        let lock = format!(
            "BEGIN; SET LOCAL lock_timeout = '30s'; {DROP_PUBLICATION}; {}",
            include_str!("ddl_lock.sql")
        );
        session
            .rows_within(SETUP_TIMEOUT, "forbid schema changes", &lock)
            .await?;
        check_replicable(&session).await?;

        let tables = join(
            tables(&session)
                .await?
                .into_iter()
                .chain(["dujiang.markers".to_owned()]),
        );
        let publish = format!(
            "CREATE PUBLICATION {NAME} FOR TABLE {tables} WITH (publish_via_partition_root = true); COMMIT"
        );
        session
            .rows_within(SETUP_TIMEOUT, "publish the tables", &publish)
            .await?;

        drop_slots(&session).await
    }
}
