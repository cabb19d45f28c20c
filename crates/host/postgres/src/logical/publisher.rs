//! The publishing end: checks that everything can be replicated, publishes it, and forbids schema changes meanwhile.

use dujiang_types::validation::join;

use super::LogicalReplication;
use super::preflight::{
    added_extension_rows, check_replicable, set_full_identity, tables_without_identity,
};
use super::stream::{NAME, SETUP_TIMEOUT, TRUNCATED_PARTITIONS, Table, relations_sql, tables};
use crate::database::logged_tables::{list_unlogged, make_logged};
use crate::error::PostgresError;
use crate::feed::lineage as feeds;
use crate::server::lifecycle::POLL;
use crate::sql::Session;

const DROP_PUBLICATION: &str =
    "DROP EVENT TRIGGER IF EXISTS dujiang_reject_ddl; DROP EVENT TRIGGER IF EXISTS dujiang_reject_drop;
    DROP EVENT TRIGGER IF EXISTS dujiang_mark_refresh; DROP PUBLICATION IF EXISTS _transfer";
/// SQL that stores the file nodes of truncated or rewritten partitions in the publication's comment, so that
/// [`TRUNCATED_PARTITIONS`] can detect a later truncation.
const RECORD_PARTITION_FILES: &str = "DO $$ BEGIN EXECUTE format('COMMENT ON PUBLICATION _transfer IS %L',
    ARRAY(SELECT relfilenode FROM pg_class WHERE relispartition AND relkind = 'r' AND relfilenode <> oid)); END $$";
/// The SQL clause that selects all logical replication slots. All of them belong to the platform, because no
/// application may create one.
const LOGICAL_SLOTS: &str = "FROM pg_replication_slots WHERE slot_type = 'logical'";
/// SQL that reserves for superusers the functions that load an output plugin from any path of the host.
///
/// The replication role plans the copy of a partitioned table, and so runs the application's functions in the table's
/// expressions. A subscriber does not need these functions, because it creates slots through the replication protocol.
const RESERVE_PLUGINS: &str = "DO $$ BEGIN EXECUTE (
    SELECT format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', string_agg(oid::regprocedure::text, ', ')) FROM pg_proc
    WHERE pronamespace = 'pg_catalog'::regnamespace AND proname ~ '^pg_(create|copy)_logical_replication_slot$'); END $$";

/// Disconnects the subscriber, and releases the WAL that is retained for it.
pub(crate) async fn drop_slots(session: &Session) -> Result<(), PostgresError> {
    let drop = format!(
        "SELECT pg_terminate_backend(active_pid) {LOGICAL_SLOTS} AND active;
         SELECT pg_drop_replication_slot(slot_name) {LOGICAL_SLOTS} AND NOT active"
    );
    session
        .repeat_until_empty(POLL, "drop the replication slot", &drop)
        .await
}

/// Drops the publication of a logical replication from the source database, together with the event triggers that
/// rejected schema changes.
pub(crate) async fn unpublish(session: &Session) -> Result<(), PostgresError> {
    session
        .rows_within(SETUP_TIMEOUT, "drop the publication", DROP_PUBLICATION)
        .await
        .map(drop)
}

/// Forbids schema changes and publishes every table, replacing any earlier publication. `session` must be a
/// superuser's, and must be dropped after an error.
pub(crate) async fn publish(session: &Session) -> Result<(), PostgresError> {
    make_logged(session).await?;
    for table in tables_without_identity(session).await? {
        set_full_identity(session, &table).await?;
    }

    let lock = format!(
        "BEGIN; SET LOCAL lock_timeout = '30s'; {DROP_PUBLICATION}; {}",
        include_str!("ddl_lock.sql")
    );
    session
        .rows_within(SETUP_TIMEOUT, "forbid schema changes", &lock)
        .await?;

    let mut members: Vec<String> = tables(session).await?.iter().map(Table::own_rows).collect();
    members.push("dujiang.markers".to_owned());
    let create = format!(
        "CREATE PUBLICATION {NAME} FOR TABLE {} WITH (publish_via_partition_root = true); {RECORD_PARTITION_FILES}",
        join(members)
    );
    session
        .rows_within(SETUP_TIMEOUT, "publish the tables", &create)
        .await?;

    // The schema could change until the publication had locked its tables.
    check_replicable(session).await?;
    let mut unprepared = tables_without_identity(session).await?;
    unprepared.extend(list_unlogged(session).await?);
    if let Some(table) = unprepared.first() {
        return Err(PostgresError::State(format!(
            "{table} has just been created or changed; try again"
        )));
    }

    session.rows("publish the tables", "COMMIT").await.map(drop)
}

