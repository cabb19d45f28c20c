//! Idempotent writes.
//!
//! The response is stored in the same transaction as the effect. A retry replays it, but only after a commit
//! that waits for the sync set: the first commit's wait may have been cancelled, so a failover could
//! otherwise still lose the record.

use std::time::Instant;

use axum::response::{IntoResponse, Response};
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use dujiang_types::headers::HEADER_IDEMPOTENCY_REPLAYED;
use dujiang_types::{Code, Epoch, Problem};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use crate::failure::Failure;
use crate::message::MessageOutcome;
use crate::metrics::Metrics;
use crate::session::BoundStatement;
use crate::trace::record_span;
use crate::transaction::{Mode, Transaction, TransactionBody, with_retries, with_timeout};
use crate::units::Unit;

/// An idempotency key with a fingerprint (hash) of its request. The fingerprint tells a retry from a different request
/// that reuses the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestKey {
    key: String,
    hash: [u8; 32],
}

impl RequestKey {
    /// Pairs an idempotency key with the SHA-256 fingerprint of `parts`, which identify the request, such as its
    /// method, path and body. A later request with the same key but different parts is rejected.
    pub fn new(key: impl Into<String>, parts: &[&[u8]]) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            // The length prefix distinguishes ("ab", "c") from ("a", "bc").
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }

        Self {
            key: key.into(),
            hash: hash.finalize().into(),
        }
    }

    /// The key as it is stored: with the caller's scope, if there is one.
    pub fn as_str(&self) -> &str {
        &self.key
    }

    pub(crate) fn hash(&self) -> &[u8] {
        &self.hash
    }

    /// Builds the error `idempotency.key_reused`, for a request whose idempotency key was already used for a different
    /// request.
    pub fn reused() -> Problem {
        let detail = "this key was used for a different request; use a new key";
        Problem::new(Code::IdempotencyKeyReused, detail)
    }
}

/// Explains why a request cannot use an idempotency key that already exists.
///
/// Usually the key was used for a different request. An empty `stored_hash` means that a restore discarded the original
/// request, and kept the key as a tombstone so that a retry cannot execute it again.
fn mismatch(stored_hash: &[u8]) -> Problem {
    if !stored_hash.is_empty() {
        return RequestKey::reused();
    }

    let detail = "this request was executed, and then discarded by a restore; check the current state before repeating it with a new key";
    Problem::new(Code::IdempotencyDiscarded, detail)
}

/// A set of idempotency keys with their stored responses, with which a batch looks up retries and stores new responses
/// in one statement each. The records are kept as one array per column.
#[derive(Debug, Default)]
pub struct IdempotencyRecords {
    keys: Vec<String>,
    hashes: Vec<Vec<u8>>,
    statuses: Vec<i32>,
    bodies: Vec<String>,
}

impl IdempotencyRecords {
    /// Builds the SQL statement that looks up the stored responses for the idempotency `keys`, a `text[]` parameter.
    /// Decode its rows with [`Self::from_rows`].
    pub fn find(keys: &(dyn ToSql + Sync)) -> BoundStatement<'_> {
        BoundStatement::new(FIND_ALL, &[keys])
    }

    /// Decodes the stored idempotency records from the rows that the statement of [`Self::find`] has returned.
    pub fn from_rows(rows: &[Row]) -> Result<Self, Failure> {
        let mut records = Self::default();
        for row in rows {
            records.keys.push(row.try_get("key")?);
            records.hashes.push(row.try_get("request_hash")?);
            records.statuses.push(row.try_get("status")?);
            records.bodies.push(row.try_get("body")?);
        }

        Ok(records)
    }

    /// Iterates over the idempotency records, each with its key and stored response.
    pub fn iter(&self) -> impl Iterator<Item = IdempotencyRecord<'_>> {
        let columns = self
            .keys
            .iter()
            .zip(&self.hashes)
            .zip(self.statuses.iter().zip(&self.bodies));
        columns.map(|((key, hash), (&status, body))| IdempotencyRecord {
            key,
            hash,
            status,
            body,
        })
    }

    /// Adds a record that the request with `key` was rejected with `problem`, so that a retry gets the same rejection,
    /// and returns that response. Nothing is stored until the statement of [`Self::record`] runs.
    pub fn reject(
        &mut self,
        key: &RequestKey,
        problem: &Problem,
    ) -> Result<StoredResponse, Failure> {
        Ok(self.add(key, StoredResponse::rejection(problem)?))
    }

    /// Adds a record of the response to the request with `key`, so that a retry gets the same response, and returns the
    /// response. Nothing is stored until the statement of [`Self::record`] runs.
    pub fn add(&mut self, key: &RequestKey, response: StoredResponse) -> StoredResponse {
        self.keys.push(key.key.clone());
        self.hashes.push(key.hash.to_vec());
        self.statuses.push(response.status.into());
        self.bodies.push(response.body.clone());
        response
    }

    /// The statement that inserts these idempotency records, which must run in the transaction that makes the requests'
    /// changes. Returns `None` if there are no records.
    pub fn record(&self) -> Option<BoundStatement<'_>> {
        let insert = || {
            BoundStatement::new(
                INSERT_ALL,
                &[&self.keys, &self.hashes, &self.statuses, &self.bodies],
            )
        };
        (!self.keys.is_empty()).then(insert)
    }
}

