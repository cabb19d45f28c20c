//! A database session with a prepared statement cache and a count of server warnings.

use std::collections::{BTreeSet, HashMap};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use dujiang_pki::postgres::{Connection, Tls};
use dujiang_service::lock;
use dujiang_types::read_lease::{HOLDER_MARK, renewal_sql};
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_postgres::error::Severity;
use tokio_postgres::types::ToSql;
use tokio_postgres::{AsyncMessage, Client, Config, Error, Row, SimpleQueryMessage, Statement};

use crate::snapshot::Check;

/// Prepares the statements of the fence and the commit proof. They are prepared in SQL, so that they can share one
/// message and its response with `BEGIN` or `COMMIT`.
const PREPARE_FENCE: &str = "PREPARE dujiang_enter (bigint, int4multirange) AS SELECT dujiang.enter($1, $2); \
    PREPARE dujiang_before_commit AS SELECT dujiang.before_commit(); \
    PREPARE dujiang_after_commit AS SELECT dujiang.after_commit(); \
    PREPARE dujiang_prove_visible (text) AS SELECT dujiang.replicated_snapshot($1) FROM dujiang.track_commits()";

/// How a database transaction is ended: by committing its writes, by committing after reads only, or by a rollback.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Ending {
    CommitWrite,
    CommitRead,
    Rollback,
}

/// The statements that this process has pipelined on any unit. They belong to frequent requests, so a warm-up prepares
/// them in advance.
static PIPELINED: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());

/// An SQL statement with the values of its parameters, ready to be run in a transaction or pipelined with other
/// statements.
pub struct BoundStatement<'a> {
    /// The text of the SQL statement. It is static, because statements are prepared once per session and kept.
    pub(crate) sql: &'static str,
    /// The statement's parameters, in the order of `$1`, `$2` and so on.
    pub(crate) params: Vec<&'a (dyn ToSql + Sync)>,
}

impl<'a> BoundStatement<'a> {
    /// Pairs the SQL text `sql` with the values of its parameters `$1`, `$2` and so on, without running it.
    pub fn new(sql: &'static str, params: &[&'a (dyn ToSql + Sync)]) -> Self {
        Self {
            sql,
            params: params.to_vec(),
        }
    }
}

/// A connection to a unit's database, with its cache of prepared statements and its count of server warnings.
pub(crate) struct Session {
    client: Client,
    warnings: Arc<AtomicU64>,
    // Bounded by the number of statements in the program's text.
    statements: Mutex<HashMap<&'static str, Statement>>,
    driver: JoinHandle<()>,
}

impl Drop for Session {
    fn drop(&mut self) {
        // Closes the socket at once; the server rolls back what was not committed.
        self.driver.abort();
    }
}

impl Session {
    pub(crate) async fn connect(
        stream: TcpStream,
        address: IpAddr,
        config: &Config,
        tls: &Tls,
    ) -> Result<Self, Error> {
        let (client, connection) =
            dujiang_pki::postgres::connect_over(stream, address, config, tls).await?;
        let warnings = Arc::new(AtomicU64::new(0));
        let driver = tokio::spawn(drive(connection, Arc::clone(&warnings)));
        let session = Self {
            client,
            warnings,
            statements: Mutex::default(),
            driver,
        };

        session.batch(PREPARE_FENCE).await?;
        Ok(session)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// The number of warnings that the database has sent on this session so far. A new warning during a commit means
    /// that the commit may be local only, and not replicated. The protocol orders a statement's warnings before its
    /// result.
    pub(crate) fn warnings(&self) -> u64 {
        self.warnings.load(Ordering::Acquire)
    }

    /// Runs one or more SQL statements without parameters in one round trip to the database, and discards their rows.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Error> {
        self.client.batch_execute(sql).await
    }

