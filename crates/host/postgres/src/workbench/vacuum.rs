//! Runs `VACUUM` and `REINDEX CONCURRENTLY` on a primary, one relation at a time, while the application reads and writes.
//!
//! PostgreSQL runs the expressions of an index as the table's owner, so the application's code gains no privilege from the
//! superuser's session.

use std::time::Duration;

use dujiang_service::disk_space::DiskSpace;
use dujiang_types::validation::join;
use tokio_postgres::error::SqlState;

use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::sql::{Session, literal};

/// The time limit for one table or index.
const RELATION_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// The cost limit is five times autovacuum's default, which still leaves the disk to the application.
const VACUUM_SETTINGS: &str =
    "SET lock_timeout = '10s'; SET vacuum_cost_delay = '2ms'; SET vacuum_cost_limit = 1000";
const FAILURES_SHOWN: usize = 10;
/// A rebuild needs this many times the index's size on the disk: for the new index, its sort files and its WAL.
const REBUILD_SPACE_FACTOR: u64 = 3;

impl Replica {
    /// Vacuums and analyzes `table`, or else all tables and system catalogs, oldest transaction IDs first. Returns a
    /// sentence about the result.
    ///
    /// # Errors
    /// If any table could not be vacuumed, for example because the table stayed locked. The other tables are vacuumed first.
    pub async fn vacuum(&self, table: Option<&str>, freeze: bool) -> Result<String, PostgresError> {
        let session = self.index_expression_session().await?;
        session
            .rows("configure the session", VACUUM_SETTINGS)
            .await?;
        let list = format!(
            "SELECT oid::regclass FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND oid IN ({})
             ORDER BY age(relfrozenxid) DESC",
            selected_tables_sql(&session, table).await?
        );

        let mut count = 0;
        let mut failures = Vec::new();
        for name in session
            .column::<String>("list the tables to vacuum", &list)
            .await?
        {
            // Truncation needs an exclusive lock, on the standbys too.
            let sql = format!("VACUUM (ANALYZE, TRUNCATE false, FREEZE {freeze}) {name}");
            match session
                .execute_within(RELATION_TIMEOUT, "vacuum a table", &sql)
                .await
            {
                Ok(()) => count += 1,
                Err(error) => failures.extend(describe_failure(&session, &name, error).await?),
            }
        }
        if !failures.is_empty() {
            return Err(PostgresError::State(format!(
                "tables that were not vacuumed: {}, including {}",
                failures.len(),
                join(failures.iter().take(FAILURES_SHOWN))
            )));
        }

        let query = "SELECT age(datfrozenxid) FROM pg_database WHERE datname = current_database()";
        let age = join(session.column::<u32>("read the statistics", query).await?);
        Ok(format!(
            "tables vacuumed: {count}; age of the oldest unfrozen transaction ID: {age}"
        ))
    }

    /// Rebuilds the indexes of `table`, or else of all the application's tables, smallest first. Returns a sentence about
    /// the result. The indexes of exclusion constraints are left out, because PostgreSQL cannot rebuild them concurrently.
    ///
    /// There is no lock timeout, because an interrupted rebuild leaves an invalid index behind. The next call drops that index.
    ///
    /// # Errors
    /// At the first index that fails, or for whose copy the database has no room.
    pub async fn rebuild_indexes(&self, table: Option<&str>) -> Result<String, PostgresError> {
        let session = self.index_expression_session().await?;
        let indexes = format!(
            "SELECT indexrelid::regclass FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
             WHERE relkind = 'i' AND relnamespace IN (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA}) AND NOT indisexclusion AND indrelid IN ({})",
            selected_tables_sql(&session, table).await?
        );
        self.drop_leftovers(&session, &indexes).await?;

