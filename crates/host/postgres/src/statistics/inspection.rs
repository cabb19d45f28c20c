//! Queries for database administrators: version and pending restarts, sessions and the application's check.

use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::upgrade::PENDING_GUARD;
use dujiang_api::unit::Unit;
use dujiang_database::report::{DatabaseReport, DatabaseSession};
use dujiang_service::proc;
use serde::Deserialize;

use crate::configuration::settings::{ROLE_AGENT, ROLE_REPLICATION, Tuning};
use crate::error::PostgresError;
use crate::replica::Replica;

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The time limit of the application's `restore_check` query, which may read every table.
const CHECK_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// The rows of `pg_stat_activity` that belong to applications and users.
fn client_sessions() -> String {
    format!(
        "pg_stat_activity WHERE backend_type = 'client backend' AND usename NOT IN ('{ROLE_AGENT}', '{ROLE_REPLICATION}')"
    )
}

/// The result of [`Replica::configure_and_inspect`].
#[derive(Debug)]
pub struct Inspection {
    /// The database's version and size, and the settings that await a restart. The report has no backups or copies.
    pub report: DatabaseReport,
    /// Whether a dependency's version does not match, or the server responds but its dependencies cannot be read.
    pub may_have_mismatch: bool,
}

impl Replica {
    /// Writes the unit's PostgreSQL parameters, and reloads the server if they have changed. Then inspects the database
    /// and [its dependencies](Self::inspect_dependencies), in one session.
    pub async fn configure_and_inspect(&self, unit: &Unit) -> Result<Inspection, PostgresError> {
        #[derive(Deserialize)]
        struct Server {
            version: String,
            bytes: Option<u64>,
        }

        let files = self.files.clone();
        let installation = self.settings.installation.clone();
        let parameters = unit.spec.parameters.clone();
        let is_changed = self
            .run_blocking(move |_| files.set_parameters(parameters, &installation))
            .await?;

        // A stopped server reads the file when it starts.
        if is_changed && self.current_run().is_some() {
            self.signal_reload()
                .inspect_err(|_| self.files.drift().needs_reload = true)?;
        }

        let mut report = DatabaseReport {
            revision: unit.metadata.revision,
            ..DatabaseReport::default()
        };
        let mut may_have_mismatch = false;

        // A new session inherits the result of the reload from the postmaster.
        if let Ok(session) = self.new_session().await {
            let sql = "SELECT split_part(current_setting('server_version'), ' ', 1) AS version, pg_database_size(current_database()) AS bytes";
            let server: Server = session
                .rows_within(QUERY_TIMEOUT, "read the version", sql)
                .await?
                .one()?;
            report.version = Some(server.version);
            report.bytes = server.bytes;

            let sql = format!(
                "SELECT name FROM pg_settings WHERE pending_restart
                 OR name = 'shared_buffers' AND pg_size_bytes(current_setting(name)) <> {}::bigint << 20 ORDER BY name",
                unit.spec.shared_buffers_mb()
            );
            report.pending_restart = session.column("list pending restarts", &sql).await?;
            report.missing_extensions = Box::pin(self.prepare_extensions(&session, unit)).await?;
            report.awaits_reconciliation = self.awaits_reconciliation().await?;
            may_have_mismatch = Box::pin(self.may_have_mismatch(&session)).await;

            if self.has_outdated_guard() {
                report.pending_restart.push(PENDING_GUARD.to_owned());
            }
            if report.pending_restart.is_empty()
                && self.has_other_memory_limits(Tuning::of(&unit.spec))
            {
                report.pending_restart.push("memory_mib".to_owned());
            }
        }

        // Without a specified version, a package update on the host is what awaits the restart.
        let installed = self.settings.installation.version().await?;
        if report.version.as_ref().unwrap_or(&installed) != unit.version().unwrap_or(&installed) {
            report.pending_restart.push("version".to_owned());
        }

        Ok(Inspection {
            report,
            may_have_mismatch,
        })
    }

    /// Whether PostgreSQL's guard runs another `dujiang` executable than this agent would start, as after an upgrade of
    /// Dujiang. Only a restart of PostgreSQL replaces the guard.
    fn has_outdated_guard(&self) -> bool {
        let command = self
            .current_run()
            .map_or_default(|run| proc::cmdline(run.process.pid()));
        command
            .first()
            .is_some_and(|program| Path::new(program) != self.settings.guard)
    }

    /// The sessions of applications and users, oldest transaction first.
    pub async fn client_sessions(&self) -> Result<Vec<DatabaseSession>, PostgresError> {
        #[derive(Deserialize)]
        struct Activity {
            pid: i32,
            usename: String,
            client: Option<String>,
            state: Option<String>,
            /// Negative if the transaction began after this query.
            transaction_ms: Option<i64>,
            wait_event: Option<String>,
            blockers: String,
            query: Option<String>,
        }

        let sql = format!(
            "SELECT pid, usename, host(client_addr) AS client, state, (extract(epoch FROM now() - xact_start) * 1000)::bigint AS transaction_ms,
                wait_event_type || ':' || wait_event AS wait_event, array_to_string(pg_blocking_pids(pid), ' ') AS blockers, query
             FROM {} ORDER BY xact_start, pid",
            client_sessions()
        );
        let session = self.new_session().await?;
        let rows: Vec<Activity> = session.rows("list the sessions", &sql).await?.all()?;

        let describe = |row: Activity| {
            Some(DatabaseSession {
                pid: row.pid,
                user: row.usename,
                client: row.client,
                state: row.state,
                transaction_ms: row.transaction_ms.and_then(|ms| u64::try_from(ms).ok()),
                wait_event: row.wait_event,
                blocked_by: row
                    .blockers
                    .split(' ')
                    .filter_map(|pid| pid.parse().ok())
                    .collect(),
                query: row.query?,
            })
        };

        Ok(rows.into_iter().filter_map(describe).collect())
    }

    /// Cancels the statement of one of the [`Self::client_sessions`], or terminates the session.
    pub async fn cancel_session(&self, pid: i32, terminate: bool) -> Result<(), PostgresError> {
        let function = if terminate {
            "pg_terminate_backend"
        } else {
            "pg_cancel_backend"
        };
        let sql = format!(
            "SELECT {function}(pid) FROM {} AND pid = {pid}",
            client_sessions()
        );

        if self
            .new_session()
            .await?
            .rows("cancel a session", &sql)
            .await?
            .is_empty()
        {
            return Err(PostgresError::State(format!(
                "no client session has the process ID {pid}"
            )));
        }

        Ok(())
    }

    /// Runs an application's check query with the application's privileges, and fails if the query returns any row. The
    /// error gives only the number of rows, because it is shown to users who may not read the data.
    pub async fn run_check(&self, query: &str) -> Result<(), PostgresError> {
        let sql = format!(
            "SELECT count(*) FROM ({}\n) AS violations",
            query.trim_end().trim_end_matches(';')
        );
        let session = self.new_session().await?;
        let rows = session
            .application_rows(
                CHECK_TIMEOUT,
                "run the application's check",
                &["count"],
                &sql,
            )
            .await?;

        match rows.one::<u64>()? {
            0 => Ok(()),
            count => Err(PostgresError::State(format!(
                "the application's restore_check returned {count} rows"
            ))),
        }
    }
}
