//! The read-only role: its privileges, and the termination of sessions that get in the way despite them.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::configuration::settings::{
    ROLE_DBA, ROLE_DECLARED, ROLE_MAINTENANCE, ROLE_READ_ONLY, ROLE_REPLICATION,
};
use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, identifier};

/// A pattern for the built-in functions that any role may execute by default, and that affect other sessions.
const SIDE_EFFECTS: &str = "^(pg_(try_)?advisory_.*|pg_notify|pg_logical_emit_message|pg_(cancel|terminate)_backend\
    |txid_current|pg_current_xact_id)$";

/// An SQL condition: more than 8 MiB of notifications are queued. Measuring the queue also removes the notifications that
/// no listener needs any more.
const HAS_NOTIFICATION_BACKLOG: &str = "pg_notification_queue_usage() > 0.001";
/// An SQL condition on a session: it may be sending notifications, or listening without receiving them. PostgreSQL has no
/// privilege for `LISTEN` or `NOTIFY`, and does not show who listens.
const MAY_FILL_QUEUE: &str = "(state <> 'idle' OR wait_event = 'ClientWrite')";

/// A query for the read-only sessions to terminate: sessions that block another role's session, that have written
/// (every role may alter itself), or that are in a transaction while a recovery conflict stalls replay. The query reads
/// no table, so it needs no lock itself.
/// `is_reader` is an SQL condition on `usesysid` that is never null.
pub(crate) fn interfering_sql(is_reader: &str) -> String {
    format!("
    WITH sessions AS (
        SELECT pid, backend_type, backend_xid, xact_start, wait_event_type, wait_event,
            {is_reader} AS is_reader FROM pg_stat_get_activity(NULL))
    SELECT pid FROM sessions WHERE is_reader AND backend_type = 'client backend' AND (
        pid IN (SELECT unnest(pg_blocking_pids(pid)) FROM sessions WHERE wait_event_type = 'Lock' AND NOT is_reader)
        OR backend_xid IS NOT NULL
        OR xact_start IS NOT NULL AND EXISTS (SELECT FROM sessions WHERE backend_type = 'startup'
            AND (wait_event_type IN ('Lock', 'BufferPin') OR wait_event LIKE 'RecoveryConflict%')))")
}

/// Terminates the read-only sessions and feed consumers that may have caused a backlog of notifications, and waits for
/// their end. Returns whether the backlog remains, in which case the application itself retains the notifications.
pub(crate) async fn end_notification_backlog(session: &Session) -> Result<bool, PostgresError> {
    let backlog = format!("SELECT WHERE {HAS_NOTIFICATION_BACKLOG}");
    if !session
        .exists("measure the notifications", &backlog)
        .await?
    {
        return Ok(false);
    }

    // All sessions get the signal before the first wait.
    for wait_ms in [0, 1_000] {
        let terminate = format!(
            "SELECT pid, pg_terminate_backend(pid, {wait_ms}) FROM pg_stat_activity
             WHERE (usename = '{ROLE_READ_ONLY}' OR starts_with(usename, 'dujiang_feed_')) AND {MAY_FILL_QUEUE}"
        );
        for pid in session.terminate("terminate sessions", &terminate).await? {
            tracing::warn!(
                pid,
                "terminating a read-only session, because notifications pile up"
            );
        }
    }

    session.exists("measure the notifications", &backlog).await
}

impl Replica {
    /// SQL that lets the read-only role read whatever the application creates from now on, and reserves the functions
    /// with side effects for the other roles.
    ///
    /// The built-in role `pg_read_all_data` is not used, because it could also read the password verifiers in
    /// `pg_authid`.
    pub(crate) fn read_only_privileges_sql(&self) -> String {
        let app = identifier(self.settings.application.as_str());
        let by_default = format!(
            "ALTER DEFAULT PRIVILEGES FOR ROLE {app}, {ROLE_DBA}, {ROLE_MAINTENANCE} GRANT"
        );

        format!(
            "{by_default} USAGE ON SCHEMAS TO {ROLE_READ_ONLY};
             {by_default} SELECT ON TABLES TO {ROLE_READ_ONLY};
             {by_default} SELECT ON SEQUENCES TO {ROLE_READ_ONLY};
             GRANT EXECUTE ON FUNCTION lo_creat, lo_create, lo_from_bytea TO {app}, {ROLE_DECLARED};
             DO $$ DECLARE functions text; BEGIN
                SELECT string_agg(oid::regprocedure::text, ', ') INTO functions FROM pg_proc
                WHERE pronamespace = 'pg_catalog'::regnamespace AND proname ~ '{SIDE_EFFECTS}';
                EXECUTE format('REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC', functions);
                EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO {app}, {ROLE_DECLARED}, {ROLE_REPLICATION}', functions);
             END $$;"
        )
    }

    /// Terminates the read-only sessions that delay a writer, a schema change or, on a standby, replay and thus a failover.
    pub(crate) async fn terminate_interfering_readers(
        &self,
        session: &Session,
    ) -> Result<(), PostgresError> {
        let query = interfering_sql("usesysid IS NOT DISTINCT FROM to_regrole('dujiang_readonly')");
        let pids: Vec<Option<i32>> = session
            .prepared_rows("list interfering readers", &query)
            .await?
            .all()?;

        for pid in pids.into_iter().flatten() {
            tracing::warn!(unit = %self.settings.unit, pid, "terminating a read-only session that interferes with others");
            // It fails only if the session has already ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        Ok(())
    }
}
