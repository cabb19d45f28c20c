//! Fenced transactions, whose commit succeeds only when it is known to be replicated.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_outbox::{Envelope, Queues};
use dujiang_service::lock;
use dujiang_types::Epoch;
use tokio_postgres::Row;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::ToSql;

use crate::destinations::Destinations;
use crate::failure::Failure;
use crate::files::Files;
use crate::metrics::Metrics;
use crate::pool::PooledSession;
use crate::session::{BoundStatement, Ending};
use crate::snapshot::ProvenSnapshot;
use crate::trace::{Trace, record_span};
use crate::units::Unit;

/// How long a commit waits for the sync set before its outcome is reported as unknown. It is longer than a failover.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for the part of a transaction before its commit. It also limits a rollback.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(8);
/// How many sessions are tried to begin a transaction. After a database restart every pooled session may be dead, so
/// this is one more than the pool holds.
const SESSIONS_TRIED_MAX: usize = crate::pool::SESSIONS_MAX + 1;
/// The most times that the SDK runs a transaction again after a deadlock, a serialization failure or a unique
/// violation.
pub(crate) const RETRIES_MAX: u32 = 5;
/// The delay before the first retry of a transaction after a conflict. The n-th retry waits n times as long.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(5);
/// The most characters of an SQL statement that an error message quotes.
const EXCERPT_CHARS: usize = 60;

/// The statements of a transaction. The SDK may run the body several times, so the body must have no effects outside
/// the database.
pub trait TransactionBody: Send + Sync {
    /// The value that the transaction returns after it has committed.
    type Output: Send;
    /// Runs the application's statements in the open transaction `tx`, which the SDK then commits. After an error, the
    /// SDK rolls the statements back.
    fn run(&self, tx: &Transaction) -> impl Future<Output = Result<Self::Output, Failure>> + Send;
}

/// Whether a database transaction only reads, or may also write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The transaction is read-only, and sees one consistent snapshot of the database (`REPEATABLE READ`).
    Read,
    Write,
}

/// An open transaction in a unit's database, in which the application runs its statements. The SDK commits it. Dropping
/// it closes the session, which rolls the transaction back.
pub struct Transaction {
    session: Option<PooledSession>,
    mode: Mode,
    epoch: Epoch,
    snapshot: ProvenSnapshot,
    files: Files,
    /// Whether a statement has failed or was cancelled. COMMIT would then roll back but report success, so the SDK
    /// refuses to commit.
    broken: AtomicBool,
    pub(crate) destinations: Arc<Destinations>,
    /// The queues of the outbox relay that was running before this transaction passed the fence. A relay that started
    /// later could belong to a database that lacks this commit.
    relay: Option<Arc<Queues>>,
    messages: Mutex<Vec<Envelope>>,
}

/// SQL that prefixes `application_name` with the first sampled trace ID, so that PostgreSQL's log includes
/// it. Empty for unsampled requests, to save two parameter status messages. Unlike `SET`, `set_config` is
/// normalized by `pg_stat_statements`.
fn trace_tag_sql() -> String {
    let name = |trace: Trace| {
        let id = trace.id();
        format!(
            "SELECT set_config('application_name', '{id} ' || current_setting('application_name'), true); "
        )
    };
    Trace::current().map_or_default(name)
}

/// The first 60 characters of an SQL statement on one line, for quoting in an error message.
fn excerpt(sql: &str) -> String {
    let words: Vec<&str> = sql.split_whitespace().collect();
    words.join(" ").chars().take(EXCERPT_CHARS).collect()
}

/// A guard that is held while a statement runs. If the statement fails or its future is dropped, the guard marks the
/// transaction as broken, so that the SDK refuses to commit it. A successful statement disarms the guard.
struct StatementGuard<'a>(&'a AtomicBool);

impl Drop for StatementGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl StatementGuard<'_> {
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(session) = self.session.take() {
            drop(session.take());
        }
    }
}