/// One idempotency key with the fingerprint of its request and the stored response, from which a retry is answered.
#[derive(Debug, Clone, Copy)]
pub struct IdempotencyRecord<'a> {
    /// The client's idempotency key.
    pub key: &'a str,
    hash: &'a [u8],
    status: i32,
    /// The stored response body, as JSON text.
    pub body: &'a str,
}

impl IdempotencyRecord<'_> {
    /// Whether the request with `key` is a retry of the stored request, judged by its fingerprint. False means that the
    /// key was used for a different request, or that a restore has discarded the stored one.
    pub fn matches(&self, key: &RequestKey) -> bool {
        self.hash == key.hash
    }

    /// The error for a request whose fingerprint differs from the one stored under its idempotency key:
    /// `idempotency.key_reused`, or `idempotency.discarded` if a restore has discarded the original request.
    pub fn mismatch(&self) -> Problem {
        mismatch(self.hash)
    }

    /// Returns the stored response as the reply to a retry of the request, marked as replayed. Fails with
    /// [`Self::mismatch`] if the request's fingerprint differs from the stored one.
    pub fn replay(&self, key: &RequestKey) -> Result<Reply, Failure> {
        if !self.matches(key) {
            return Err(Failure::Rejected(self.mismatch()));
        }

        let status = u16::try_from(self.status)
            .map_err(|_| Failure::internal("the stored HTTP status is invalid"))?;
        Ok(Reply {
            outcome: StoredResponse {
                status,
                body: self.body.to_owned(),
            },
            replayed: true,
        })
    }
}

/// The status and body that are stored under an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredResponse {
    status: u16,
    body: String,
}

impl StoredResponse {
    /// Creates the response of an idempotent write from its HTTP status and a body, which is serialized as JSON. The
    /// response is then stored, and replayed to retries.
    pub fn json(status: StatusCode, body: &impl Serialize) -> Result<Self, Failure> {
        let body =
            serde_json::to_string(body).map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Self {
            status: status.as_u16(),
            body,
        })
    }

    /// The HTTP status code of the response that is stored under an idempotency key.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// The response body, as JSON text.
    pub fn body(&self) -> &str {
        &self.body
    }

    fn rejection(problem: &Problem) -> Result<Self, Failure> {
        let status =
            StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::json(status, problem)
    }
}

/// What a handler returns for an idempotent write: the response of the first execution, and whether this request only
/// replayed it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The status and body that the write's first execution has produced, and that every retry gets too.
    pub outcome: StoredResponse,
    /// Whether the request was a retry that got the stored response, without being executed again. The HTTP response
    /// then has a header that says so.
    pub replayed: bool,
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.outcome.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let media_type = if self.outcome.status >= 400 {
            PROBLEM_MEDIA_TYPE
        } else {
            "application/json"
        };
        let mut response =
            (status, [(CONTENT_TYPE, media_type)], self.outcome.body).into_response();

        if self.replayed {
            response.headers_mut().insert(
                HEADER_IDEMPOTENCY_REPLAYED,
                HeaderValue::from_static("true"),
            );
        }

        response
    }
}

