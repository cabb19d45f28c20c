//! Writes that take effect once however often they are sent.
//!
//! The outcome is recorded in the transaction of the effect, so there is never one without the other. A
//! repetition is answered from the record, after a commit that waits for the same replicas as the first one did:
//! the record may be local only (the first commit's wait may have been cut short), and an answer about a row that
//! a failover can still take back would be a lie.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use dujiang_types::api::{HEADER_IDEMPOTENCY_KEY, HEADER_IDEMPOTENCY_REPLAYED};
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use dujiang_types::{Code, Epoch, Problem};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use tokio_postgres::Row;
use tokio_postgres::types::ToSql;

use crate::bearer::Claims;
use crate::body::{self, BODY_BYTES_MAX};
use crate::failure::Failure;
use crate::metrics::Metrics;
use crate::problem::Rejection;
use crate::session::Call;
use crate::trace::took;
use crate::transaction::{Mode, Transaction, Work, in_time, repeated};
use crate::units::Unit;

/// Longest `Idempotency-Key`: enough for any usual identifier with a prefix.
pub const KEY_LEN_MAX: usize = 128;

/// A write's key and what it was asked to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestKey {
    key: String,
    hash: [u8; 32],
}

impl RequestKey {
    /// `parts` are what the request is: the same key with other parts is refused.
    pub fn new(key: impl Into<String>, parts: &[&[u8]]) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            // With its length, so that ("ab", "c") and ("a", "bc") differ.
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        Self { key: key.into(), hash: hash.finalize().into() }
    }

    /// The key as it is stored: with the caller's scope, if there is one.
    pub fn as_str(&self) -> &str {
        &self.key
    }

    /// What is said to another request under a key that was used before.
    pub fn reused() -> Problem {
        let detail = "use a new key for a new request; the key's first request was another one";
        Problem::new(Code::IdempotencyKeyReused, detail)
    }
}

/// Outcomes recorded under keys, of many requests at once: what was recorded before, or what is to be.
#[derive(Debug, Default)]
pub struct Outcomes {
    keys: Vec<String>,
    hashes: Vec<Vec<u8>>,
    statuses: Vec<i32>,
    bodies: Vec<String>,
}

impl Outcomes {
    /// What looks them up; its rows are for [`Outcomes::of`]. `keys` is a list of text.
    pub fn find(keys: &(dyn ToSql + Sync)) -> Call<'_> {
        Call::new(FIND_ALL, &[keys])
    }

    /// Reads what was found.
    pub fn of(rows: &[Row]) -> Result<Self, Failure> {
        let mut found = Self::default();
        for row in rows {
            found.keys.push(row.try_get(0)?);
            found.hashes.push(row.try_get(1)?);
            found.statuses.push(row.try_get(2)?);
            found.bodies.push(row.try_get(3)?);
        }
        Ok(found)
    }

    /// Each with its key, and whether it is that request's.
    pub fn iter(&self) -> impl Iterator<Item = Recorded<'_>> {
        let hashes = self.hashes.iter().zip(self.keys.iter().zip(&self.bodies));
        hashes.map(|(hash, (key, body))| Recorded { key, hash, body })
    }

    /// Records a refusal.
    pub fn refuse(&mut self, key: &RequestKey, problem: &Problem) -> Result<(), Failure> {
        let Outcome { status, body } = Outcome::refusal(problem)?;
        self.keys.push(key.key.clone());
        self.hashes.push(key.hash.to_vec());
        self.statuses.push(status.into());
        self.bodies.push(body);
        Ok(())
    }

    /// What records them; nothing if there are none.
    pub fn record(&self) -> Option<Call<'_>> {
        let insert = || Call::new(INSERT_ALL, &[&self.keys, &self.hashes, &self.statuses, &self.bodies]);
        (!self.keys.is_empty()).then(insert)
    }
}

/// An outcome under its key.
#[derive(Debug, Clone, Copy)]
pub struct Recorded<'a> {
    /// The key.
    pub key: &'a str,
    hash: &'a [u8],
    /// JSON text.
    pub body: &'a str,
}

