//! The statements of a reconciliation, on sessions that the caller has opened.

use std::pin::pin;

use dujiang_database::reconciliation::{
    Peer, PeerRole, Precheck, Purpose, Reconciliation, ReconciliationReport,
};
use dujiang_types::hooks::ReconcileHooks;
use dujiang_types::ids::multirange;
use dujiang_types::scope::name_of;
use futures_util::SinkExt as _;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::error::PostgresError;
use crate::rows::{Rows, UnixMicros};
use crate::sql::{identifier, literal};

/// How long before the restored time the export of facts begins, to allow for transactions that were running then.
/// Facts are the rows that other databases provide about what has happened since. A peer's clock skew is added to this
/// time.
const OVERLAP: SignedDuration = SignedDuration::from_mins(1);
/// The maximum length of a fact's body, which bounds the agent's memory. A longer body is cut off, and then fails as
/// invalid JSON.
const BODY_CHARS_MAX: usize = 4 << 20;
/// The maximum length of a fact's key, chosen so that the key fits into an index entry.
const KEY_CHARS_MAX: usize = 600;
/// The maximum number of rows in a reconciliation's report. Together with `REPORT_NAME_CHARS_MAX`, this keeps the
/// report small enough for an operation's record.
const REPORT_ROWS_MAX: usize = 64;
const REPORT_NAME_CHARS_MAX: usize = 128;
const REFUSAL_CHARS_MAX: usize = 500;

const CREATE_FACTS: &str = "
    DROP TABLE IF EXISTS pg_temp.restore_facts;
    CREATE TEMPORARY TABLE restore_facts (
        unit text, role text, is_own boolean, kind text COLLATE \"C\", key text COLLATE \"C\", body jsonb)";
const INDEX_FACTS: &str = "CREATE INDEX ON pg_temp.restore_facts (kind, key); ANALYZE pg_temp.restore_facts (role, is_own, kind, key)";
/// An SQL expression that reads the [`Request`], the JSON argument of the reconciliation hooks, from the session's
/// setting `dujiang.restore`.
const REQUEST: &str = "current_setting('dujiang.restore')::jsonb";

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
enum Stage {
    Precheck,
    Apply,
    Check,
}

/// The argument of the hooks, as `docs/applications/hooks.md` describes it. Slots are `int4multirange` literals.
#[derive(Debug, Serialize)]
struct Request<'a> {
    application: &'a str,
    operation: &'a str,
    stage: Stage,
    purpose: Purpose,
    to: Timestamp,
    since: Timestamp,
    slots: String,
    live_slots: String,
    own_slots: String,
    role: PeerRole,
    is_complete: bool,
    has_hooks: bool,
}

impl Request<'_> {
    /// Switches `session` to the application's `role`, and stores this request in the setting `dujiang.restore`.
    async fn enter(
        &self,
        session: &Client,
        role: &str,
        is_read_only: bool,
    ) -> Result<(), PostgresError> {
        let request =
            serde_json::to_string(self).map_err(|error| PostgresError::State(error.to_string()))?;

        // A policy that would hide rows raises an error, so that no check passes on what it has not seen.
        let sql = format!(
            "SET ROLE {}; SET search_path = public; SET client_min_messages = error; SET idle_in_transaction_session_timeout = 0;
             SET work_mem = '32MB'; SET temp_buffers = '64MB'; SET row_security = off;
             SET default_transaction_read_only = {is_read_only}; SET dujiang.restore = {}",
            identifier(role),
                        literal(&request)
        );
        run(session, "configure the session", &sql).await.map(drop)
    }
}