/// SQL for a deduplication table. Client keys and message IDs use separate tables, so they cannot collide.
pub(crate) struct DedupTable {
    lock: &'static str,
    find: &'static str,
    insert: &'static str,
    /// A query that finds the idempotency key in the application's own tables. A request whose key is found there is
    /// rejected as a reuse of the key.
    application_lookup: Option<&'static str>,
    rejection: fn(&Problem) -> Result<StoredResponse, Failure>,
}

impl DedupTable {
    /// The SQL for deduplicating clients' requests by their idempotency keys. `application_lookup` is the query that
    /// also searches the application's own tables for a key.
    pub(crate) fn for_clients(application_lookup: &'static str) -> Self {
        Self {
            application_lookup: Some(application_lookup),
            ..CLIENT
        }
    }
}

const CLIENT: DedupTable = DedupTable {
    lock: "SELECT pg_advisory_xact_lock(1684826986, hashtext($1))",
    find: "SELECT request_hash, status, body FROM dujiang_idempotency WHERE key = $1",
    insert: "INSERT INTO dujiang_idempotency (key, request_hash, status, body) VALUES ($1, $2, $3, $4)",
    application_lookup: None,
    rejection: StoredResponse::rejection,
};

/// The SQL for deduplicating messages from other units by their IDs, in the table `dujiang_inbox`.
pub(crate) const INBOX: DedupTable = DedupTable {
    lock: "SELECT pg_advisory_xact_lock(1684826987, hashtext($1))",
    find: "SELECT request_hash, status, body FROM dujiang_inbox WHERE key = $1",
    insert: "INSERT INTO dujiang_inbox (key, request_hash, status, body) VALUES ($1, $2, $3, $4)",
    application_lookup: None,
    rejection: message_rejection,
};

/// Builds the stored response for a message that the receiver has rejected. It has the status 200, with the rejection
/// in its body, so that the sender can distinguish it from a gateway error.
fn message_rejection(problem: &Problem) -> Result<StoredResponse, Failure> {
    let outcome = MessageOutcome::Rejected {
        code: problem.code.clone(),
        detail: problem.detail.clone(),
    };
    StoredResponse::json(StatusCode::OK, &outcome)
}

/// Looks up the stored responses for an array of idempotency keys. The subquery hides the array's length from the
/// planner, so one generic plan serves all batch sizes.
const FIND_ALL: &str = "
    SELECT key, request_hash, status, body FROM dujiang_idempotency
    WHERE key = ANY(ARRAY(SELECT unnest($1::text[])))";
const INSERT_ALL: &str = "
    INSERT INTO dujiang_idempotency (key, request_hash, status, body)
    SELECT * FROM unnest($1::text[], $2::bytea[], $3::integer[], $4::text[])";

/// A stored fingerprint that matches every request. A restore writes it for a rejection that was learned from the
/// message's sender.
const ANY_HASH: &[u8] = b"*";
/// Sets the savepoint to which a rejected request is rolled back. Unlike a full rollback, this keeps the lock on the
/// idempotency key.
const SAVEPOINT: &str = "SAVEPOINT work";
/// A statement that changes no data but forces a commit record. The commit then waits for the sync set at a WAL
/// position after all earlier commits, which proves that they are replicated too.
pub(crate) const FORCE_COMMIT_RECORD: &str =
    "SELECT pg_logical_emit_message(true, 'dujiang.replay', '')";

