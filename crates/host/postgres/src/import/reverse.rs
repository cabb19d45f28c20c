//! The way back from an import: the agent replays the unit's changes on the sealed source.
//!
//! The source cannot subscribe to the unit instead. A subscription would need a role with the `REPLICATION` attribute
//! on the unit, with which the untrusted source could read all files of the database and pose as a synchronous standby.
//! A rollback does not trust the replay, but compares all rows.

use std::collections::BTreeMap;
use std::iter;
use std::pin::pin;

use dujiang_types::validation::join;
use futures_util::{SinkExt as _, TryStreamExt as _};
use serde::Deserialize;
use tokio::time::timeout;
use tokio_postgres::SimpleQueryMessage;

use super::Import;
use super::connection::Purpose;
use super::pgoutput::{Decoder, Event, PublishedTable};
use super::source::{OUTPUT_SETTINGS, WRITER_SETTINGS, drop_source_slot};
use crate::error::PostgresError;
use crate::logical::comparison::checksums;
use crate::logical::publisher::drop_slots;
use crate::logical::stream::{NAME, SCAN_TIMEOUT, TRUNCATED_PARTITIONS, relations_sql, tables};
use crate::logical::subscriber::copy_sequences;
use crate::logical::views::refresh_materialized_views;
use crate::sql::{Session, identifier, literal};

/// How much SQL is collected before it is sent to an import's source, while the unit's changes are replayed there.
const BATCH_BYTES: usize = 256 << 10;
/// SQL that disables the TCP timeout of a session that reads from the unit, because a slow source can make that session
/// wait.
const READER_SETTINGS: &str = "SET tcp_user_timeout = 0";
/// SQL that marks every materialized view, so that [`refresh_materialized_views`] refreshes all of them.
const MARK_ALL_VIEWS: &str = "INSERT INTO dujiang.markers SELECT concat_ws(' ', 'refresh', gen_random_uuid(), schemaname, matviewname) FROM pg_matviews";

fn sql_error(operation: &'static str) -> impl Fn(tokio_postgres::Error) -> PostgresError + Copy {
    move |source| PostgresError::Sql { operation, source }
}

fn diverged(cause: &str) -> PostgresError {
    PostgresError::Diverged(format!("the source no longer follows the unit: {cause}"))
}

async fn published_tables(
    session: &Session,
) -> Result<BTreeMap<u32, PublishedTable>, PostgresError> {
    #[derive(Deserialize)]
    struct Published {
        oid: u32,
        name: String,
        key: String,
        is_partitioned: bool,
        column_name: Option<String>,
        equality: Option<String>,
        column_type: Option<String>,
    }

    let rows: Vec<Published> = session
        .rows("list the published tables", include_str!("published.sql"))
        .await?
        .all()?;
    let mut published = BTreeMap::<u32, PublishedTable>::new();
    for row in rows {
        let table = published.entry(row.oid).or_default();
        table.name = row.name;
        table.key = row.key;
        let only = if row.is_partitioned { "" } else { "ONLY " };
        table.own_rows = format!("{only}{}", table.name);

        if let Some(column) = row.column_name {
            table
                .columns
                .insert(identifier(&column), row.equality.zip(row.column_type));
        }
    }
    Ok(published)
}

/// The unit's published tables, each with the columns that the table has on the source. A trigger can drop a column on
/// the unit, and a statement without that column would run the column's default as the source's superuser.
async fn replayed_tables(
    unit: &Session,
    source: &Session,
) -> Result<BTreeMap<u32, PublishedTable>, PostgresError> {
    let mut originals = BTreeMap::new();
    for table in published_tables(source).await?.into_values() {
        originals.insert(table.key, table.columns);
    }

    let mut replayed = BTreeMap::new();
    for (oid, mut table) in published_tables(unit).await? {
        if let Some(columns) = originals.remove(&table.key) {
            table.columns = columns;
            replayed.insert(oid, table);
        }
    }
    Ok(replayed)
}

/// The sessions through which the agent replays a unit's changes on the source of an import. After an error, this value
/// must be dropped.
#[derive(Debug)]
pub struct ReverseReplication {
    id: String,
    /// A superuser's session on the unit. Decoding runs no code of the application.
    admin: Session,
    remote: Session,
    tables: BTreeMap<u32, PublishedTable>,
}

impl ReverseReplication {
    /// Begins a transaction on the import's source, and returns the unit's WAL position of the last commit that was
    /// replayed there. Fails if the source's seal against other writes was lifted or altered.
    async fn begin(&self) -> Result<u64, PostgresError> {
        self.remote.rows("begin a transaction", "BEGIN").await?;
        self.position_if_sealed().await
    }

    async fn position_if_sealed(&self) -> Result<u64, PostgresError> {
        let sql = format!(
            "SELECT replayed - '0/0' FROM dujiang.import WHERE id = {} AND triggers_version = dujiang.triggers_version()
                AND (SELECT datconnlimit = 0 FROM pg_database WHERE datname = current_database()) FOR UPDATE",
            literal(&self.id)
        );
        let positions: Vec<u64> = self
            .remote
            .column("find the import on the source", &sql)
            .await?;

        positions.first().copied().ok_or_else(|| {
            PostgresError::Diverged("the seal of the source was lifted or altered, so it may have commits of its own; use `dujiang db export`".to_owned())
        })
    }