impl Recorded<'_> {
    /// True if it is this request's, and not another's with the same key.
    pub fn is_of(&self, key: &RequestKey) -> bool {
        self.hash == key.hash
    }
}

/// What a write came to; recorded under its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    status: u16,
    body: String,
}

impl Outcome {
    /// An outcome with a JSON body.
    pub fn json(status: StatusCode, body: &impl Serialize) -> Result<Self, Failure> {
        let body = serde_json::to_string(body).map_err(|error| Failure::internal(error.to_string()))?;
        Ok(Self { status: status.as_u16(), body })
    }

    /// HTTP status.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// JSON text.
    pub fn body(&self) -> &str {
        &self.body
    }

    fn refusal(problem: &Problem) -> Result<Self, Failure> {
        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::json(status, problem)
    }
}

/// The answer to a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The first outcome.
    pub outcome: Outcome,
    /// True if this request was a repetition.
    pub replayed: bool,
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.outcome.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let media_type = if self.outcome.status >= 400 { PROBLEM_MEDIA_TYPE } else { "application/json" };
        let mut response = (status, [(CONTENT_TYPE, media_type)], self.outcome.body).into_response();
        if self.replayed {
            response.headers_mut().insert(HEADER_IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
        }
        response
    }
}

/// A table of outcomes. Clients' keys and messages' ids are apart, so that neither can occupy the other's.
pub(crate) struct Register {
    lock: &'static str,
    find: &'static str,
    insert: &'static str,
    /// Finds the key where the application keeps it, as that of another request.
    elsewhere: Option<&'static str>,
    refusal: fn(&Problem) -> Result<Outcome, Failure>,
}

impl Register {
    /// Outcomes of clients' writes; the application keeps some of their keys itself.
    pub(crate) fn of_clients(elsewhere: &'static str) -> Self {
        Self { elsewhere: Some(elsewhere), ..CLIENT }
    }
}

const CLIENT: Register = Register {
    lock: "SELECT pg_advisory_xact_lock(1684826986, hashtext($1))",
    find: "SELECT request_hash, status, body FROM dujiang_idempotency WHERE key = $1",
    insert: "INSERT INTO dujiang_idempotency (key, request_hash, status, body) VALUES ($1, $2, $3, $4)",
    elsewhere: None,
    refusal: Outcome::refusal,
};

/// Outcomes of messages from other units.
pub(crate) const INBOX: Register = Register {
    lock: "SELECT pg_advisory_xact_lock(1684826987, hashtext($1))",
    find: "SELECT request_hash, status, body FROM dujiang_inbox WHERE key = $1",
    insert: "INSERT INTO dujiang_inbox (key, request_hash, status, body) VALUES ($1, $2, $3, $4)",
    elsewhere: None,
    refusal: crate::message::refused,
};

/// First outcomes of many keys. Planned once, however many there are: so the list is made anew in the statement.
const FIND_ALL: &str = "
    SELECT key, request_hash, status, body FROM dujiang_idempotency
    WHERE key = ANY(ARRAY(SELECT unnest($1::text[])))";
const INSERT_ALL: &str = "
    INSERT INTO dujiang_idempotency (key, request_hash, status, body)
    SELECT * FROM unnest($1::text[], $2::bytea[], $3::integer[], $4::text[])";

/// Business effects after this are undone by a refusal; the lock on the key, taken before it, is not.
const SAVEPOINT: &str = "SAVEPOINT work";
/// Gives a transaction that wrote nothing a commit record, and with it a wait for the sync set: its position in
/// the log is behind the first outcome's.
pub(crate) const MARK: &str = "SELECT pg_logical_emit_message(true, 'dujiang.replay', '')";

