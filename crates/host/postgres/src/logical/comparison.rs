//! Compares a subscriber with its publisher while the application keeps writing.
//!
//! Rows are hashed into buckets. A round takes a snapshot on each side at almost the same commit, so only the buckets of
//! the few transactions in between differ by chance. A bucket that matches in any round is equal; a row that is missing
//! or wrong makes its bucket differ in all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_api::validation::join;
use dujiang_database::command::Publisher;
use dujiang_database::schema::differences;

use super::privileges::privileges;
use super::stream::{NAME, marker_sql, tables, write_marker};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::schema::objects;
use crate::sql::{Session, field};

const BUCKETS: u32 = 4096;
/// A row that changes in half of all rounds fails the comparison once in a million.
const ROUNDS_MAX: u32 = 20;
const SCAN_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const SESSION_SETTINGS: &str = "SET idle_in_transaction_session_timeout = 0; SET extra_float_digits = 3; \
    SET IntervalStyle = postgres; SET bytea_output = hex";
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1";
const APPLY_IS_BLOCKED: &str = "SELECT FROM pg_locks JOIN pg_stat_subscription USING (pid)
    WHERE relation = 'dujiang.markers'::regclass AND NOT granted";

/// Row count and sum of the row hashes, by bucket.
type Checksums = BTreeMap<u32, (u64, String)>;

/// Fails unless both databases have the same objects and privileges, and the publisher publishes all of its tables.
pub(super) async fn compare_schemas(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    let (expected, actual) = tokio::try_join!(objects(publisher, true), objects(subscriber, true))?;
    let mut found = differences(&expected, &actual);

    let (expected, actual) = tokio::try_join!(
        Box::pin(privileges(publisher)),
        Box::pin(privileges(subscriber))
    )?;
    found.extend(differences(&expected, &actual));

    let sql = format!(
        "SELECT prrelid::regclass::text FROM pg_publication_rel JOIN pg_publication AS p ON p.oid = prpubid WHERE pubname = '{NAME}'"
    );
    let published: Vec<String> = publisher.column("list the published tables", &sql).await?;
    let omitted = tables(publisher)
        .await?
        .into_iter()
        .filter(|table| !published.contains(table));
    found.extend(omitted.map(|table| format!("{table} is not published")));
    if found.is_empty() {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "the schemas differ: {}",
        join(found.iter().take(10))
    )))
}

async fn checksums(session: &Session, table: &str) -> Result<Checksums, PostgresError> {
    // PostgreSQL keeps this hash function stable across versions, because hash partitioning depends on it.
    let sql = format!(
        "SELECT hash & {}, count(*), sum(hash) FROM (
            SELECT hashtextextended(textin(record_out(t.*)) COLLATE \"C\", 0) FROM {table} AS t OFFSET 0
         ) AS hashes (hash) GROUP BY 1",
        BUCKETS - 1
    );
    let rows = session
        .rows_within(SCAN_TIMEOUT, "compute a table's checksums", &sql)
        .await?;

    Ok(rows
        .iter()
        .filter_map(|row| Some((field(row, 0)?, (field(row, 1)?, field(row, 2)?))))
        .collect())
}

impl Replica {
    /// Compares the schema and every row with the publisher's, then gathers planner statistics. Returns the number of rows.
    ///
    /// # Errors
    /// Names the objects or tables that differ.
    pub async fn compare_with(&self, publisher: &Publisher) -> Result<u64, PostgresError> {
        let (admin, local, remote) = tokio::try_join!(
            self.new_session(),
            self.maintenance_session(),
            self.connect_publisher(publisher)
        )?;
        let marking = self.connect_publisher(publisher).await?;

        for session in [&admin, &local, &remote] {
            session
                .rows("configure the session", SESSION_SETTINGS)
                .await?;
        }

        let all = tables(&remote).await?;
        let mut rows = 0;
        let mut unproven: BTreeMap<&str, BTreeSet<u32>> = all
            .iter()
            .map(|table| (table.as_str(), (0..BUCKETS).collect()))
            .collect();

        for round in 0..ROUNDS_MAX {
            self.wait_for_apply(&admin, &marker_sql(&write_marker(&marking).await?))
                .await?;

            // The lock stops the apply worker at the next marker.
            admin
                .rows(
                    "lock the markers",
                    "BEGIN; LOCK dujiang.markers IN SHARE MODE",
                )
                .await?;
            tokio::try_join!(
                write_marker(&marking),
                remote.rows("take a snapshot", SNAPSHOT)
            )?;
            self.wait_for_apply(&self.new_session().await?, APPLY_IS_BLOCKED)
                .await?;
            local.rows("take a snapshot", SNAPSHOT).await?;
            admin.rows("unlock the markers", "COMMIT").await?;

            for (table, buckets) in &mut unproven {
                let (expected, actual) =
                    tokio::try_join!(checksums(&remote, table), checksums(&local, table))?;
                buckets.retain(|bucket| expected.get(bucket) != actual.get(bucket));
                rows += expected
                    .values()
                    .filter(|_| round == 0)
                    .map(|(count, _)| count)
                    .sum::<u64>();
            }

            tokio::try_join!(
                remote.rows("end the snapshot", "COMMIT"),
                local.rows("end the snapshot", "COMMIT")
            )?;
            unproven.retain(|_, buckets| !buckets.is_empty());
            if unproven.is_empty() {
                compare_schemas(&remote, &local).await?;
                let analyze: String = all
                    .iter()
                    .map(|table| ["ANALYZE ", table, ";"].concat())
                    .collect();
                return local
                    .rows_within(SCAN_TIMEOUT, "gather statistics", &analyze)
                    .await
                    .map(|_| rows);
            }
        }

        Err(PostgresError::State(format!(
            "the rows of {} differ between the units",
            join(unproven.keys())
        )))
    }
}
