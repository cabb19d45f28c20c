//! SQL sessions and quoting helpers. Timeouts are client-side, because a server blocked on I/O cannot enforce
//! its own.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dujiang_pki::postgres::Tls;
use dujiang_service::lock;
use dujiang_service::retry::Retry;
use dujiang_types::Lsn;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls};

use crate::error::{PostgresError, file_error};
use crate::rows::Rows;

/// The time limit for opening a database connection, including TLS and authentication.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default time limit of the agent's short statements. The limit outlasts a stall, because a timeout during a
/// promotion wastes an epoch.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit of a replicated commit, which is longer than the reconfiguration of the sync set after the loss of a
/// standby.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request for a table's exclusive lock may wait before it is withdrawn. The time is short, because the
/// application's statements queue behind that request.
const LOCK_TIMEOUT_MS: u32 = 200;
const LOCK_RETRY: Duration = Duration::from_secs(1);
const LOCK_ATTEMPTS: u32 = 30;

/// SQL that keeps a superuser's later statements out of logs, metrics and `pg_stat_activity`. Run it before any
/// statement that contains a password.
pub(crate) const UNLOGGED_STATEMENTS: &str = "SET log_statement = none; SET log_min_error_statement = panic; \
    SET log_min_duration_statement = -1; SET pg_stat_statements.track = none; SET track_activities = off; \
    SET pgaudit.log = none";

/// pgAudit ignores the agent's sessions, but an index expression can run any statement of the application. This query
/// restores the unit's audit setting, if the unit has one.
pub(crate) const ENABLE_AUDIT: &str = "SELECT set_config(name, setting, false) FROM pg_file_settings WHERE name = 'pgaudit.log' ORDER BY seqno";

/// The startup options of the agent's sessions. Startup options outrank `ALTER DATABASE` and `ALTER ROLE`, so neither
/// can change how the agent's statements run.
///
/// The search path excludes every schema in which the application can create functions or operators.
const OPTIONS: &str = "-c synchronous_commit=local -c search_path=pg_catalog,pg_temp -c role=none \
    -c default_transaction_read_only=off -c default_transaction_isolation=read\\ committed \
    -c statement_timeout=0 -c lock_timeout=0 -c idle_session_timeout=0 -c local_preload_libraries= \
    -c standard_conforming_strings=on -c DateStyle=ISO -c TimeZone=UTC -c jit=off -c exit_on_error=off \
    -c idle_in_transaction_session_timeout=10s -c client_connection_check_interval=500";

/// How the agent reaches a PostgreSQL server: over TCP with TLS, or through a Unix domain socket.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Endpoint<'a> {
    Network(&'a Tls, SocketAddr),
    /// The server is reached through a Unix domain socket. The values are the socket's directory, and the port number
    /// in the socket's name.
    Socket(&'a Path, u16),
}

impl Endpoint<'_> {
    pub(crate) async fn connect(
        self,
        role: &str,
        password: &str,
        database: &str,
    ) -> Result<Session, PostgresError> {
        match self {
            Self::Network(tls, address) => {
                Session::connect(tls, address, role, password, database).await
            }
            Self::Socket(dir, port) => {
                Session::connect_unix(dir, port, role, password, database).await
            }
        }
    }
}

/// A database connection, closed when dropped.
#[derive(Debug)]
pub(crate) struct Session {
    client: Client,
    /// Hashes of the statements that [`Session::prepared_rows`] has prepared.
    prepared: Mutex<BTreeSet<u64>>,
    /// Whether [`Session::application_rows`] has been called.
    has_run_application_code: AtomicBool,
    _guard: Option<oneshot::Sender<()>>,
}