pub(crate) async fn once<W: Work<Output = Outcome>>(
    unit: &Unit,
    epoch: Epoch,
    metrics: &Metrics,
    register: &Register,
    key: &RequestKey,
    work: &W,
) -> Result<Reply, Failure> {
    repeated(metrics, || async {
        match in_time(attempt(unit, epoch, register, key, work)).await? {
            Attempt::First(tx, outcome) => {
                let (name, hash, status) = (key.as_str(), key.hash.as_slice(), i32::from(outcome.status));
                tx.commit(&[Call::new(register.insert, &[&name, &hash, &status, &outcome.body])]).await?;
                Ok(Reply { outcome, replayed: false })
            }
            Attempt::Again(tx, outcome) => {
                tx.commit(&[Call::new(MARK, &[])]).await?;
                metrics.replays.inc();
                Ok(Reply { outcome, replayed: true })
            }
        }
    })
    .await
}

/// What remains to be committed.
enum Attempt {
    First(Transaction, Outcome),
    Again(Transaction, Outcome),
}

async fn attempt<W: Work<Output = Outcome>>(
    unit: &Unit,
    epoch: Epoch,
    register: &Register,
    key: &RequestKey,
    work: &W,
) -> Result<Attempt, Failure> {
    let name = key.as_str();
    let named: [&(dyn ToSql + Sync); 1] = [&name];
    let mut opening =
        vec![Call::new(register.lock, &named), Call::new(register.find, &named), Call::new(SAVEPOINT, &[])];
    opening.extend(register.elsewhere.map(|sql| Call::new(sql, &named)));
    let (tx, rows) = match Transaction::begin(unit, epoch, Mode::Write, &opening).await {
        // The only lock asked for so far is the key's.
        Err(Failure::Locked(_)) => {
            let detail = "its outcome is not known yet; send it again a little later";
            return Err(Failure::Refused(Problem::new(Code::IdempotencyInProgress, detail)));
        }
        begun => begun?,
    };
    if let Some(first) = rows.get(1).and_then(|rows| rows.first()) {
        return again(tx, key, first).await;
    }
    if rows.get(3).is_some_and(|rows| !rows.is_empty()) {
        tx.rollback().await;
        return Err(Failure::Refused(RequestKey::reused()));
    }
    let begun = Instant::now();
    let done = work.run(&tx).await;
    took("work", begun);
    match done {
        Ok(outcome) => Ok(Attempt::First(tx, outcome)),
        // A denied caller must not occupy a key.
        Err(Failure::Refused(problem)) if problem.code != Code::Forbidden => {
            tx.back_to_savepoint().await?;
            Ok(Attempt::First(tx, (register.refusal)(&problem)?))
        }
        Err(failure) => {
            tx.rollback().await;
            Err(failure)
        }
    }
}

async fn again(tx: Transaction, key: &RequestKey, first: &Row) -> Result<Attempt, Failure> {
    if first.try_get::<_, &[u8]>(0)? != key.hash {
        tx.rollback().await;
        return Err(Failure::Refused(RequestKey::reused()));
    }
    let status = u16::try_from(first.try_get::<_, i32>(1)?)
        .map_err(|_| Failure::internal("a recorded status is not one"))?;
    Ok(Attempt::Again(tx, Outcome { status, body: first.try_get(2)? }))
}

/// Extractor of a write: its key and its body.
///
/// The body has at most `BYTES_MAX` bytes. A missing one reads as `{}`. The hash the key is bound to covers method, path and the body as it was
/// understood, so that white space and the order of fields do not matter.
pub struct Write<T, const BYTES_MAX: usize = BODY_BYTES_MAX> {
    /// Key and hash.
    pub key: RequestKey,
    /// The body.
    pub body: T,
}

impl<S: Sync, T: DeserializeOwned + Serialize, const BYTES_MAX: usize> FromRequest<S>
    for Write<T, BYTES_MAX>
{
    type Rejection = Rejection;
    async fn from_request(request: Request, _: &S) -> Result<Self, Rejection> {
        let key = stored_key(&request)?;
        let (parts, body) = request.into_parts();
        let body: T = body::json(&parts.headers, body, BYTES_MAX).await?;
        let canonical =
            canonical(&body).map_err(|error| Rejection::new(Code::RequestInvalid, error.to_string()))?;
        let path = parts.uri.path().as_bytes();
        let key = RequestKey::new(key, &[parts.method.as_str().as_bytes(), path, canonical.as_bytes()]);
        Ok(Self { key, body })
    }
}

