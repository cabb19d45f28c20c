//! Repairs a database after its collation library has changed.
//!
//! The steps follow the PostgreSQL manual, "ALTER COLLATION", section "Notes": reindex what depends on the collation,
//! and then refresh the recorded version. The version stays mismatched until every object is repaired.

use std::time::Duration;

use dujiang_database::report::ReindexOutcome;
use dujiang_service::retry::Retry;
use serde::Deserialize;
use tokio_postgres::error::SqlState;

use super::dependencies::{WITH_COLLATIONS, record_mismatches};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{NO_EXCLUSION, STATEMENT_TIMEOUT, Session, literal};

/// The time limit for reindexing one index, or for checking the rows of one partition.
const SCAN_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// SQL that sets short lock timeouts for a reindex, because other sessions queue behind a statement that waits for a
/// lock. Autovacuum gives way after `deadlock_timeout`.
const LOCK_SETTINGS: &str = "SET lock_timeout = '200ms'; SET deadlock_timeout = '100ms'";
const LOCK_ATTEMPTS: u32 = 60;
const LOCK_RETRY: Duration = Duration::from_secs(1);
/// The maximum number of obstacles that a reindex reports, so that the outcome fits into an operation's record.
const OBSTACLES_MAX: usize = 10;

/// SQL that lists each index that may depend on a collation with a changed library, and a query for the index's
/// duplicate keys.
///
/// The catalog names the collation of a text column only. An expression, a predicate, `jsonb`, and the types that consist of
/// other types can compare text too, so their indexes are always included.
const INDEXES: &str = "
    SELECT indexrelid::regclass AS index, left(format('SELECT %1$s, count(*) FROM %2$s%3$s GROUP BY %1$s HAVING count(*) > 1',
        (SELECT string_agg(pg_get_indexdef(indexrelid, key, true), ', ' ORDER BY key) FROM generate_series(1, indnkeyatts) AS key),
        indrelid::regclass, ' WHERE ' || pg_get_expr(indpred, indrelid)), 500) AS duplicates
    FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
    WHERE EXISTS (TABLE mismatched) AND relkind = 'i' AND relpersistence <> 't' AND indisvalid
        AND relnamespace NOT IN ('pg_catalog'::regnamespace, 'pg_toast'::regnamespace)
        AND (indcollation::oid[] && ARRAY(TABLE mismatched) OR indexprs IS NOT NULL OR indpred IS NOT NULL
            OR EXISTS (SELECT FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
                WHERE attrelid = indrelid AND attnum = ANY (indkey::int2[])
                    AND (typtype IN ('c', 'd', 'm', 'r') OR typcategory = 'A' OR atttypid = 'jsonb'::regtype)))
    ORDER BY indexrelid";

/// SQL that lists each range partition whose bounds use a collation with a changed library, and the condition that the
/// partition's rows must meet. [`misplaced_rows`] uses the list to find rows that now belong in another partition.
const PARTITIONS: &str = "
    SELECT DISTINCT relid AS partition, pg_get_partition_constraintdef(relid) AS condition
    FROM pg_partitioned_table, pg_partition_tree(partrelid) JOIN pg_class ON pg_class.oid = relid
    WHERE partstrat = 'r' AND partcollation::oid[] && ARRAY(TABLE mismatched) AND relkind = 'r' AND relpersistence <> 't'";

/// SQL that records the library's current version for every collation and every database. It also covers unused
/// collations and the databases without application data, about which PostgreSQL would otherwise warn too.
const REFRESH: &str = "
    UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
    WHERE datcollversion <> pg_database_collation_actual_version(oid);
    UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
    WHERE oid <> 100 AND collversion <> pg_collation_actual_version(oid)";

impl Replica {
    /// Reindexes the indexes that depend on a mismatched collation, and then records the library's version. Needs a
    /// writable server, and is safe to repeat. A table cannot be used while one of its indexes is being reindexed.
    ///
    /// An object that cannot be repaired, such as a unique index with duplicate keys, becomes an obstacle in the
    /// outcome. The other indexes are still reindexed, but the collation stays mismatched.
    pub async fn reindex_collations(&self) -> Result<ReindexOutcome, PostgresError> {
        #[derive(Deserialize)]
        struct Index {
            index: String,
            duplicates: String,
        }

        // One session does everything, so all steps use the same library.
        let session = self.index_expression_session().await?;
        record_mismatches(&session).await?;

        let mut outcome = ReindexOutcome {
            indexes: 0,
            obstacles: misplaced_rows(&session).await?,
        };

        session.rows("configure the session", LOCK_SETTINGS).await?;
        let list = format!("{WITH_COLLATIONS} {INDEXES}");
        let indexes: Vec<Index> = session
            .rows("list the indexes to rebuild", &list)
            .await?
            .all()?;
        for Index { index, duplicates } in indexes {
            match rebuild(&session, &index).await {
                Ok(()) => outcome.indexes += 1,
                // If the size check has terminated the session, the restriction names the remedy.
                Err(error) if error.sqlstate() == Some(&SqlState::ADMIN_SHUTDOWN) => {
                    return Err(self
                        .space()
                        .restriction()
                        .map_or(error, PostgresError::State));
                }
                // The index was dropped meanwhile.
                Err(error) if is_dropped(&session, &index, &error).await? => {}
                Err(error) => outcome.obstacles.push(explain(&index, &duplicates, error)?),
            }
        }

        outcome.obstacles.truncate(OBSTACLES_MAX);
        if outcome.obstacles.is_empty() {
            session
                .rows("refresh the collation versions", REFRESH)
                .await?;
        }

        Ok(outcome)
    }
}

