//! Finds what logical replication cannot copy, and gives the tables without a key a replica identity.

use serde::Deserialize;

use super::catalog_queries::CatalogQueries;
use super::stream::{IS_EXTENSION_RELATION, SETUP_TIMEOUT};
use crate::error::PostgresError;
use crate::sql::{STATEMENT_TIMEOUT, Session};

const FINDINGS_SHOWN: usize = 20;

/// The start of an SQL `WITH` clause that defines the relations `objects`, the application's objects, and `identities`,
/// which says for each table whether it needs and has `REPLICA IDENTITY FULL`.
async fn with_identities(session: &Session) -> Result<String, PostgresError> {
    let queries = CatalogQueries::of(session).await?;
    Ok(format!(
        "{},\n{}",
        queries.with_objects,
        include_str!("identities.sql")
    ))
}

fn abridge(mut findings: Vec<String>) -> Vec<String> {
    let omitted = findings.len().saturating_sub(FINDINGS_SHOWN);
    if omitted > 0 {
        findings.truncate(FINDINGS_SHOWN);
        findings.push(format!("and {omitted} more"));
    }
    findings
}

/// Describes each table of an extension that has or had rows, such as a directory in orafce's `utl_file_dir`. A copy
/// creates the extension again, and would lack these rows. No allowed extension inserts rows in its own script.
///
/// The check looks only at the size of each table's file. A query on the table would be unsafe in a superuser's session,
/// because the database's owner can replace the table by a view that runs the owner's code.
pub(crate) async fn added_extension_rows(session: &Session) -> Result<Vec<String>, PostgresError> {
    // Without MATERIALIZED, the planner may ask for the size of every table, and wait for each table's lock.
    let list = format!(
        "WITH members AS MATERIALIZED (SELECT c.oid FROM pg_catalog.pg_class AS c WHERE relkind = 'r' AND {IS_EXTENSION_RELATION})
         SELECT oid::regclass FROM members WHERE pg_catalog.pg_relation_size(oid) > 0"
    );
    let tables: Vec<String> = session.column("check the schema", &list).await?;

    let describe = |table: &String| {
        let table = table.replace(char::is_control, " ");
        format!(
            "{table} belongs to an extension, and has added rows that cannot be copied (truncate the table)"
        )
    };
    Ok(tables.iter().map(describe).collect())
}

/// Checks that logical replication can copy the database, and returns notes on the objects that the copy will alter.
/// Changes nothing.
///
/// # Errors
/// Names the objects that cannot be copied, each with a remedy.
pub(crate) async fn check_replicable(session: &Session) -> Result<Vec<String>, PostgresError> {
    #[derive(Deserialize)]
    struct Finding {
        is_obstacle: bool,
        description: Option<String>,
    }

    let prefix = with_identities(session).await?;
    let sql = format!("{prefix},\n{}", include_str!("preflight.sql"));
    let findings: Vec<Finding> = session
        .rows_within(SETUP_TIMEOUT, "check the schema", &sql)
        .await?
        .all()?;

    let mut obstacles = Vec::new();
    let mut notes = Vec::new();
    for finding in findings {
        // The application chooses the names, and they are shown in terminals.
        let description = finding.description.unwrap_or_default();
        let description = description.replace(char::is_control, " ");
        if finding.is_obstacle {
            obstacles.push(description);
        } else {
            notes.push(description);
        }
    }

    if obstacles.is_empty() {
        return Ok(abridge(notes));
    }

    Err(PostgresError::State(format!(
        "logical replication is not possible: {}",
        abridge(obstacles).join("; ")
    )))
}

/// The quoted names of the tables on which a publication would make `UPDATE` and `DELETE` fail.
pub(super) async fn tables_without_identity(
    session: &Session,
) -> Result<Vec<String>, PostgresError> {
    let prefix = with_identities(session).await?;
    let sql =
        format!("{prefix} SELECT oid::regclass FROM identities WHERE needs_full AND NOT is_full");
    session.column("list the tables without a key", &sql).await
}

/// Sets `REPLICA IDENTITY FULL` on a table, so that its changes are logged with whole rows. Retries while the table is
/// locked. The session must not be in a transaction.
pub(super) async fn set_full_identity(session: &Session, table: &str) -> Result<(), PostgresError> {
    let alter = format!("ALTER TABLE ONLY {table} REPLICA IDENTITY FULL");
    if session
        .try_alter(STATEMENT_TIMEOUT, "set a replica identity", &alter)
        .await?
    {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "cannot lock {table} to set its replica identity; try again when no long transaction or vacuum uses it"
    )))
}