/// Runs the application's `precheck` hook as `role`, in a session on a serving database. Returns the message with which
/// the hook refuses the restore. The session must not be a superuser's, or be reused afterwards.
///
/// # Errors
/// If the hook fails in another way than by `RAISE EXCEPTION`.
pub async fn precheck(
    session: &Client,
    role: &str,
    hook: &str,
    precheck: &Precheck,
) -> Result<Option<String>, PostgresError> {
    let request = Request {
        application: name_of(role),
        operation: "",
        stage: Stage::Precheck,
        purpose: Purpose::InPlace,
        to: precheck.to,
        since: precheck
            .to
            .checked_sub(OVERLAP)
            .unwrap_or(Timestamp::UNIX_EPOCH),
        slots: multirange(&precheck.slots),
        live_slots: multirange(&precheck.live_slots),
        own_slots: multirange(&precheck.own_slots),
        role: precheck.role,
        is_complete: true,
        has_hooks: true,
    };
    request.enter(session, role, true).await?;

    let call = format!("SELECT count(*) FROM {hook}({REQUEST})");
    let Err(source) = session.batch_execute(&call).await else {
        return Ok(None);
    };

    match source.as_db_error() {
        Some(error) if *error.code() == SqlState::RAISE_EXCEPTION => Ok(Some(
            error.message().chars().take(REFUSAL_CHARS_MAX).collect(),
        )),
        _ => Err(PostgresError::Sql {
            operation: "run the application's precheck hook",
            source,
        }),
    }
}

/// Runs the SQL that reconciles or checks one copy. Call [`Self::begin`], then a load for each peer, and then
/// [`Self::apply`] or [`Self::check`].
///
/// The application's code runs in every session and can reset its role. No session may therefore be a superuser's, or
/// be reused afterwards.
#[derive(Debug)]
pub struct Reconciler<'a> {
    /// A session on the database that is being reconciled: a restored copy, or a primary that was promoted without
    /// proof.
    pub copy: &'a Client,
    /// The name of the application's PostgreSQL role, to which every session switches before it runs the
    /// reconciliation's SQL.
    pub role: &'a str,
    /// The parameters of the reconciliation: the restored time, the slots and the peers.
    pub reconciliation: &'a Reconciliation,
    /// The application's reconciliation hooks. Without hooks, only sequences and the platform's tables are reconciled.
    pub hooks: Option<&'a ReconcileHooks>,
}