impl Session {
    /// Creates a session from a PostgreSQL client whose connection already runs in a background task.
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            prepared: Mutex::default(),
            has_run_application_code: AtomicBool::new(false),
            _guard: None,
        }
    }

    /// Creates a session from a connected PostgreSQL client, and keeps the channel `guard` open until the session is
    /// dropped. The task that relays an import's connection waits on the other end of that channel, so that the task
    /// can disconnect from a source server that no longer responds.
    pub(crate) fn with_guard(client: Client, guard: oneshot::Sender<()>) -> Self {
        Self {
            _guard: Some(guard),
            ..Self::new(client)
        }
    }

    /// Connects over TLS. Commits wait only for the local disk, so that an absent standby cannot block the
    /// agent.
    pub(crate) async fn connect(
        tls: &Tls,
        address: SocketAddr,
        role: &str,
        password: &str,
        database: &str,
    ) -> Result<Self, PostgresError> {
        let mut config = config(role, password, database);
        config
            .host(address.ip().to_string())
            .port(address.port())
            .connect_timeout(CONNECT_TIMEOUT);

        let connect = timeout(
            CONNECT_TIMEOUT,
            dujiang_pki::postgres::connect(&config, tls),
        )
        .await;
        let (client, connection) = connect
            .map_err(|_| PostgresError::Timeout("connect to the database"))?
            .map_err(|source| PostgresError::Sql {
                operation: "connect to the database",
                source,
            })?;
        tokio::spawn(async move {
            // Errors surface through the client.
            let _ = connection.await;
        });

        Ok(Self::new(client))
    }

    /// Connects through the Unix domain socket in the private data directory, with password authentication.
    pub(crate) async fn connect_unix(
        dir: &Path,
        port: u16,
        role: &str,
        password: &str,
        database: &str,
    ) -> Result<Self, PostgresError> {
        // The directory's path may exceed the length limit of a socket address.
        let dir_fd = File::open(dir).map_err(file_error("open", dir))?;
        let path = format!("/proc/self/fd/{}/.s.PGSQL.{port}", dir_fd.as_raw_fd());
        let connect = async {
            let stream = UnixStream::connect(&path)
                .await
                .map_err(file_error("reach the socket in", dir))?;
            let connected = config(role, password, database)
                .connect_raw(stream, NoTls)
                .await;
            connected.map_err(|source| PostgresError::Sql {
                operation: "connect to the database",
                source,
            })
        };

        let connected = timeout(CONNECT_TIMEOUT, connect).await;
        let (client, connection) =
            connected.map_err(|_| PostgresError::Timeout("connect to the database"))??;
        tokio::spawn(async move {
            // Errors surface through the client.
            let _ = connection.await;
        });

        Ok(Self::new(client))
    }

    /// The connection, for statements that the caller bounds with its own timeout.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Whether the session's connection to PostgreSQL has closed, so that a new session is needed.
    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Runs SQL within the default time limit of ten seconds, and returns its rows. `operation` names the
    /// attempt in error messages, such as `read the version`.
    pub(crate) async fn rows(
        &self,
        operation: &'static str,
        sql: &str,
    ) -> Result<Rows, PostgresError> {
        self.rows_within(STATEMENT_TIMEOUT, operation, sql).await
    }

    /// Runs a tenant's statements, and discards their rows instead of collecting them.
    pub(crate) async fn execute_within(
        &self,
        limit: Duration,
        operation: &'static str,
        sql: &str,
    ) -> Result<(), PostgresError> {
        timeout(limit, self.client.batch_execute(sql))
            .await
            .map_err(|_| PostgresError::Timeout(operation))?
            .map_err(|source| PostgresError::Sql { operation, source })
    }

    /// Like [`Session::rows`], with the time limit `limit` instead of the default.
    pub(crate) async fn rows_within(
        &self,
        limit: Duration,
        operation: &'static str,
        sql: &str,
    ) -> Result<Rows, PostgresError> {
        let messages = timeout(limit, self.client.simple_query(sql)).await;
        let messages = messages
            .map_err(|_| PostgresError::Timeout(operation))?
            .map_err(|source| PostgresError::Sql { operation, source })?;
        Ok(Rows::new(operation, messages))
    }

    /// Runs a `statement` that needs an exclusive lock on a table in use, and retries while the table is locked. Returns
    /// false if no attempt has got the lock. The session must not be in a transaction.
    pub(crate) async fn try_alter(
        &self,
        limit: Duration,
        operation: &'static str,
        statement: &str,
    ) -> Result<bool, PostgresError> {
        let sql = format!("SET LOCAL lock_timeout = {LOCK_TIMEOUT_MS}; {statement}");
        let attempt = || self.rows_within(limit, operation, &sql);
        let retry = Retry::every(LOCK_RETRY).attempts(LOCK_ATTEMPTS);
        match retry.run(attempt, PostgresError::is_lock_timeout).await {
            Err(error) if error.is_lock_timeout() => Ok(false),
            result => result.map(|_| true),
        }
    }

    /// Repeats `sql` until it succeeds without a row, within the default time limit of a statement.
    pub(crate) async fn repeat_until_empty(
        &self,
        pause: Duration,
        operation: &'static str,
        sql: &str,
    ) -> Result<(), PostgresError> {
        let mut retry = Retry::every(pause).within(STATEMENT_TIMEOUT);
        loop {
            let error = match self.rows(operation, sql).await {
                Ok(rows) if rows.is_empty() => return Ok(()),
                Ok(_) => PostgresError::Timeout(operation),
                Err(error) => error,
            };
            if !retry.pause().await {
                return Err(error);
            }
        }
    }

    /// Runs short statements in the open transaction or a new one, commits, and proves that the sync set has the commit.
    /// After an error the session must be dropped.
    pub(crate) async fn commit_replicated(
        &self,
        operation: &'static str,
        sql: &str,
    ) -> Result<(), PostgresError> {
        let sql = format!(
            "BEGIN; SET LOCAL synchronous_commit = on; {sql}; SELECT dujiang.before_commit(); COMMIT; SELECT dujiang.after_commit()"
        );
        self.rows_within(COMMIT_TIMEOUT, operation, &sql)
            .await
            .map(drop)
    }

    /// The values of a query with one column, without nulls.
    pub(crate) async fn column<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        sql: &str,
    ) -> Result<Vec<T>, PostgresError> {
        let values: Vec<Option<T>> = self.rows(operation, sql).await?.all()?;
        Ok(values.into_iter().flatten().collect())
    }

    /// Whether a query returns a row.
    pub(crate) async fn exists(
        &self,
        operation: &'static str,
        query: &str,
    ) -> Result<bool, PostgresError> {
        self.row(operation, &format!("SELECT EXISTS ({query})"))
            .await
    }

    /// Runs a query on the application's tables, with the application's privileges only. Returns the named `columns`,
    /// which are cast to text.
    ///
    /// Planning or running such a query can call the application's code (views, index expressions, casts). `SET ROLE`
    /// would not contain that code, which could reset the role; a `SECURITY DEFINER` function forbids the reset. The
    /// rollback undoes any setting that the code changed. The session must not be shared, and must be dropped after an
    /// error.
    pub(crate) async fn application_rows(
        &self,
        limit: Duration,
        operation: &'static str,
        columns: &[&str],
        query: &str,
    ) -> Result<Rows, PostgresError> {
        let list = |suffix: &str| {
            columns
                .iter()
                .map(|name| identifier(name) + suffix)
                .collect::<Vec<_>>()
                .join(", ")
        };
        let as_text = literal(&format!("SELECT {} FROM ({query}) AS q", list("::text")));

        let sql = format!(
            "BEGIN READ ONLY; SET LOCAL statement_timeout = {}; \
             SELECT * FROM dujiang.read_unprivileged({as_text}) AS r ({}); ROLLBACK; \
             DO $$ BEGIN PERFORM pg_advisory_unlock_all(); END $$",
            limit.as_millis(),
            list(" text")
        );

        self.has_run_application_code.store(true, Ordering::SeqCst);
        self.rows_within(limit, operation, &sql).await
    }

    /// Like [`Self::rows`], for a query that is polled: it is planned once per session. Planning a query on the
    /// statistics views costs several times as much as executing it.
    pub(crate) async fn prepared_rows(
        &self,
        operation: &'static str,
        query: &str,
    ) -> Result<Rows, PostgresError> {
        // The application's code can replace a prepared statement with its own, and no rollback undoes that.
        if self.has_run_application_code.load(Ordering::SeqCst) {
            return self.rows(operation, query).await;
        }

        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(query);
        if !lock(&self.prepared).contains(&hash) {
            // A concurrent or cancelled call may have prepared it already.
            if let Err(error) = self
                .rows(operation, &format!("PREPARE q{hash:x} AS {query}"))
                .await
                && error.sqlstate() != Some(&SqlState::DUPLICATE_PSTATEMENT)
            {
                return Err(error);
            }

            lock(&self.prepared).insert(hash);
        }

        self.rows(operation, &format!("EXECUTE q{hash:x}")).await
    }

    /// Like [`Self::prepared_rows`], for a query that returns exactly one row.
    pub(crate) async fn prepared_row<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        query: &str,
    ) -> Result<T, PostgresError> {
        self.prepared_rows(operation, query).await?.one()
    }

    /// Runs SQL that returns exactly one row, and reads the row as a struct or as a single value.
    pub(crate) async fn row<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        sql: &str,
    ) -> Result<T, PostgresError> {
        self.rows(operation, sql).await?.one()
    }

    /// Runs statements of the form `SELECT pid, pg_terminate_backend(pid)`, and returns the process IDs.
    pub(crate) async fn terminate(
        &self,
        operation: &'static str,
        sql: &str,
    ) -> Result<Vec<i32>, PostgresError> {
        #[derive(Deserialize)]
        struct Terminated {
            /// `None` for a lock of a prepared transaction.
            pid: Option<i32>,
        }

        let rows: Vec<Terminated> = self.rows(operation, sql).await?.all()?;
        Ok(rows.into_iter().filter_map(|row| row.pid).collect())
    }

    /// The server's major version, such as 15.
    pub(crate) async fn major_version(&self) -> Result<u32, PostgresError> {
        let sql = "SELECT current_setting('server_version_num')::int / 10000";
        self.row("read the version", sql).await
    }

    /// Whether the server is a standby.
    pub(crate) async fn is_in_recovery(&self) -> Result<bool, PostgresError> {
        self.row("read the recovery state", "SELECT pg_is_in_recovery()")
            .await
    }

    /// The end of the WAL that the server has flushed. Fails on a standby.
    pub(crate) async fn flush_lsn(&self) -> Result<Lsn, PostgresError> {
        self.row("read the WAL position", FLUSH_LSN).await
    }
}