    /// Ends the transaction, and in the same round trip proves that everything it could have read or written is
    /// replicated. If `check` asks for it, also commits a record, which renews the read lease.
    ///
    /// Returns two results: the result of the COMMIT or ROLLBACK, and the result of the proof with the new proven
    /// snapshot. The second result is meaningless if the first is an error.
    pub(crate) async fn end(
        &self,
        ending: Ending,
        check: &Check,
    ) -> (Result<(), Error>, Result<String, Error>) {
        const COMMIT: &str = "EXECUTE dujiang_before_commit; COMMIT; EXECUTE dujiang_after_commit";
        // A loss report omits the transactions with the lease's own message, so a write has another one.
        const RECORD: &str = "SELECT pg_catalog.pg_logical_emit_message(true, 'dujiang', '')";

        let renews = check.renewal_ms.is_some();
        let renewal = || {
            if renews {
                format!("; BEGIN; {}; {COMMIT}", renewal_sql())
            } else {
                String::new()
            }
        };
        let (statements, count_to_end) = match ending {
            Ending::CommitWrite if renews => (format!("{RECORD}; {COMMIT}"), 3),
            Ending::CommitWrite => (COMMIT.to_owned(), 2),
            Ending::CommitRead => (format!("COMMIT{}", renewal()), 1),
            Ending::Rollback => (format!("ROLLBACK{}", renewal()), 1),
        };
        let proven = &check.proven;
        let sql = format!("{statements}; EXECUTE dujiang_prove_visible('{HOLDER_MARK}{proven}')");

        let mut completed = 0_usize;
        let exchange = async {
            let mut last_value = String::new();
            let mut responses = pin!(self.client.simple_query_raw(&sql).await?);
            while let Some(response) = responses.try_next().await? {
                match response {
                    SimpleQueryMessage::CommandComplete(_) => completed += 1,
                    SimpleQueryMessage::Row(row) => {
                        row.try_get(0_usize)?
                            .unwrap_or_default()
                            .clone_into(&mut last_value);
                    }
                    _ => {}
                }
            }
            Ok::<String, Error>(last_value)
        };

        let result = exchange.await;
        if completed < count_to_end {
            (result.map(drop), Ok(proven.clone()))
        } else {
            (Ok(()), result)
        }
    }

    pub(crate) async fn prepare(&self, sql: &'static str) -> Result<Statement, Error> {
        let existing = lock(&self.statements).get(sql).cloned();
        if let Some(statement) = existing {
            return Ok(statement);
        }
        let statement = self.client.prepare(sql).await?;
        lock(&self.statements).insert(sql, statement.clone());
        Ok(statement)
    }

    pub(crate) async fn query(&self, call: BoundStatement<'_>) -> Result<Vec<Row>, Error> {
        let statement = self.prepare(call.sql).await?;
        self.client.query(&statement, &call.params).await
    }

    /// Returns a prepared statement for each of `calls`, and prepares the ones that are not in the session's cache in
    /// one pipeline. Also remembers their SQL, so that later warm-ups prepare them in advance.
    pub(crate) async fn prepare_all(
        &self,
        calls: &[BoundStatement<'_>],
    ) -> Result<Vec<Statement>, Error> {
        lock(&PIPELINED).extend(calls.iter().map(|call| call.sql));

        let prepared = join_all(calls.iter().map(|call| self.prepare(call.sql))).await;
        prepared.into_iter().collect()
    }

    /// Prepares and plans statements before their first use. It changes no data, and works on a standby.
    pub(crate) async fn warm_up(&self) -> Result<(), Error> {
        let statements = lock(&PIPELINED).clone();
        for sql in statements {
            // This unit may lack a migration that another has.
            let _ = self.prepare(sql).await;
        }

        self.batch(include_str!("warm_up.sql")).await
    }

    /// Executes prepared `statements` in order with the parameters of `calls`, without waiting for each result before
    /// sending the next. Returns one result per statement.
    pub(crate) async fn pipeline(
        &self,
        statements: &[Statement],
        calls: &[BoundStatement<'_>],
    ) -> Vec<Result<Vec<Row>, Error>> {
        join_all(
            statements
                .iter()
                .zip(calls)
                .map(|(statement, call)| self.client.query(statement, &call.params)),
        )
        .await
    }
}

async fn drive(mut connection: Connection<TcpStream>, warnings: Arc<AtomicU64>) {
    while let Some(message) = poll_fn(|cx| connection.poll_message(cx)).await {
        match message {
            Ok(AsyncMessage::Notice(notice)) => {
                // An unknown severity counts as a warning, which errs towards an unknown outcome.
                if matches!(notice.parsed_severity(), None | Some(Severity::Warning)) {
                    warnings.fetch_add(1, Ordering::Release);
                    tracing::warn!(
                        code = notice.code().code(),
                        message = notice.message(),
                        "database warning"
                    );
                }
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%error, "database connection ended");
                return;
            }
        }
    }
}