impl Reconciler<'_> {
    /// Starts a reconciliation: configures the session on the copy, and creates the empty temporary table for facts,
    /// the rows that the other databases export about what has happened since the restored time.
    pub async fn begin(&self) -> Result<(), PostgresError> {
        self.configure(self.copy, Stage::Apply, None).await?;
        run(self.copy, "create the table of facts", CREATE_FACTS)
            .await
            .map(drop)
    }

    /// Copies a peer's facts, the rows that say what has happened there since the restored time, into the copy's
    /// temporary table for [`Self::apply`]. `session` must be open on that peer, which is only read.
    pub async fn load(&self, peer: &Peer, session: &Client) -> Result<(), PostgresError> {
        self.configure(session, Stage::Apply, Some(peer)).await?;

        // Which tables exist decides the queries, and a peer is not written to, not even for a temporary function.
        let queries = run(session, "list a peer's tables", include_str!("export.sql")).await?;
        for query in queries.all::<String>()? {
            self.stream(peer, session, &query).await?;
        }

        self.stream_export(peer, session).await
    }

    /// Copies the rows that the application's `export` hook returns on a peer into the copy's temporary table of facts,
    /// for [`Self::check`]. The peer must be a database that serves after the restore.
    pub async fn load_for_check(&self, peer: &Peer, session: &Client) -> Result<(), PostgresError> {
        self.configure(session, Stage::Check, Some(peer)).await?;
        self.stream_export(peer, session).await
    }

    /// Brings the copy into agreement with the facts that were loaded from its peers, in one transaction: reconciles
    /// sequences and messages, and runs the application's `apply` hook. The report counts what was advanced, replayed,
    /// discarded and left unresolved.
    pub async fn apply(&self) -> Result<ReconciliationReport, PostgresError> {
        let begin = format!(
            "{INDEX_FACTS}; BEGIN;
             CREATE TEMPORARY TABLE restore_report (outcome text, kind text, count bigint) ON COMMIT DROP;
             {}{}{}",
            include_str!("overlap.sql"),
            include_str!("sequences.sql"),
            include_str!("messages.sql")
        );
        run(self.copy, "reconcile sequences and messages", &begin).await?;

        if let Some(ReconcileHooks {
            apply, unresolved, ..
        }) = self.hooks
        {
            let call = format!(
                "INSERT INTO pg_temp.restore_report SELECT * FROM {apply}({REQUEST});
                 INSERT INTO pg_temp.restore_report SELECT 'unresolved', '', {unresolved}()"
            );
            run(self.copy, "run the application's apply hook", &call).await?;
        }

        let finish = format!(
            "{}
             SELECT outcome AS name, left(kind, {REPORT_NAME_CHARS_MAX}) AS kind, least(sum(count), {}) AS count FROM pg_temp.restore_report
             WHERE count > 0 AND outcome IN ('unresolved', 'advanced', 'exhausted', 'discarded', 'replayed')
             GROUP BY 1, 2 ORDER BY outcome IN ('discarded', 'replayed'), outcome = 'exhausted', 3 DESC LIMIT {REPORT_ROWS_MAX};
             COMMIT",
            include_str!("discarded.sql"), u64::MAX
        );
        let rows = run(self.copy, "commit the reconciliation", &finish).await?;

        Ok(self.report(rows.all()?))
    }

    /// Lets the application act on the results of the other units, and checks the copy. Returns the number of unresolved discrepancies.
    ///
    /// # Errors
    /// If the application's check returns rows. The error omits them, because users who may not read the data see it.
    pub async fn check(&self) -> Result<u64, PostgresError> {
        let Some(ReconcileHooks {
            apply,
            check,
            unresolved,
            ..
        }) = self.hooks
        else {
            return Ok(0);
        };

        self.configure(self.copy, Stage::Check, None).await?;
        run(self.copy, "index the facts", INDEX_FACTS).await?;

        let call = format!(
            "SELECT count(*) FROM {apply}({REQUEST}); SELECT {unresolved}()::bigint LIMIT 1"
        );
        let rows = run(self.copy, "run the application's apply hook", &call).await?;
        // The first statement returns one row. The hook may return no row, NULL or a negative number.
        let counts: Vec<Option<i64>> = rows.all()?;
        let discrepancies = counts
            .get(1)
            .and_then(|count| u64::try_from((*count)?).ok());

        let call = format!("BEGIN READ ONLY; SELECT count(*) FROM {check}({REQUEST}); ROLLBACK");
        let rows = run(self.copy, "run the application's check hook", &call).await?;
        match rows.one::<u64>()? {
            0 => Ok(discrepancies.unwrap_or_default()),
            count => Err(PostgresError::State(format!(
                "the units disagree: {check} returned {count} rows; restore all units, or to another time"
            ))),
        }
    }

    /// Prepares a session on the copy or on a peer for the reconciliation's SQL: switches to the application's role,
    /// and stores the hooks' argument in the setting `dujiang.restore`. A session on a peer also becomes read-only.
    async fn configure(
        &self,
        session: &Client,
        stage: Stage,
        peer: Option<&Peer>,
    ) -> Result<(), PostgresError> {
        let reconciliation = self.reconciliation;
        let live_slots: Vec<_> = reconciliation
            .peers
            .iter()
            .filter(|other| other.role == PeerRole::Live)
            .flat_map(|other| other.slots.iter().copied())
            .collect();
        let skew = match peer {
            Some(_) => self.clock_skew(session).await?,
            None => SignedDuration::ZERO,
        };
        let own_slots = peer.map_or(&reconciliation.slots, |peer| &peer.slots);
        let request = Request {
            application: name_of(self.role),
            operation: &reconciliation.operation,
            stage,
            purpose: reconciliation.purpose,
            to: reconciliation.to,
            since: reconciliation
                .to
                .checked_sub(OVERLAP + skew)
                .unwrap_or(Timestamp::UNIX_EPOCH),
            slots: multirange(&reconciliation.slots),
            live_slots: multirange(&live_slots),
            own_slots: multirange(own_slots),
            role: peer.map_or(PeerRole::Restored, |peer| peer.role),
            is_complete: reconciliation.is_complete(),
            has_hooks: self.hooks.is_some(),
        };

        request.enter(session, self.role, peer.is_some()).await
    }

    /// An upper bound of how far a peer's clock is behind the clock of the copy's host; zero if the peer is not behind.
    /// The peer's timestamps are too early by up to this amount.
    async fn clock_skew(&self, session: &Client) -> Result<SignedDuration, PostgresError> {
        let peer = read_clock(session).await?;
        let own = read_clock(self.copy).await?;
        Ok(own.duration_since(peer).max(SignedDuration::ZERO))
    }

    async fn stream_export(&self, peer: &Peer, session: &Client) -> Result<(), PostgresError> {
        let Some(ReconcileHooks { export, .. }) = self.hooks else {
            return Ok(());
        };

        let query = format!("SELECT * FROM {export}({REQUEST})");
        self.stream(peer, session, &query).await
    }

    /// Copies the rows of a query on a peer into the table of facts.
    async fn stream(
        &self,
        peer: &Peer,
        session: &Client,
        query: &str,
    ) -> Result<(), PostgresError> {
        let operation = if peer.role.is_kept() {
            "read the facts of another unit"
        } else {
            "read the facts of a replaced database (if it is damaged, restore with --without-replaced)"
        };
        let failed = |source| PostgresError::Sql { operation, source };

        let export = format!(
            "COPY (SELECT {}, (SELECT {REQUEST} ->> 'role'), {}, left(kind::text, {REPORT_NAME_CHARS_MAX}),
                left(key::text, {KEY_CHARS_MAX}), left(body::text, {BODY_CHARS_MAX})
             FROM ({query}) AS facts (kind, key, body)) TO STDOUT",
            literal(peer.publisher.unit.as_str()),
            peer.slots == self.reconciliation.slots
        );
        let rows = session.copy_out(export.as_str()).await.map_err(failed)?;
        let table = self
            .copy
            .copy_in("COPY pg_temp.restore_facts FROM STDIN")
            .await
            .map_err(failed)?;

        let mut rows = pin!(rows);
        let mut table = pin!(table);
        table.send_all(&mut rows).await.map_err(failed)?;
        table.finish().await.map(drop).map_err(failed)
    }

    fn report(&self, rows: Vec<Outcome>) -> ReconciliationReport {
        let mut report = ReconciliationReport {
            is_complete: self.reconciliation.is_complete(),
            ..ReconciliationReport::default()
        };

        for Outcome { name, kind, count } in rows {
            // The application chooses the names, and they reach terminals.
            let kind = kind.unwrap_or_default().replace(char::is_control, " ");

            match name.as_str() {
                "unresolved" => report.unresolved = count,
                "advanced" => report.sequences = count,
                "exhausted" => report.exhausted_sequences.push(kind),
                "replayed" => {
                    report.replayed.insert(kind, count);
                }
                _ => {
                    report.discarded.insert(kind, count);
                }
            }
        }

        report
    }
}

/// A row of the report: how often something of one kind was advanced, replayed or discarded, for example.
#[derive(Deserialize)]
struct Outcome {
    name: String,
    kind: Option<String>,
    count: u64,
}

async fn read_clock(session: &Client) -> Result<Timestamp, PostgresError> {
    let sql = "SELECT (extract(epoch FROM pg_catalog.clock_timestamp()) * 1e6)::bigint";
    let UnixMicros(now) = run(session, "read the clock", sql).await?.one()?;
    Ok(now)
}

async fn run(session: &Client, operation: &'static str, sql: &str) -> Result<Rows, PostgresError> {
    let messages = session
        .simple_query(sql)
        .await
        .map_err(|source| PostgresError::Sql { operation, source })?;
    Ok(Rows::new(operation, messages))
}
