//! Compares a subscriber with its publisher while the application keeps writing.
//!
//! Rows are hashed into 4,096 buckets. A round takes a snapshot on each side at almost the same commit, so only the
//! buckets that the few transactions in between have changed differ by chance. A bucket that matches in any round is
//! equal. A row that is missing or wrong makes its bucket differ in every round.
//!
//! For example, an order is updated between the two snapshots of round 1, so its bucket 17 differs. Round 2 checks that
//! table again, and bucket 17 now matches. Had the subscriber lost the order, bucket 17 would differ in all 20 rounds,
//! and the comparison would fail.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_database::command::Publisher;
use dujiang_types::validation::join;
use serde::Deserialize;

use super::LogicalReplication;
use super::inventory::{Privileges, compare_schemas};
use super::publisher::check_published;
use super::stream::{SCAN_TIMEOUT, Table, marker_sql, tables, write_marker};
use super::views::refresh_materialized_views;
use crate::error::PostgresError;
use crate::sql::Session;

const BUCKETS: u32 = 4096;
/// The maximum number of rounds in a row comparison. With 20 rounds, a row that changes in half of all rounds makes the
/// comparison fail wrongly once in a million times.
const ROUNDS_MAX: u32 = 20;
const SESSION_SETTINGS: &str = "SET idle_in_transaction_session_timeout = 0; SET extra_float_digits = 3; \
    SET IntervalStyle = postgres; SET bytea_output = hex";
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1";
const APPLY_IS_BLOCKED: &str = "SELECT FROM pg_locks JOIN pg_stat_subscription USING (pid)
    WHERE relation = 'dujiang.markers'::regclass AND NOT granted";

/// A table's fingerprint for comparing two databases. Rows are divided into 4,096 buckets by their hash, and each
/// bucket number maps to its row count and the sum of its row hashes.
pub(crate) type Checksums = BTreeMap<u32, (u64, String)>;

/// Brings the subscriber's materialized views up to date. Fails unless the schemas are equal, and all tables are published.
pub(crate) async fn refresh_and_compare(
    publisher: &Session,
    subscriber: &Session,
    privileges: Privileges,
) -> Result<(), PostgresError> {
    // A refresh changes the catalogs, which would void the record of an earlier comparison.
    Box::pin(refresh_materialized_views(publisher, subscriber)).await?;
    Box::pin(compare_schemas(publisher, subscriber, privileges)).await?;
    check_published(publisher).await
}

pub(crate) async fn checksums(
    session: &Session,
    table: &Table,
) -> Result<Checksums, PostgresError> {
    #[derive(Deserialize)]
    struct Bucket {
        number: u32,
        count: u64,
        sum: String,
    }

    let sql = format!(
        "SELECT hash & {} AS number, count(*) AS count, sum(hash) AS sum FROM (SELECT {} FROM {} OFFSET 0) AS hashes (hash) GROUP BY 1",
        BUCKETS - 1,
        table.row_hash,
        table.own_rows()
    );
    let buckets: Vec<Bucket> = session
        .rows_within(SCAN_TIMEOUT, "compute a table's checksums", &sql)
        .await?
        .all()?;

    Ok(buckets
        .into_iter()
        .map(|bucket| (bucket.number, (bucket.count, bucket.sum)))
        .collect())
}

impl LogicalReplication<'_> {
    /// Compares the schema and every row with the publisher's, then gathers planner statistics. Returns the number of rows.
    ///
    /// # Errors
    /// Names the objects or tables that differ.
    pub async fn compare_with(self, publisher: &Publisher) -> Result<u64, PostgresError> {
        let remote = self.connect_publisher(publisher).await?;
        let marking = self.connect_publisher(publisher).await?;
        let rows = Box::pin(self.compare_rows(&remote, &marking)).await?;

        Box::pin(self.catch_up_with(publisher)).await?;
        Ok(rows)
    }

    /// Applies everything that the publisher has committed so far, including refreshes of materialized views. That leaves
    /// little for a cutover.
    ///
    /// # Errors
    /// If replication has stopped, or the schemas differ.
    pub async fn catch_up_with(self, publisher: &Publisher) -> Result<(), PostgresError> {
        let (admin, local, remote) = tokio::try_join!(
            self.replica.new_session(),
            self.replica.maintenance_session(),
            self.connect_publisher(publisher)
        )?;

        self.wait_for_apply(&admin, &marker_sql(&write_marker(&remote).await?))
            .await?;
        refresh_and_compare(&remote, &local, Privileges::Compared).await?;
        self.wait_for_apply(&admin, &marker_sql(&write_marker(&remote).await?))
            .await
    }

    /// Compares the rows of this database's tables through two sessions on the publisher, then gathers planner statistics.
    /// Returns the number of rows. It changes the output formats of `remote`.
    pub(crate) async fn compare_rows(
        self,
        remote: &Session,
        marking: &Session,
    ) -> Result<u64, PostgresError> {
        let (admin, local) = tokio::try_join!(
            self.replica.new_session(),
            self.replica.maintenance_session()
        )?;
        for session in [&admin, &local, remote] {
            session
                .rows("configure the session", SESSION_SETTINGS)
                .await?;
        }

        let all = tables(&local).await?;
        let mut rows = 0;
        let mut unproven: BTreeMap<&Table, BTreeSet<u32>> = all
            .iter()
            .map(|table| (table, (0..BUCKETS).collect()))
            .collect();

        for round in 0..ROUNDS_MAX {
            self.wait_for_apply(&admin, &marker_sql(&write_marker(marking).await?))
                .await?;

            // The lock stops the apply worker at the next marker.
            admin
                .rows(
                    "lock the markers",
                    "BEGIN; LOCK dujiang.markers IN SHARE MODE",
                )
                .await?;
            tokio::try_join!(
                write_marker(marking),
                remote.rows("take a snapshot", SNAPSHOT)
            )?;
            self.wait_for_apply(&self.replica.new_session().await?, APPLY_IS_BLOCKED)
                .await?;
            local.rows("take a snapshot", SNAPSHOT).await?;
            admin.rows("unlock the markers", "COMMIT").await?;

            for (table, buckets) in &mut unproven {
                let (expected, actual) =
                    tokio::try_join!(checksums(remote, table), checksums(&local, table))?;
                buckets.retain(|bucket| expected.get(bucket) != actual.get(bucket));
                if round == 0 {
                    rows += expected.values().map(|(count, _)| count).sum::<u64>();
                }
            }

            tokio::try_join!(
                remote.rows("end the snapshot", "COMMIT"),
                local.rows("end the snapshot", "COMMIT")
            )?;
            unproven.retain(|_, buckets| !buckets.is_empty());
            if unproven.is_empty() {
                let analyze: String = all
                    .iter()
                    .map(|table| ["ANALYZE ", table.name.as_str(), ";"].concat())
                    .collect();
                return local
                    .rows_within(SCAN_TIMEOUT, "gather statistics", &analyze)
                    .await
                    .map(|_| rows);
            }
        }

        Err(PostgresError::State(format!(
            "the rows of {} differ between the databases",
            join(unproven.keys().map(|table| &table.name))
        )))
    }
}