fn config(role: &str, password: &str, database: &str) -> Config {
    let mut config = Config::new();
    config
        .user(role)
        .password(password)
        .dbname(database)
        .application_name("dujiang-agent");
    config.options(OPTIONS);

    config
}

/// SQL condition: `r` is a plain table or is partitioned into plain tables. With [`NO_EXCLUSION`], reading it
/// runs no application code.
pub(crate) const IS_PLAIN: &str = "r.relkind IN ('r', 'p') AND NOT EXISTS (SELECT FROM \
     pg_catalog.pg_partition_tree(r.oid) AS part JOIN pg_catalog.pg_class AS of ON of.oid = part.relid \
     WHERE of.relkind NOT IN ('r', 'p'))";

/// SQL that keeps the planner from evaluating the constraints of partitions and tables, which could run the
/// application's code or skip rows that violate a constraint.
pub(crate) const NO_EXCLUSION: &str = "SET constraint_exclusion = off";

/// Makes the smallest possible write, so that a transaction has a commit record which the standbys must acknowledge.
pub(crate) const WRITE_PROBE: &str = "UPDATE dujiang.probe SET written_at = now()";

/// A query for the end of a primary's flushed WAL.
pub(crate) const FLUSH_LSN: &str = "SELECT pg_current_wal_flush_lsn()";

/// Quotes an SQL literal.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Quotes an SQL identifier.
pub(crate) fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