pub(crate) async fn once<W: TransactionBody<Output = StoredResponse>>(
    unit: &Unit,
    epoch: Epoch,
    metrics: &Metrics,
    table: &DedupTable,
    key: &RequestKey,
    work: &W,
) -> Result<Reply, Failure> {
    with_retries(metrics, || async {
        match with_timeout(attempt(unit, epoch, table, key, work)).await? {
            Attempt::First(tx, outcome) => {
                let name = key.as_str();
                let hash = key.hash.as_slice();
                let status = i32::from(outcome.status);
                tx.commit(&[BoundStatement::new(
                    table.insert,
                    &[&name, &hash, &status, &outcome.body],
                )])
                .await?;

                Ok(Reply {
                    outcome,
                    replayed: false,
                })
            }
            Attempt::Replay(tx, outcome) => {
                tx.commit(&[BoundStatement::new(FORCE_COMMIT_RECORD, &[])])
                    .await?;
                metrics.replays.inc();
                Ok(Reply {
                    outcome,
                    replayed: true,
                })
            }
        }
    })
    .await
}

/// An idempotent write that is ready to commit: either the first execution with its response, or the replay of a stored
/// response.
enum Attempt {
    First(Transaction, StoredResponse),
    Replay(Transaction, StoredResponse),
}

async fn attempt<W: TransactionBody<Output = StoredResponse>>(
    unit: &Unit,
    epoch: Epoch,
    table: &DedupTable,
    key: &RequestKey,
    work: &W,
) -> Result<Attempt, Failure> {
    let name = key.as_str();
    let params: [&(dyn ToSql + Sync); 1] = [&name];
    let mut opening = vec![
        BoundStatement::new(table.lock, &params),
        BoundStatement::new(table.find, &params),
        BoundStatement::new(SAVEPOINT, &[]),
    ];
    opening.extend(
        table
            .application_lookup
            .map(|sql| BoundStatement::new(sql, &params)),
    );

    let (tx, rows) = match Transaction::begin(unit, epoch, Mode::Write, &opening).await {
        // Only the key's lock has been requested so far.
        Err(Failure::LockTimeout(_)) => {
            let detail = "a request with this key is still in progress; retry later";
            return Err(Failure::Rejected(Problem::new(
                Code::IdempotencyInProgress,
                detail,
            )));
        }
        start => start?,
    };
    if let Some(first) = rows.get(1).and_then(|rows| rows.first()) {
        return replay(tx, key, first).await;
    }

    if rows.get(3).is_some_and(|rows| !rows.is_empty()) {
        tx.rollback().await?;
        // A restore can keep the effect of this very request, and lose its response.
        let detail = "a request with this key has taken effect; check the current state before using a new key";
        return Err(Failure::rejected(Code::IdempotencyKeyReused, detail));
    }

    let start = Instant::now();
    let output = work.run(&tx).await;
    record_span("work", start);
    match output {
        Ok(outcome) => Ok(Attempt::First(tx, outcome)),
        // A denied caller must not occupy a key.
        Err(Failure::Rejected(problem)) if problem.code != Code::Forbidden => {
            tx.rollback_to_savepoint().await?;
            Ok(Attempt::First(tx, (table.rejection)(&problem)?))
        }
        Err(failure) => Err(tx.abort(failure).await),
    }
}

async fn replay(tx: Transaction, key: &RequestKey, first: &Row) -> Result<Attempt, Failure> {
    let stored_hash: &[u8] = first.try_get("request_hash")?;
    if stored_hash != key.hash && stored_hash != ANY_HASH {
        tx.rollback().await?;
        return Err(Failure::Rejected(mismatch(stored_hash)));
    }

    let status = u16::try_from(first.try_get::<_, i32>("status")?)
        .map_err(|_| Failure::internal("the stored HTTP status is invalid"))?;
    Ok(Attempt::Replay(
        tx,
        StoredResponse {
            status,
            body: first.try_get("body")?,
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_distinguishes_requests() {
        let key = |parts: &[&[u8]]| RequestKey::new("k", parts);
        assert_eq!(key(&[b"POST", b"/a", b"{}"]), key(&[b"POST", b"/a", b"{}"]));
        assert_ne!(key(&[b"POST", b"/a", b"{}"]), key(&[b"POST", b"/a{", b"}"]));
        assert_ne!(key(&[b"PUT", b"/a", b"{}"]), key(&[b"POST", b"/a", b"{}"]));
    }
}