        let mut count = 0;
        let list = format!("{indexes} AND indisvalid ORDER BY relpages");
        for name in session
            .column::<String>("list the indexes to rebuild", &list)
            .await?
        {
            self.check_room(&session, &name).await?;

            let sql = format!("REINDEX INDEX CONCURRENTLY {name}");
            let Err(error) = session
                .execute_within(RELATION_TIMEOUT, "rebuild an index", &sql)
                .await
            else {
                count += 1;
                continue;
            };
            if let Some(failure) = describe_failure(&session, &name, error).await? {
                self.drop_leftovers(&session, &indexes).await?;
                return Err(PostgresError::State(format!(
                    "cannot rebuild the index {failure}"
                )));
            }
        }

        Ok(format!("indexes rebuilt: {count}"))
    }

    /// Drops the invalid copies that interrupted rebuilds have left among `indexes`. Source of the suffixes: PostgreSQL
    /// manual, "Rebuilding Indexes Concurrently".
    async fn drop_leftovers(&self, session: &Session, indexes: &str) -> Result<(), PostgresError> {
        let list = format!("{indexes} AND NOT indisvalid AND relname ~ '_cc(new|old)[0-9]*$'");
        for name in session
            .column::<String>("list the indexes to rebuild", &list)
            .await?
        {
            // The application could have renamed the index meanwhile, so this session has only the application's privileges.
            let sql = format!("DROP INDEX CONCURRENTLY IF EXISTS {name}");
            self.maintenance_session()
                .await?
                .execute_within(RELATION_TIMEOUT, "drop an invalid index", &sql)
                .await?;
        }
        Ok(())
    }

    /// Fails if a copy of the index could fill the disk or the size limit, at which the database would refuse writes.
    async fn check_room(&self, session: &Session, index: &str) -> Result<(), PostgresError> {
        let query = format!("SELECT pg_relation_size(to_regclass({}))", literal(index));
        let rows = session
            .rows_within(RELATION_TIMEOUT, "look up an index", &query)
            .await?;
        let needed = REBUILD_SPACE_FACTOR * rows.one::<Option<u64>>()?.unwrap_or(0);

        let pgdata = self.pgdata();
        let disk = self
            .run_blocking(move |_| DiskSpace::of(&pgdata).map_err(file_error("measure", &pgdata)))
            .await?;
        let space = self.space();
        let within_limit = space
            .limits
            .size_bytes()
            .unwrap_or(u64::MAX)
            .saturating_sub(space.used_bytes.unwrap_or_default());
        if needed <= within_limit.min(disk.available_bytes) && !space.limits.is_disk_full {
            return Ok(());
        }

        Err(PostgresError::State(format!(
            "rebuilding the index {index} needs {} MiB of free space; raise the database's size limit, or free disk space",
            needed.div_ceil(1 << 20)
        )))
    }
}

/// Returns a query for the OIDs of `table` and its partitions, or of all relations. Fails if there is no such table.
async fn selected_tables_sql(
    session: &Session,
    table: Option<&str>,
) -> Result<String, PostgresError> {
    let Some(table) = table else {
        return Ok("SELECT oid FROM pg_class".to_owned());
    };

    let named = format!(
        "SELECT oid FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND {} IN (relname, quote_ident(relname), oid::regclass::text)",
        literal(table)
    );
    if !session.exists("look up a relation", &named).await? {
        return Err(PostgresError::State(format!(
            "the database has no table {table}"
        )));
    }

    Ok(format!(
        "WITH RECURSIVE tree AS ({named} UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid) TABLE tree"
    ))
}

/// Describes why a command failed on a relation. Returns `None` if the relation has been dropped, and `error` if the server
/// is unreachable. PostgreSQL's message is left out, because the message can quote rows.
async fn describe_failure(
    session: &Session,
    relation: &str,
    error: PostgresError,
) -> Result<Option<String>, PostgresError> {
    let description = match error.sqlstate() {
        Some(&SqlState::LOCK_NOT_AVAILABLE) => format!("{relation} (locked by another session)"),
        Some(code) => format!("{relation} (SQLSTATE {})", code.code()),
        None => return Err(error),
    };

    let query = format!(
        "SELECT WHERE to_regclass({}) IS NOT NULL",
        literal(relation)
    );
    Ok(session
        .exists("look up a relation", &query)
        .await?
        .then_some(description))
}