/// A body's text with the fields of every object in the order of their names.
fn canonical(body: &impl Serialize) -> serde_json::Result<String> {
    let mut value = serde_json::to_value(body)?;
    value.sort_all_objects();
    Ok(value.to_string())
}

/// Extractor of a write whose key is bound to what the application makes of it ([`RequestKey::new`]), not to the request: its
/// key and its body.
pub struct Keyed<T, const BYTES_MAX: usize = BODY_BYTES_MAX> {
    /// The `Idempotency-Key`.
    pub key: String,
    /// The body.
    pub body: T,
}

impl<S: Sync, T: DeserializeOwned, const BYTES_MAX: usize> FromRequest<S> for Keyed<T, BYTES_MAX> {
    type Rejection = Rejection;
    async fn from_request(request: Request, _: &S) -> Result<Self, Rejection> {
        let key = stored_key(&request)?;
        let (parts, body) = request.into_parts();
        Ok(Self { key, body: body::json(&parts.headers, body, BYTES_MAX).await? })
    }
}

/// The `Idempotency-Key` of a request, scoped to the caller if the request is authenticated.
fn stored_key(request: &Request) -> Result<String, Rejection> {
    let key = key_of(request.headers())?;
    Ok(match request.extensions().get::<Arc<Claims>>() {
        Some(claims) => claims.scoped_key(&key),
        None => key,
    })
}

/// The `Idempotency-Key` of a request.
pub(crate) fn key_of(headers: &HeaderMap) -> Result<String, Rejection> {
    let mut values = headers.get_all(HEADER_IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else {
        return Err(Rejection::new(
            Code::IdempotencyKeyMissing,
            "send a fresh Idempotency-Key with every new write",
        ));
    };
    let text = value.to_str().unwrap_or_default();
    if values.next().is_some() {
        return Err(Rejection::new(Code::RequestInvalid, "send one Idempotency-Key"));
    }
    Ok(check_key(text)?.to_owned())
}

/// Refuses what cannot be a key.
pub fn check_key(text: &str) -> Result<&str, Problem> {
    if (1..=KEY_LEN_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(text);
    }
    let detail = format!("an Idempotency-Key has 1 to {KEY_LEN_MAX} visible ASCII characters");
    Err(Problem::new(Code::RequestInvalid, detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_tells_requests_apart() {
        let key = |parts: &[&[u8]]| RequestKey::new("k", parts);
        assert_eq!(key(&[b"POST", b"/a", b"{}"]), key(&[b"POST", b"/a", b"{}"]));
        assert_ne!(key(&[b"POST", b"/a", b"{}"]), key(&[b"POST", b"/a{", b"}"]));
        assert_ne!(key(&[b"PUT", b"/a", b"{}"]), key(&[b"POST", b"/a", b"{}"]));
    }

    #[test]
    fn keys_are_bounded() {
        let of = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(HEADER_IDEMPOTENCY_KEY, HeaderValue::from_bytes(text.as_bytes()).unwrap());
            key_of(&headers).map_err(|rejection| rejection.0.code)
        };
        assert_eq!(of("3f2a-b").unwrap(), "3f2a-b");
        assert!(of(&"k".repeat(KEY_LEN_MAX)).is_ok());
        for bad in ["", "a b", "é", &"k".repeat(KEY_LEN_MAX + 1)] {
            assert_eq!(of(bad), Err(Code::RequestInvalid), "{bad}");
        }
        let missing = key_of(&HeaderMap::new()).unwrap_err();
        assert_eq!(missing.0.code, Code::IdempotencyKeyMissing);
        let mut twice = HeaderMap::new();
        twice.append(HEADER_IDEMPOTENCY_KEY, HeaderValue::from_static("a"));
        twice.append(HEADER_IDEMPOTENCY_KEY, HeaderValue::from_static("b"));
        assert!(key_of(&twice).is_err());
    }
}
