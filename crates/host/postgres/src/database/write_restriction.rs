//! Makes a database refuse new data with SQLSTATE 53100, while it can still be read and emptied.
//!
//! PostgreSQL's read-only mode would also refuse `DELETE` and `TRUNCATE`, and any session can leave it. Instead, every table
//! gets a trigger that refuses `INSERT`, `UPDATE` and `COPY`, and an event trigger refuses all DDL except `DROP`. These objects
//! exist only during a restriction, so other databases pay nothing. They are replicated, so a restriction outlasts a failover.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::Instant;

use super::schema::IS_APPLICATION_SCHEMA;
use crate::configuration::settings::{ROLE_AGENT, ROLE_MAINTENANCE, ROLE_REPLICATION};
use crate::error::PostgresError;
use crate::sql::{Session, literal};

/// The trigger function that refuses new data in a restricted database. The function's SQL comment stores the
/// [`Restriction`].
const FUNCTION: &str = "dujiang.refuse_growth()";
const TRIGGER: &str = "dujiang_refuse_growth";
/// The longest time that one size check spends adding or dropping triggers. A database with very many tables takes
/// several checks.
const BATCH_TIME: Duration = Duration::from_millis(250);

/// The stored state of a write restriction, with which a database that is out of space refuses new data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Restriction {
    /// The smallest size, in bytes, that the database has had since it began to refuse new data. Further growth is
    /// measured from this size.
    pub(crate) baseline_bytes: u64,
    /// Whether the application may no longer log in, because the database kept growing although it refused new data.
    pub(crate) is_closed: bool,
}

/// SQL condition: a restriction keeps the application from logging in.
pub(crate) const IS_CLOSED: &str =
    "obj_description(to_regprocedure('dujiang.refuse_growth()'), 'pg_proc') LIKE 'closed %'";

/// Which parts of a write restriction are installed in a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Installed {
    Nothing,
    /// The database has only remains of a write restriction: the triggers of one that has ended, or of one whose state
    /// has not been stored yet.
    Remains,
    /// A write restriction is in force, so the database refuses new data. The value is the restriction's stored state.
    Active(Restriction),
}

pub(crate) async fn read(session: &Session) -> Result<Installed, PostgresError> {
    let sql = format!(
        "SELECT obj_description(oid, 'pg_proc') FROM pg_proc WHERE oid = to_regprocedure('{FUNCTION}')"
    );
    let rows = session
        .prepared_rows("read the write restriction", &sql)
        .await?;
    let Some(comment) = rows.first::<Option<String>>()? else {
        return Ok(Installed::Nothing);
    };

    let parse = || {
        let (state, bytes) = comment.as_deref()?.split_once(' ')?;
        Some(Restriction {
            baseline_bytes: bytes.parse().ok()?,
            is_closed: state == "closed",
        })
    };
    Ok(parse().map_or(Installed::Remains, Installed::Active))
}

/// SQL that saves the state of a write restriction as the comment of the restriction's trigger function, so that the
/// state is replicated and survives a failover.
pub(crate) fn store_sql(restriction: Restriction) -> String {
    let state = if restriction.is_closed {
        "closed"
    } else {
        "open"
    };
    format!(
        "COMMENT ON FUNCTION {FUNCTION} IS '{state} {}';",
        restriction.baseline_bytes
    )
}

/// SQL that makes the triggers raise `message`, and refuses DDL.
///
/// Migrations and the cleanup after a split are exempt, because they may be what frees the space.
pub(crate) fn refuse_sql(message: &str) -> String {
    // An index expression is not exempt. It runs as the table's owner, who cannot SET ROLE there (logical/ddl_lock.sql).
    let is_exempt = format!(
        "session_user = '{ROLE_MAINTENANCE}'
            OR session_user = '{ROLE_AGENT}' AND (current_user = '{ROLE_AGENT}' OR current_setting('role') <> 'none')"
    );
    let raise = format!(
        "RAISE EXCEPTION USING ERRCODE = 'disk_full', MESSAGE = {};",
        literal(message)
    );

    format!(
        "CREATE OR REPLACE FUNCTION {FUNCTION} RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
         BEGIN IF {is_exempt} THEN RETURN NULL; END IF; {raise} END $$;
         CREATE OR REPLACE FUNCTION dujiang.refuse_creation() RETURNS event_trigger
            LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
         BEGIN IF {is_exempt} OR TG_TAG LIKE 'DROP %' AND TG_TAG <> 'DROP TRIGGER' THEN RETURN; END IF; {raise} END $$;
         DROP EVENT TRIGGER IF EXISTS dujiang_refuse_creation;
         CREATE EVENT TRIGGER dujiang_refuse_creation ON ddl_command_start EXECUTE FUNCTION dujiang.refuse_creation();"
    )
}

