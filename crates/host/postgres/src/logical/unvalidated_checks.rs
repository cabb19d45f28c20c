//! Postpones the check constraints that are `NOT VALID` until a subscriber has copied the existing rows.
//!
//! Old rows may violate such a constraint, and a subscriber checks every row that it receives. Later changes pass, because
//! the publisher has checked them. An import needs none of this, because a dump adds these constraints after the rows.

use super::stream::{SETUP_TIMEOUT, marker_sql, relations_sql};
use crate::error::PostgresError;
use crate::sql::Session;

/// The marker that a subscriber has while its constraints are postponed.
const MARKER: &str = "postponed-constraints";
/// SQL expression: the statement that drops the constraint `k`.
const DROP: &str =
    "format('ALTER TABLE %s DROP CONSTRAINT IF EXISTS %I;', conrelid::regclass, conname)";
/// SQL expression: the statements that create the constraint `k`.
const ADD: &str = "format('ALTER TABLE %s ADD CONSTRAINT %I %s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L;',
    conrelid::regclass, conname, pg_get_constraintdef(k.oid), obj_description(k.oid, 'pg_constraint'))";

/// Evaluates `expression` for each check constraint that is not valid. An inherited constraint follows its parent.
async fn statements(session: &Session, expression: &str) -> Result<Vec<String>, PostgresError> {
    let sql = format!(
        "SELECT {expression} FROM {} JOIN pg_constraint AS k ON conrelid = c.oid
         WHERE contype = 'c' AND NOT convalidated AND coninhcount = 0",
        relations_sql()
    );
    session.column("check the schema", &sql).await
}

/// Drops the constraints from a subscriber that has no rows yet.
pub(super) async fn postpone(subscriber: &Session) -> Result<(), PostgresError> {
    let drops = statements(subscriber, DROP).await?.concat();
    if !drops.is_empty() {
        let sql = format!("{drops} INSERT INTO dujiang.markers VALUES ('{MARKER}')");
        subscriber
            .rows_within(SETUP_TIMEOUT, "create the schema", &sql)
            .await?;
    }

    Ok(())
}

/// Whether the subscriber still lacks the constraints.
pub(super) async fn are_postponed(subscriber: &Session) -> Result<bool, PostgresError> {
    subscriber
        .exists("check the schema", &marker_sql(MARKER))
        .await
}

/// Adds the publisher's constraints to the subscriber, whose session must not be a superuser's. Safe to repeat.
pub(super) async fn add(publisher: &Session, subscriber: &Session) -> Result<(), PostgresError> {
    let mut transactions = statements(publisher, &format!("{DROP} || {ADD}")).await?;
    transactions.push(format!(
        "DELETE FROM dujiang.markers WHERE token = '{MARKER}'"
    ));

    // One transaction for all tables could deadlock with the apply worker.
    for sql in transactions {
        subscriber
            .rows_within(SETUP_TIMEOUT, "create the schema", &sql)
            .await?;
    }

    Ok(())
}
