//! Receives messages from other units: verifies their signature and applies each exactly once.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use dujiang_api::Code;
use dujiang_api::import::is_alias;
use http::{HeaderMap, StatusCode};

use crate::application::Application;
use crate::body;
use crate::context::UnitContext;
use crate::extract::key_of;
use crate::failure::Failure;
use crate::idempotency::{self, INBOX, Reply, RequestKey, StoredResponse};
use crate::message::{HEADER_SIGNATURE, Message, MessageOutcome};
use crate::problem::Rejection;
use crate::transaction::{Transaction, TransactionBody};
use crate::units::Unit;

struct Receive<'a, A> {
    app: &'a A,
    unit: &'a Unit,
    message: &'a Message,
}

impl<A: Application> TransactionBody for Receive<'_, A> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        self.app.receive(tx, self.unit, self.message).await?;
        StoredResponse::json(StatusCode::OK, &MessageOutcome::Applied)
    }
}

/// `POST /v1/messages/{to}`.
pub(crate) async fn receive<A: Application>(
    State(app): State<Arc<A>>,
    context: UnitContext,
    axum::extract::Path(to): axum::extract::Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<Reply, Rejection> {
    let bytes = body::read(body, body::BODY_BYTES_MAX).await?;
    let signature = headers.get(HEADER_SIGNATURE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if !context.units.secret().verify(&bytes, signature) {
        return Err(Rejection::new(Code::RequestInvalid, "the message signature is missing or invalid"));
    }
    let message: Message = serde_json::from_slice(&bytes)
        .map_err(|error| Rejection::new(Code::RequestInvalid, format!("invalid message: {error}")))?;
    let key = key_of(&headers)?;
    // The gateway replaces an alias in the path by its key.
    if key != message.id.to_string() || to != message.to && !is_alias(&message.to, to.len()) {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "the path or Idempotency-Key does not match the message",
        ));
    }
    let (key, message) = (RequestKey::new(key, &[&bytes]), Message { to, ..message });
    let work = Receive { app: &*app, unit: context.unit(), message: &message };
    let reply = idempotency::once(&context.unit, context.epoch, &context.metrics, &INBOX, &key, &work).await;
    Ok(context.count_unknown(reply)?)
}