    /// Commits the transaction on the source, together with `replayed`, the WAL position of the last replayed commit.
    /// Because position and changes commit together, no change is replayed twice.
    async fn commit(&self, replayed: u64) -> Result<(), PostgresError> {
        // The seal may have been altered during a long transaction.
        self.position_if_sealed().await?;
        self.write(&format!(
            "UPDATE dujiang.import SET replayed = '0/0'::pg_lsn + {replayed}; COMMIT"
        ))
        .await
    }

    async fn write(&self, sql: &str) -> Result<(), PostgresError> {
        self.remote
            .rows_within(SCAN_TIMEOUT, "write to the source", sql)
            .await
            .map(drop)
    }

    /// Runs the SQL of an [`Event::Change`], which repeats the unit's changes, on the import's source. Fails as
    /// diverged if a statement finds no row to change.
    async fn apply(&self, changes: &str) -> Result<(), PostgresError> {
        if changes.is_empty() {
            return Ok(());
        }

        let operation = "write to the source";
        let responses = timeout(SCAN_TIMEOUT, self.remote.client().simple_query(changes))
            .await
            .map_err(|_| PostgresError::Timeout(operation))?
            .map_err(sql_error(operation))?;
        if responses
            .iter()
            .any(|response| matches!(response, SimpleQueryMessage::CommandComplete(0)))
        {
            return Err(diverged("a changed row is missing there"));
        }
        Ok(())
    }

    /// Fails as diverged if the unit has had a change that logical decoding omits, so that a replay cannot keep the
    /// import's source equal: a truncated partition, a large object, or a table that was created, dropped or detached.
    async fn check_decodable(&self) -> Result<(), PostgresError> {
        let operation = "look for changes that are not replicated";
        for (query, cause) in [
            (
                TRUNCATED_PARTITIONS,
                "a partition was truncated or rewritten",
            ),
            (
                "SELECT FROM pg_largeobject_metadata",
                "the unit has large objects",
            ),
        ] {
            if self.admin.exists(operation, query).await? {
                return Err(diverged(cause));
            }
        }

        // Triggers may change the schema. The cutover has added the outbox.
        let digest = format!(
            "SELECT sum(hashtextextended(concat_ws(' ', nspname, relname, relispartition), 0))
             FROM {} WHERE relkind IN ('r', 'p') AND nspname <> 'outbox'",
            relations_sql()
        );
        let expected: Vec<String> = self.admin.column(operation, &digest).await?;
        let actual: Vec<String> = self.remote.column(operation, &digest).await?;
        if expected != actual {
            return Err(diverged("a table was created, dropped or detached"));
        }
        Ok(())
    }

    /// Replays on the source, in one transaction, everything that the unit has committed since the last replay.
    ///
    /// # Errors
    /// [`PostgresError::Diverged`] if the replay would not make the source equal to the unit.
    pub async fn replay(&self) -> Result<(), PostgresError> {
        self.check_decodable().await?;

        let failed = sql_error("read the unit's changes");
        let start = self.begin().await?;
        let end = format!("'0/0'::pg_lsn + {}", self.admin.flush_lsn().await?.0);
        let peek = format!(
            "SELECT data FROM pg_logical_slot_peek_binary_changes('{NAME}', {end}, NULL, 'proto_version', '1', 'publication_names', '{NAME}')"
        );
        let mut messages = pin!(
            self.admin
                .client()
                .query_raw(&peek, iter::empty::<i32>())
                .await
                .map_err(failed)?
        );

        let mut decoder = Decoder::new(&self.tables);
        let mut position = start;
        let mut batch = String::new();
        while let Some(row) = messages.try_next().await.map_err(failed)? {
            let message: &[u8] = row.try_get(0).map_err(failed)?;
            match decoder.decode(message) {
                Some(Event::Begin(commit)) => position = position.max(commit),
                Some(Event::Change(sql)) if position > start => batch.push_str(&sql),
                Some(_) => {}
                None => {
                    return Err(PostgresError::State(
                        "cannot decode a change of the unit".to_owned(),
                    ));
                }
            }

            if batch.len() >= BATCH_BYTES {
                self.apply(&batch).await?;
                batch.clear();
            }
        }
        self.apply(&batch).await?;
        self.commit(position).await?;

        let advance = format!("SELECT pg_replication_slot_advance('{NAME}', {end})");
        self.admin
            .rows_within(SCAN_TIMEOUT, "advance the replication slot", &advance)
            .await
            .map(drop)
    }

