//! Receives messages from other units: verifies their signature and applies each exactly once.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use dujiang_api::Code;
use dujiang_api::import::is_alias;
use http::{HeaderMap, StatusCode};
use serde_json::value::RawValue;

use crate::application::Application;
use crate::body;
use crate::context::UnitContext;
use crate::extract::key_of;
use crate::failure::Failure;
use crate::idempotency::{self, FORCE_COMMIT_RECORD, INBOX, Reply, RequestKey, StoredResponse};
use crate::message::{DELIVERY_BYTES_MAX, HEADER_SIGNATURE, Message, MessageOutcome};
use crate::problem::Rejection;
use crate::session::BoundStatement;
use crate::transaction::{Transaction, TransactionBody};
use crate::units::Unit;

/// The subquery hides the array's length from the planner, so one generic plan serves all batch sizes.
const FIND_ALL: &str = "SELECT key, request_hash, body FROM dujiang_inbox WHERE key = ANY(ARRAY(SELECT unnest($1::text[])))";
const INSERT_ALL: &str = "
    INSERT INTO dujiang_inbox (key, request_hash, body, status) SELECT *, 200 FROM unnest($1::text[], $2::bytea[], $3::text[])";

struct Receive<'a, A> {
    app: &'a A,
    unit: &'a Unit,
    message: &'a Message,
}

impl<A: Application> TransactionBody for Receive<'_, A> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        if self.message.is_expired() {
            return Err(Failure::not_executed(
                Code::UnitUnavailable,
                "the message is older than the inbox's records",
            ));
        }

        self.app.receive(tx, self.unit, self.message).await?;
        StoredResponse::json(StatusCode::OK, &MessageOutcome::Applied)
    }
}

/// Applies the new messages of a batch, and replays the outcomes of the others.
///
/// It locks no key. A concurrent delivery of the same message violates the primary key, and its transaction is retried.
struct ReceiveBatch<'a, A> {
    app: &'a A,
    unit: &'a Unit,
    messages: Vec<(RequestKey, Message)>,
}

impl<A: Application> TransactionBody for ReceiveBatch<'_, A> {
    type Output = Vec<Option<MessageOutcome>>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let malformed = |error: serde_json::Error| {
            Failure::internal(format!("malformed message outcome: {error}"))
        };
        let keys: Vec<&str> = self.messages.iter().map(|(key, _)| key.as_str()).collect();
        let rows = tx.query(FIND_ALL, &[&keys]).await?;
        let stored = rows
            .iter()
            .map(|row| Ok((row.try_get(0)?, (row.try_get(1)?, row.try_get(2)?))));
        let stored: HashMap<&str, (&[u8], &str)> = stored.collect::<Result<_, Failure>>()?;
        let mut outcomes = vec![None; keys.len()];
        let mut new = Vec::new();
        let mut seen = HashSet::new();

        for (index, (key, message)) in self.messages.iter().enumerate() {
            match stored.get(key.as_str()) {
                Some((hash, body)) if *hash == key.hash() => {
                    outcomes[index] = Some(serde_json::from_str(body).map_err(malformed)?);
                }
                None if !message.is_expired() && seen.insert(message.id) => new.push(index),
                _ => {}
            }
        }

        let messages: Vec<&Message> = new.iter().map(|index| &self.messages[*index].1).collect();
        let decided = self.app.receive_batch(tx, self.unit, &messages).await?;
        if decided.len() != new.len() {
            return Err(Failure::internal(
                "a batch must return one outcome per message",
            ));
        }

        let mut names = Vec::new();
        let mut hashes = Vec::new();
        let mut bodies = Vec::new();
        for (index, outcome) in new
            .into_iter()
            .zip(decided)
            .filter_map(|(index, outcome)| Some((index, outcome?)))
        {
            names.push(keys[index]);
            hashes.push(self.messages[index].0.hash());
            bodies.push(serde_json::to_string(&outcome).map_err(malformed)?);
            outcomes[index] = Some(outcome);
        }

        // A replay, too, must wait for the sync set.
        let record = if names.is_empty() {
            BoundStatement::new(FORCE_COMMIT_RECORD, &[])
        } else {
            BoundStatement::new(INSERT_ALL, &[&names, &hashes, &bodies])
        };
        tx.write_all(&[record]).await?;

        Ok(outcomes)
    }
}

fn invalid(error: impl std::fmt::Display) -> Rejection {
    Rejection::new(Code::RequestInvalid, format!("invalid message: {error}"))
}

/// Each element has the bytes, and thus the fingerprint, that the message has when it is delivered alone.
async fn receive_batch<A: Application>(
    app: &A,
    context: &UnitContext,
    bytes: &[u8],
) -> Result<Reply, Rejection> {
    let parse = |element: &RawValue| {
        let message: Message = serde_json::from_str(element.get()).map_err(invalid)?;
        Ok::<_, Rejection>((
            RequestKey::new(message.id.to_string(), &[element.get().as_bytes()]),
            message,
        ))
    };
    let elements: Vec<&RawValue> = serde_json::from_slice(bytes).map_err(invalid)?;
    let work = ReceiveBatch {
        app,
        unit: context.unit(),
        messages: elements.into_iter().map(parse).collect::<Result<_, _>>()?,
    };

    let outcomes = match context.write(&work).await {
        // One message is the cause, and delivering them alone isolates it.
        Err(
            Failure::Internal { .. }
            | Failure::Rejected(_)
            | Failure::Conflict(_)
            | Failure::LockTimeout(_),
        ) => vec![None; work.messages.len()],
        result => result?,
    };

    Ok(Reply {
        outcome: StoredResponse::json(StatusCode::OK, &outcomes)?,
        replayed: false,
    })
}

/// `POST /v1/messages/{to}`, with one message or an array of them. The response to an array is one outcome or `null` for each.
pub(crate) async fn receive<A: Application>(
    State(app): State<Arc<A>>,
    context: UnitContext,
    axum::extract::Path(to): axum::extract::Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Rejection> {
    let bytes = body::read(body, DELIVERY_BYTES_MAX).await?;
    let signature = headers
        .get(HEADER_SIGNATURE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    if !context.units.secret().verify(&bytes, signature) {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "the message signature is missing or invalid",
        ));
    }

    if bytes.starts_with(b"[") {
        return receive_batch(&*app, &context, &bytes).await;
    }

    let message: Message = serde_json::from_slice(&bytes).map_err(invalid)?;
    let key = key_of(&headers)?;

    // The gateway replaces an alias in the path by its key.
    if key != message.id.to_string() || to != message.to && !is_alias(&message.to, to.len()) {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "the path or Idempotency-Key does not match the message",
        ));
    }

    let key = RequestKey::new(key, &[&bytes]);
    let message = Message { to, ..message };
    let work = Receive {
        app: &*app,
        unit: context.unit(),
        message: &message,
    };
    let reply = idempotency::once(
        &context.unit,
        context.epoch,
        &context.metrics,
        &INBOX,
        &key,
        &work,
    )
    .await;

    Ok(context.count_unknown(reply)?)
}
