//! Keeps an application's tables and sequences logged.
//!
//! An unlogged table has no WAL, so a move, an upgrade, a split or a restore would empty it. On a single server, the
//! same table survives every planned restart. The platform therefore treats `UNLOGGED` as a hint that it does not take:
//!
//! * An event trigger makes a new unlogged table logged within the statement that creates the table.
//! * The agent changes the tables that are older than the trigger, and no move starts until it has done so.
//! * A logical replication changes the tables of its publisher, which can be the source of an import.

use std::time::Duration;

use dujiang_service::lock;
use serde::Deserialize;

use super::schema::IS_APPLICATION_SCHEMA;
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{ENABLE_AUDIT, Session};

/// SQL for a superuser that creates the event trigger.
pub(crate) const TRIGGER: &str = include_str!("logged_tables.sql");
/// The time limit for making one table logged, which rewrites the table.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// A row of [`unlogged_sql`].
#[derive(Deserialize)]
struct Unlogged {
    name: String,
    /// The kind of relation, as `ALTER` names it.
    kind: String,
}

/// A query for up to ten of the application's unlogged tables and sequences that meet `condition`, tables first.
fn unlogged_sql(condition: &str) -> String {
    format!(
        "SELECT c.oid::regclass AS name, CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END AS kind
         FROM pg_class AS c JOIN pg_namespace ON pg_namespace.oid = relnamespace
         WHERE relpersistence = 'u' AND relkind IN ('r', 'S') AND {IS_APPLICATION_SCHEMA} AND {condition}
         ORDER BY relkind = 'S', relname LIMIT 10"
    )
}

/// The names of up to ten of the application's unlogged tables and sequences.
pub(crate) async fn list_unlogged(session: &Session) -> Result<Vec<String>, PostgresError> {
    let rows: Vec<Unlogged> = session
        .prepared_rows("list the unlogged tables", &unlogged_sql("true"))
        .await?
        .all()?;
    Ok(rows.into_iter().map(|row| row.name).collect())
}

/// Makes the application's unlogged tables and sequences logged, each in a transaction of its own. Tables whose foreign
/// keys form a cycle stay unlogged, because PostgreSQL cannot change them.
pub(crate) async fn make_logged(session: &Session) -> Result<(), PostgresError> {
    // A logged table must not reference an unlogged table.
    let ready = unlogged_sql(
        "NOT EXISTS (SELECT FROM pg_constraint JOIN pg_class AS referenced ON referenced.oid = confrelid
            WHERE conrelid = c.oid AND confrelid <> c.oid AND referenced.relpersistence = 'u')",
    );

    loop {
        let rows = session.rows("list the unlogged tables", &ready).await?;
        let Some(Unlogged { name, kind }) = rows.first()? else {
            return Ok(());
        };

        let alter = format!("ALTER {kind} {name} SET LOGGED");
        if !session
            .try_alter(REWRITE_TIMEOUT, "make a table logged", &alter)
            .await?
        {
            return Err(PostgresError::State(format!(
                "cannot lock {name} to make it logged; try again when no long transaction or vacuum uses it"
            )));
        }
    }
}

/// Creates the event trigger in a primary's database that lacks it.
pub(crate) async fn ensure_trigger(session: &Session) -> Result<(), PostgresError> {
    let operation = "keep new tables logged";
    let find = "SELECT FROM pg_event_trigger WHERE evtname = 'dujiang_ensure_logged'";
    if session.prepared_rows(operation, find).await?.is_empty() {
        session.rows(operation, TRIGGER).await?;
    }

    Ok(())
}

impl Replica {
    /// Makes the [`Self::unlogged_tables`] of a primary logged. Each table is locked while it is rewritten.
    pub async fn make_tables_logged(&self) -> Result<(), PostgresError> {
        let session = self.new_session().await?;
        session.rows("configure the session", ENABLE_AUDIT).await?;
        make_logged(&session).await?;

        let remaining = list_unlogged(&session).await?;
        *lock(&self.unlogged_tables) = remaining;
        Ok(())
    }
}