/// Fails if the database has a large object, which logical replication does not copy. A publisher cannot forbid large
/// objects in advance, because creating one is not a schema change.
async fn check_no_large_objects(session: &Session) -> Result<(), PostgresError> {
    if session
        .exists("find a large object", "SELECT FROM pg_largeobject_metadata")
        .await?
    {
        return Err(PostgresError::Diverged(
            "the database has large objects, which logical replication does not copy; store them as bytea".to_owned(),
        ));
    }

    Ok(())
}

/// Fails with [`PostgresError::Diverged`] if a table or a large object was created, or a partition truncated, after the publication.
pub(crate) async fn check_published(session: &Session) -> Result<(), PostgresError> {
    check_no_large_objects(session).await?;
    if let Some(obstacle) = added_extension_rows(session).await?.pop() {
        return Err(PostgresError::Diverged(obstacle));
    }

    let truncated: Vec<String> = session
        .column("find truncated partitions", TRUNCATED_PARTITIONS)
        .await?;
    if let Some(partition) = truncated.first() {
        return Err(PostgresError::Diverged(format!(
            "the partition {partition} was truncated or rewritten, so the data must be copied again; until the cutover, use DELETE instead"
        )));
    }

    let sql = format!(
        "SELECT c.oid::regclass FROM {} WHERE relkind IN ('r', 'p') AND NOT relispartition AND c.oid NOT IN (
            SELECT prrelid FROM pg_publication_rel JOIN pg_publication AS p ON p.oid = prpubid WHERE pubname = '{NAME}')",
        relations_sql()
    );
    let omitted: Vec<String> = session.column("list the published tables", &sql).await?;

    match omitted.first() {
        None => Ok(()),
        Some(table) => Err(PostgresError::Diverged(format!(
            "{table} is not published; run the operation again"
        ))),
    }
}

impl LogicalReplication<'_> {
    /// Checks that logical replication can copy this database, without changing anything. Returns notes on the objects
    /// that the copy will alter.
    ///
    /// # Errors
    /// Names the objects that logical replication cannot copy.
    pub async fn check(self) -> Result<Vec<String>, PostgresError> {
        check_replicable(&self.replica.new_session().await?).await
    }

    /// Forbids schema changes and publishes every table, in place of any earlier publication and its slots.
    pub async fn publish(self) -> Result<(), PostgresError> {
        let session = self.replica.new_session().await?;
        session
            .rows("reserve the output plugins", RESERVE_PLUGINS)
            .await?;
        Box::pin(publish(&session)).await?;
        feeds::publish(&session, NAME).await?;
        drop_slots(&session).await
    }

    /// Seals the publishing database for a cutover: waits for the sidecars' transactions, ends every session that could
    /// write, and proves that the closed fence is replicated. No commit of the application can follow. Fails if a
    /// transaction does not finish in time, or the database has large objects.
    pub async fn seal(self) -> Result<(), PostgresError> {
        if self.replica.drain_sidecars().await.is_none() {
            return Err(PostgresError::State(
                "a transaction did not finish in time; `dujiang db sessions` shows it".to_owned(),
            ));
        }

        let session = self.replica.new_session().await?;
        self.replica.end_sessions(&session).await?;
        check_no_large_objects(&session).await
    }
}