/// Runs `REINDEX` on one index, and retries while that index is locked.
///
/// PostgreSQL runs the expressions of an index as the table's owner, so the application's code gains no privilege from
/// the superuser's session.
async fn rebuild(session: &Session, index: &str) -> Result<(), PostgresError> {
    let sql = format!("REINDEX INDEX {index}");
    let attempt = || session.execute_within(SCAN_TIMEOUT, "rebuild an index", &sql);
    Retry::every(LOCK_RETRY)
        .attempts(LOCK_ATTEMPTS)
        .run(attempt, PostgresError::is_lock_timeout)
        .await
}

/// Whether a `REINDEX` failed because the index has been dropped. The error code alone is not enough, because an index
/// expression can fail with the same code.
async fn is_dropped(
    session: &Session,
    index: &str,
    error: &PostgresError,
) -> Result<bool, PostgresError> {
    if error.sqlstate() != Some(&SqlState::UNDEFINED_TABLE) {
        return Ok(false);
    }

    let query = format!("SELECT WHERE to_regclass({}) IS NULL", literal(index));
    session.exists("look up an index", &query).await
}

/// Describes why an index could not be reindexed, or returns `error` if the server itself is at fault.
///
/// Only the error code is used. PostgreSQL's message quotes rows, and operations are shown to users who may not read
/// the data.
fn explain(index: &str, duplicates: &str, error: PostgresError) -> Result<String, PostgresError> {
    match error.sqlstate() {
        Some(&SqlState::UNIQUE_VIOLATION) => Ok(format!(
            "the unique index {index} has duplicate keys; list them with `SET enable_indexscan = off; SET enable_bitmapscan = off; {duplicates}`"
        )),
        Some(&SqlState::LOCK_NOT_AVAILABLE) => Ok(format!(
            "a long transaction keeps the index {index} locked; `dujiang db sessions` shows it"
        )),
        // Class 57 is a shutdown or a cancellation.
        Some(code) if !code.code().starts_with("57") => Ok(format!(
            "the index {index} cannot be rebuilt (SQLSTATE {}); run REINDEX on it to see the cause",
            code.code()
        )),
        _ => Err(error),
    }
}

/// Describes each range partition that has a row which, under the new collation order, belongs in another partition. A
/// reindex cannot repair such rows, so each is an obstacle that keeps the collation mismatched.
async fn misplaced_rows(session: &Session) -> Result<Vec<String>, PostgresError> {
    #[derive(Deserialize)]
    struct Partition {
        partition: String,
        condition: Option<String>,
    }

    // The planner would otherwise take the partition's bounds as proof that there is no such row.
    session.rows("configure the session", NO_EXCLUSION).await?;

    let mut obstacles = Vec::new();
    let list = format!("{WITH_COLLATIONS} {PARTITIONS}");
    // `pg_get_partition_constraintdef` evaluates parts of the partition key, which can call the application's functions.
    let columns = ["partition", "condition"];
    let partitions: Vec<Partition> = session
        .application_rows(STATEMENT_TIMEOUT, "list the partitions", &columns, &list)
        .await?
        .all()?;
    for Partition {
        partition,
        condition,
    } in partitions
    {
        // A default partition without siblings has no condition.
        let Some(condition) = condition else {
            continue;
        };

        let query =
            format!("SELECT 1 AS found FROM ONLY {partition} WHERE NOT ({condition}) LIMIT 1");
        let misplaced = session
            .application_rows(SCAN_TIMEOUT, "check a partition", &["found"], &query)
            .await?;
        if !misplaced.is_empty() {
            obstacles.push(format!(
                "the partition {partition} has rows that now belong in another partition; delete them there, and insert them into the parent table"
            ));
        }
    }

    Ok(obstacles)
}