impl Transaction {
    /// Begins a transaction that is fenced by `epoch`, and runs the `opening` statements in the same round trip.
    /// Returns the transaction and the rows of each statement.
    pub(crate) async fn begin(
        unit: &Unit,
        epoch: Epoch,
        mode: Mode,
        opening: &[BoundStatement<'_>],
    ) -> Result<(Self, Vec<Vec<Row>>), Failure> {
        let mut attempts = 1;
        loop {
            match Self::begin_once(unit, epoch, mode, opening).await {
                Err(failure) if failure.is_broken_connection() && attempts < SESSIONS_TRIED_MAX => {
                    attempts += 1;
                }
                Err(failure) => {
                    // The schema may need to be created, or the slots or the password may have changed.
                    if matches!(failure, Failure::NotExecuted { .. }) {
                        unit.needs_refresh.store(true, Ordering::Relaxed);
                        unit.wake.notify_one();
                    }
                    return Err(failure);
                }
                result => return result,
            }
        }
    }

    async fn begin_once(
        unit: &Unit,
        epoch: Epoch,
        mode: Mode,
        opening: &[BoundStatement<'_>],
    ) -> Result<(Self, Vec<Vec<Row>>), Failure> {
        let start = Instant::now();
        let session = unit.pool.get().await?;
        record_span("session", start);

        let tx = Self {
            session: Some(session),
            mode,
            epoch,
            snapshot: unit.pool.snapshot.clone(),
            files: unit.files().clone(),
            broken: AtomicBool::new(false),
            destinations: Arc::clone(&unit.destinations),
            relay: unit.destinations.queues(),
            messages: Mutex::default(),
        };
        let session = tx.session()?;
        let statements = session.prepare_all(opening).await?;

        let read_only = if mode == Mode::Read {
            " ISOLATION LEVEL REPEATABLE READ READ ONLY"
        } else {
            ""
        };
        let begin = format!(
            "BEGIN{read_only}; {}EXECUTE dujiang_enter({epoch}, {})",
            trace_tag_sql(),
            unit.slots_sql
        );

        let (entered, rows) = tokio::join!(
            session.batch(&begin),
            session.pipeline(&statements, opening)
        );
        entered?;

        let rows = rows.into_iter().collect::<Result<_, _>>()?;
        Ok((tx, rows))
    }

    /// The application's files. The time for reading a file counts toward the transaction's time limit.
    pub fn files(&self) -> &Files {
        &self.files
    }

    fn session(&self) -> Result<&PooledSession, Failure> {
        self.session
            .as_ref()
            .ok_or_else(|| Failure::internal("the transaction has ended"))
    }

    /// Runs one SQL statement in the transaction, and returns its rows. After an error the transaction cannot commit,
    /// even if the caller ignores the error.
    pub async fn query(
        &self,
        sql: &'static str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<Row>, Failure> {
        let pending = StatementGuard(&self.broken);
        let rows = self
            .session()?
            .query(BoundStatement::new(sql, params))
            .await?;
        pending.disarm();
        Ok(rows)
    }

    /// Runs a statement that returns at most one row, and returns that row, or `None` if there is none. More rows are
    /// an internal error.
    pub async fn query_opt(
        &self,
        sql: &'static str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Option<Row>, Failure> {
        let mut rows = self.query(sql, params).await?;
        if rows.len() > 1 {
            return Err(Failure::internal(format!(
                "more than one row: {}",
                excerpt(sql)
            )));
        }

        Ok(rows.pop())
    }

    /// Runs a statement that returns exactly one row; any other count is an internal error.
    pub async fn query_one(
        &self,
        sql: &'static str,
        params: &[&(dyn ToSql + Sync)],
    ) -> Result<Row, Failure> {
        let row = self.query_opt(sql, params).await?;
        row.ok_or_else(|| Failure::internal(format!("no row: {}", excerpt(sql))))
    }

    /// Runs a fixed number of statements in order without waiting for each result before sending the next, and returns
    /// the rows of each. Any failure fails the transaction.
    pub async fn batch<const N: usize>(
        &self,
        calls: &[BoundStatement<'_>; N],
    ) -> Result<[Vec<Row>; N], Failure> {
        let rows = self.pipeline(calls).await?;
        rows.try_into()
            .map_err(|_| Failure::internal("a statement returned no result"))
    }

    /// Runs the statements in order without waiting for each result before sending the next, and discards their rows.
    /// Any failure fails the transaction.
    pub async fn write_all(&self, calls: &[BoundStatement<'_>]) -> Result<(), Failure> {
        self.pipeline(calls).await.map(drop)
    }

    /// Runs any number of statements in order without waiting for each result before sending the next, and returns the
    /// rows of each. This is [`Self::batch`] for a variable number of statements.
    pub async fn pipeline(&self, calls: &[BoundStatement<'_>]) -> Result<Vec<Vec<Row>>, Failure> {
        let pending = StatementGuard(&self.broken);
        let session = self.session()?;
        let statements = session.prepare_all(calls).await?;
        let results = session.pipeline(&statements, calls).await;
        let rows = results.into_iter().collect::<Result<_, _>>()?;
        pending.disarm();
        Ok(rows)
    }

    /// Undoes the work of an idempotent write by rolling back to its savepoint, and keeps the transaction open. Also
    /// forgets failed statements, and discards the outbox messages written so far.
    pub(crate) async fn rollback_to_savepoint(&self) -> Result<(), Failure> {
        let pending = StatementGuard(&self.broken);
        self.session()?.batch("ROLLBACK TO SAVEPOINT work").await?;
        pending.disarm();
        self.broken.store(false, Ordering::Release);
        lock(&self.messages).clear();
        Ok(())
    }

    /// Whether this instance runs the unit's outbox relay.
    pub(crate) fn has_relay(&self) -> bool {
        self.relay.is_some()
    }

    pub(crate) fn relay_after_commit(&self, messages: Vec<Envelope>) {
        lock(&self.messages).extend(messages);
    }

    /// Sends the `last` statements and COMMIT in one round trip, and succeeds only once the commit is proven to be
    /// replicated.
    ///
    /// Success requires all of the following:
    ///
    /// 1. Every statement and the COMMIT succeeded.
    /// 2. The server sent no warning. If the wait for the sync set is cancelled, PostgreSQL commits locally, and
    ///    reports success with a warning.
    /// 3. The replication check passed, for reads as well as for writes. An override of the sync set ends the wait
    ///    without any warning.
    ///
    /// Afterwards, the transaction's outbox messages are handed to the relay.
    pub(crate) async fn commit(mut self, last: &[BoundStatement<'_>]) -> Result<(), Failure> {
        if self.broken.load(Ordering::Acquire) {
            return Err(Failure::internal(
                "cannot commit after an ignored statement error",
            ));
        }

        let session = self.session()?;
        let statements = session.prepare_all(last).await?;
        let warned_before = session.warnings();
        let ending = match self.mode {
            Mode::Read => Ending::CommitRead,
            Mode::Write => Ending::CommitWrite,
        };
        let check = self.snapshot.begin_check(self.epoch);
        let commit = session.end(ending, &check);

        let exchange = async { tokio::join!(session.pipeline(&statements, last), commit) };
        let start = Instant::now();
        let result = tokio::time::timeout(COMMIT_TIMEOUT, exchange).await;
        record_span("commit", start);

        let Ok((results, (commit, replicated))) = result else {
            return Err(Failure::Unknown {
                reason: "the commit was not confirmed by enough replicas in time",
                source: None,
            });
        };

        let warned = session.warnings() != warned_before;
        // After a failed statement the server rolls back, or rejects the check that precedes COMMIT.
        if let Some(error) = results.into_iter().find_map(Result::err) {
            let aborted = commit
                .err()
                .is_none_or(|error| error.code() == Some(&SqlState::IN_FAILED_SQL_TRANSACTION));
            let rolled_back = error.as_db_error().is_some() && aborted;
            let unknown = |error| Failure::Unknown {
                reason: "the connection was lost during the commit",
                source: Some(error),
            };
            if !rolled_back {
                return Err(unknown(error));
            }

            return Err(match Failure::before_commit(error) {
                // The retry needs the session, and a new one costs far more than the rollback.
                failure @ (Failure::Conflict(_) | Failure::LockTimeout(_)) => {
                    self.abort(failure).await
                }
                failure => failure,
            });
        }

        commit.map_err(Failure::at_commit)?;
        if warned {
            return Err(Failure::Unknown {
                reason: "the commit is local only: the wait for replication was cancelled",
                source: None,
            });
        }

        let snapshot = replicated.map_err(Failure::unreplicated)?;
        self.snapshot.finish_check(self.epoch, &check, snapshot);

        // The session goes back to the pool.
        self.session = None;
        let messages = std::mem::take(&mut *lock(&self.messages));
        if let Some(relay) = &self.relay
            && !messages.is_empty()
        {
            relay.offer(messages);
        }

        Ok(())
    }

    /// Rolls back and returns the session to the pool. Fails unless every commit that the transaction could have read
    /// is proven to be replicated.
    pub(crate) async fn rollback(mut self) -> Result<(), Failure> {
        let check = self.snapshot.begin_check(self.epoch);
        let rollback = self.session()?.end(Ending::Rollback, &check);
        let result = tokio::time::timeout(BODY_TIMEOUT, rollback).await;
        let Ok((Ok(()), Ok(snapshot))) = result else {
            return Err(Failure::unavailable(
                "the commit is not proven to be replicated",
                None,
            ));
        };

        self.snapshot.finish_check(self.epoch, &check, snapshot);
        self.session = None;
        Ok(())
    }

    /// Rolls back because of `failure`, and returns the failure to report.
    ///
    /// A rejection may be based on data that a failover can still undo. If that data cannot be proven to be replicated,
    /// a retryable failure replaces the rejection.
    pub(crate) async fn abort(self, failure: Failure) -> Failure {
        match Box::pin(self.rollback()).await {
            Err(unproven) if matches!(failure, Failure::Rejected(_)) => unproven,
            _ => failure,
        }
    }
}

/// Runs the transaction `attempt`, and runs it again after a deadlock, a serialization failure or a unique violation,
/// at most [`RETRIES_MAX`] times and with a growing delay.
pub(crate) async fn with_retries<T, F>(
    metrics: &Metrics,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Failure>>,
{
    let mut retries = 0;
    loop {
        match attempt().await {
            Err(Failure::Conflict(error)) if retries < RETRIES_MAX => {
                retries += 1;
                metrics.retries.inc();
                tracing::debug!(%error, retries, "retrying the transaction");
                tokio::time::sleep(RETRY_DELAY * retries).await;
            }
            result => return result,
        }
    }
}

/// Limits `work`, the part of a transaction before its commit, to [`BODY_TIMEOUT`]. On expiry the request fails as not
/// executed, which is certain because COMMIT was not sent.
pub(crate) async fn with_timeout<T>(
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::time::timeout(BODY_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| {
            Err(Failure::not_executed(
                dujiang_types::Code::Overloaded,
                "timed out waiting for the database",
            ))
        })
}

/// Runs `work` in a new transaction that is fenced by `epoch`, and returns its output once the commit is proven to be
/// replicated. Rolls back if `work` fails, and runs it again after a conflict.
pub(crate) async fn run<W: TransactionBody>(
    unit: &Unit,
    epoch: Epoch,
    mode: Mode,
    metrics: &Metrics,
    work: &W,
) -> Result<W::Output, Failure> {
    with_retries(metrics, || async {
        let (tx, result) = with_timeout(async {
            let (tx, _) = Transaction::begin(unit, epoch, mode, &[]).await?;
            let start = Instant::now();
            let result = work.run(&tx).await;
            record_span("work", start);
            Ok((tx, result))
        })
        .await?;
        match result {
            Ok(output) => {
                tx.commit(&[]).await?;
                Ok(output)
            }
            Err(failure) => Err(tx.abort(failure).await),
        }
    })
    .await
}