/// SQL that lets a restricted database accept new data and DDL again at once. The SQL locks no table: the triggers
/// remain until they are dropped later, but do nothing.
pub(crate) fn lift_sql() -> String {
    format!(
        "DROP FUNCTION IF EXISTS dujiang.refuse_creation CASCADE; COMMENT ON FUNCTION {FUNCTION} IS NULL;
         CREATE OR REPLACE FUNCTION {FUNCTION} RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';"
    )
}

/// Adds the trigger that refuses new data to the tables that lack it. A client that keeps such a table locked for
/// longer than the `lock_timeout` of `session` is terminated, which is what stops one huge statement.
pub(crate) async fn add_triggers(session: &Session) -> Result<(), PostgresError> {
    #[derive(Deserialize)]
    struct Unprotected {
        oid: u32,
        table: String,
    }

    let unprotected = format!(
        "SELECT c.oid, c.oid::regclass AS table FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
         WHERE relkind IN ('r', 'p') AND {IS_APPLICATION_SCHEMA} AND NOT EXISTS (
            SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgfoid = to_regprocedure('{FUNCTION}') AND tgisinternal)
         ORDER BY random() LIMIT 1000"
    );
    let tables: Vec<Unprotected> = session
        .prepared_rows("list the tables", &unprotected)
        .await?
        .all()?;

    let started = Instant::now();
    for Unprotected { oid, table } in tables {
        // Mark the trigger as internal, like a foreign key's trigger, so that dumps and schema comparisons leave it
        // out.
        let create = format!(
            "CREATE OR REPLACE TRIGGER {TRIGGER} BEFORE INSERT OR UPDATE ON {table} EXECUTE FUNCTION {FUNCTION};
             UPDATE pg_trigger SET tgisinternal = true WHERE tgrelid = {oid} AND tgname = '{TRIGGER}'"
        );
        match session.rows("add a trigger", &create).await {
            Ok(_) => {}
            Err(error) if error.is_lock_timeout() => {
                let holds_lock = format!(
                    "pid IN (SELECT pid FROM pg_locks WHERE relation = {oid} AND granted AND mode NOT IN ('AccessShareLock', 'RowShareLock'))"
                );
                terminate(session, &holds_lock).await?;

                // The next check repeats an attempt that fails again.
                let _ = session.rows("add a trigger", &create).await;
            }
            // The table may have been dropped meanwhile. One table must not keep the others unprotected.
            Err(error) if error.sqlstate().is_some() => {
                tracing::debug!(table, error = error.chain(), "cannot restrict a table");
            }
            Err(error) => return Err(error),
        }

        if started.elapsed() > BATCH_TIME {
            break;
        }
    }

    Ok(())
}

/// Drops the triggers of a restriction that was lifted, as far as their tables are not in use. Returns whether all are gone.
pub(crate) async fn drop_triggers(session: &Session) -> Result<bool, PostgresError> {
    let list = format!(
        "SELECT format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass) FROM pg_trigger
         WHERE tgfoid = to_regprocedure('{FUNCTION}') ORDER BY random()"
    );
    let statements: Vec<String> = session.column("list the triggers", &list).await?;

    let started = Instant::now();
    for statement in statements {
        // Waiting for the exclusive lock would block the application's queries behind this statement.
        let sql = format!("SET LOCAL lock_timeout = '5ms'; {statement}");
        match session.rows("drop a trigger", &sql).await {
            Err(error) if error.sqlstate().is_none() => return Err(error),
            _ if started.elapsed() > BATCH_TIME => return Ok(false),
            _ => {}
        }
    }

    let is_used = format!("SELECT FROM pg_trigger WHERE tgfoid = to_regprocedure('{FUNCTION}')");
    if session.exists("list the triggers", &is_used).await? {
        return Ok(false);
    }

    let drop = format!("DROP FUNCTION {FUNCTION} CASCADE");
    session.rows("drop a trigger", &drop).await?;
    Ok(true)
}

/// Terminates the sessions of applications and users, and the autovacuum workers, that satisfy an SQL `condition` on
/// `pg_stat_activity`. Cancelling the statement would not be enough, because a function can catch a cancellation.
///
/// The agent's sessions that run `VACUUM` or `REINDEX` are included, because they run the application's
/// index expressions. Their statement identifies these sessions, because an expression can change `application_name`.
///
/// A commit that waits for a standby is spared: it writes nothing more, and without the commit module its end would reveal it
/// before it is replicated.
pub(crate) async fn terminate(session: &Session, condition: &str) -> Result<(), PostgresError> {
    let sql = format!(
        "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity
         WHERE backend_type IN ('client backend', 'autovacuum worker') AND wait_event IS DISTINCT FROM 'SyncRep'
            AND (coalesce(usename, '') NOT IN ('{ROLE_AGENT}', '{ROLE_REPLICATION}') OR query ~ '^(VACUUM|REINDEX) ')
            AND ({condition})"
    );

    for pid in session.terminate("terminate sessions", &sql).await? {
        tracing::warn!(
            pid,
            "terminated a session because its database is out of space"
        );
    }
    Ok(())
}