    /// Replaces the source's rows of a table by those that `local` reads.
    async fn copy_table(
        &self,
        local: &Session,
        table: &PublishedTable,
    ) -> Result<(), PostgresError> {
        let failed = sql_error("copy a table to the source");
        self.write(&format!("DELETE FROM {}", table.own_rows))
            .await?;

        let columns = join(table.columns.keys());
        let list = if columns.is_empty() {
            String::new()
        } else {
            format!("({columns})")
        };
        let read = format!("COPY (SELECT {columns} FROM {}) TO STDOUT", table.own_rows);
        let write = format!("COPY {} {list} FROM STDIN", table.name);

        let mut rows = pin!(local.client().copy_out(&read).await.map_err(failed)?);
        let mut sink = pin!(self.remote.client().copy_in(&write).await.map_err(failed)?);
        while let Some(row) = rows.try_next().await.map_err(failed)? {
            sink.feed(row).await.map_err(failed)?;
        }
        sink.finish().await.map(drop).map_err(failed)
    }

    /// Compares each table of the unit with the source's table, and overwrites the source's tables that differ. Returns
    /// the unit's total number of rows.
    async fn equalize(&self, local: &Session) -> Result<u64, PostgresError> {
        let mut rows = 0;
        let mut expectations = Vec::new();
        let mut has_copied = false;
        for table in tables(local).await? {
            let Some(published) = self
                .tables
                .values()
                .find(|published| published.name == table.name)
            else {
                // The cutover creates the outbox after the publication.
                let is_dispensable = dujiang_outbox::OBJECTS.contains(&table.name.as_str())
                    && !local
                        .exists("read the outbox", "SELECT FROM outbox.pending LIMIT 1")
                        .await?;
                if is_dispensable {
                    continue;
                }
                return Err(PostgresError::State(format!(
                    "the source has no table for the rows of {}; use `dujiang db export`",
                    table.name
                )));
            };

            let (expected, actual) =
                tokio::try_join!(checksums(local, &table), checksums(&self.remote, &table))?;
            if expected != actual {
                self.copy_table(local, published).await?;
                has_copied = true;
            }
            rows += expected.values().map(|(count, _)| count).sum::<u64>();
            expectations.push((table, expected));
        }

        // The copy is not trusted either.
        if has_copied {
            for (table, expected) in &expectations {
                if checksums(&self.remote, table).await? != *expected {
                    return Err(PostgresError::State(format!(
                        "the rows of {} differ even after a copy; use `dujiang db export`",
                        table.name
                    )));
                }
            }
        }
        Ok(rows)
    }
}

impl Import<'_> {
    /// Opens the sessions for replaying the unit's changes on the source, after the import's cutover. Also drops the
    /// source's replication slot through which the data was copied.
    pub async fn reverse_replication(self) -> Result<ReverseReplication, PostgresError> {
        let admin = self.replica.new_session().await?;
        if self.replica.state().primary_epoch != Some(self.record.epoch) {
            // A slot of an earlier epoch may describe WAL that a failover has discarded.
            drop_slots(&admin).await?;
        }

        // PostgreSQL would log each start of decoding.
        let settings =
            format!("{OUTPUT_SETTINGS}; {READER_SETTINGS}; SET log_min_messages = fatal");
        admin.rows("configure the session", &settings).await?;
        let remote = self.source_session().await?;
        drop_source_slot(&remote, &self.record.id).await?;

        Ok(ReverseReplication {
            id: self.record.id.clone(),
            tables: Box::pin(replayed_tables(&admin, &remote)).await?,
            admin,
            remote,
        })
    }

    /// Checks that an import can still be rolled back: fails unless the source database is reachable, and is still
    /// sealed against writes of its own.
    pub async fn check_rollback(self) -> Result<(), PostgresError> {
        self.reverse_replication().await?.begin().await.map(drop)
    }

    /// Rolls an import back: ends the application's sessions on the unit, and gives the source the unit's rows and
    /// sequence values. Returns the number of rows.
    ///
    /// # Errors
    /// If the fence is open, or the source cannot be made equal to the unit.
    pub async fn hand_back(self) -> Result<u64, PostgresError> {
        self.logical().seal().await?;

        let mut replication = self.reverse_replication().await?;
        if Box::pin(replication.replay()).await.is_err() {
            replication = self.reverse_replication().await?;
            replication.write(MARK_ALL_VIEWS).await?;
        }

        let local = self.replica.maintenance_session().await?;
        local
            .rows(
                "configure the session",
                &format!("{OUTPUT_SETTINGS}; {READER_SETTINGS}"),
            )
            .await?;
        replication.begin().await?;
        let rows = Box::pin(replication.equalize(&local)).await?;
        copy_sequences(&local, &replication.remote).await?;

        // If the rollback is cancelled, the replay continues with the next commit.
        replication
            .commit(replication.admin.flush_lsn().await?.0.saturating_sub(1))
            .await?;

        // A view's rows can depend on the source's time zone.
        let refreshing = self.connect(&self.record.id, Purpose::Check).await?;
        refreshing
            .rows("configure the session", WRITER_SETTINGS)
            .await?;
        Box::pin(refresh_materialized_views(&local, &refreshing)).await?;
        Ok(rows)
    }
}
