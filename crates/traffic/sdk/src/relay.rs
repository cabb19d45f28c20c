//! Outbox relay: delivers a unit's messages until their outcome is known.
//!
//! An outbox row can be visible before it is replicated, and a receiver must never act on an effect that a
//! failover can lose. Messages are therefore sent only after the later commit that claims them has reached
//! the sync set.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::protocol::HEADER_IDEMPOTENCY_KEY;
use dujiang_api::{DcId, Epoch};
use dujiang_pki::{AllowedPeers, Identity, Role};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use tokio::task::JoinSet;
use tokio_postgres::Row;

use crate::application::Application;
use crate::failure::Failure;
use crate::message::{HEADER_SIGNATURE, Message, MessageOutcome};
use crate::metrics::{DeliveryLabels, Metrics, UnitLabels};
use crate::session::Session;
use crate::startup::StartError;
use crate::trace::{Span, TRACEPARENT, Trace};
use crate::transaction::{self, Mode, Transaction, TransactionBody};
use crate::units::{Unit, Units};

/// Concurrent deliveries per unit; below the pool size, because each settles in a transaction.
const IN_FLIGHT_MAX: usize = 12;
/// Polling finds retries and messages written by other instances.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Longer than the receiver's statement and commit timeouts.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(2);
/// Valid responses are a few hundred bytes.
const RESPONSE_BYTES_MAX: u64 = 16 * 1024;
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// Claims messages for 25 s, longer than `DELIVERY_TIMEOUT`. A due time further ahead means that the clock
/// was set back, so it counts as due.
const CLAIM: &str = "
    UPDATE dujiang_outbox SET attempts = attempts + 1, next_attempt = now() + interval '25 seconds'
    WHERE message IN (
        SELECT message FROM dujiang_outbox
        WHERE state = 'pending' AND (next_attempt <= now() OR next_attempt > now() + interval '25 seconds')
        ORDER BY next_attempt LIMIT $1
    )
    RETURNING message, destination, kind, payload, traceparent";
/// Releases the claims of the previous relay.
const RELEASE: &str =
    "UPDATE dujiang_outbox SET next_attempt = now() WHERE state = 'pending' AND next_attempt > now()";
/// Exponential backoff from 200 ms to about 6 s; the usual cause is a moving unit.
const POSTPONE: &str = "
    UPDATE dujiang_outbox SET next_attempt = now() + interval '100 milliseconds' * 2 ^ least(attempts, 6)
    WHERE message = $1 AND state = 'pending'";
const SETTLE: &str = "
    UPDATE dujiang_outbox SET state = 'done', outcome = $2 WHERE message = $1 AND state = 'pending'
    RETURNING message";
/// Idempotency records expire after 30 days. Inbox records never expire.
const CLEAR_OUTCOMES: &str = "
    DELETE FROM dujiang_idempotency WHERE key IN (
        SELECT key FROM dujiang_idempotency WHERE created_at < now() - interval '30 days' LIMIT 1000)";
const CLEAR_OUTBOX: &str = "
    DELETE FROM dujiang_outbox WHERE message IN (
        SELECT message FROM dujiang_outbox
        WHERE created_at < now() - interval '30 days' AND state = 'done' LIMIT 1000)";

/// Relay of one unit under one epoch.
pub(crate) struct Relay<A> {
    pub(crate) app: Arc<A>,
    pub(crate) unit: Arc<Unit>,
    pub(crate) epoch: Epoch,
    pub(crate) units: Units,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) http: reqwest::Client,
}

/// Builds the relay's HTTP client, which trusts only the local gateway.
pub(crate) fn http_client(identity: &Identity, dc: &DcId) -> Result<reqwest::Client, StartError> {
    let client = dujiang_pki::http_client(identity, AllowedPeers::roles(&[Role::Gateway]).within(dc))?;
    Ok(client.connect_timeout(CONNECT_MAX).timeout(DELIVERY_TIMEOUT).build()?)
}

impl<A: Application> Relay<A> {
    /// Runs until the connection is lost or the epoch changes. `lock` holds the unit's advisory lock.
    pub(crate) async fn run(self: Arc<Self>, lock: &Session) -> Result<(), Failure> {
        self.write(&Statement(RELEASE)).await?;
        let mut in_flight = JoinSet::new();
        let mut due = true;
        let mut last_cleanup = tokio::time::Instant::now();
        let pending =
            self.metrics.pending.get_or_create_owned(&UnitLabels { unit: self.unit.name().to_string() });
        while !lock.is_closed() {
            let free = IN_FLIGHT_MAX - in_flight.len();
            if due && free > 0 {
                let claimed = self.write(&Claim { limit: free }).await?;
                // A full batch means that there may be more.
                due = claimed.len() == free;
                for (message, trace) in claimed {
                    in_flight.spawn(Arc::clone(&self).deliver(message, trace));
                }
            }
            pending.set(i64::try_from(in_flight.len()).unwrap_or_default());
            tokio::select! {
                Some(_) = in_flight.join_next() => {}
                () = self.unit.wake.notified() => due = true,
                () = tokio::time::sleep(POLL_INTERVAL) => due = true,
            }
            if last_cleanup.elapsed() > CLEANUP_INTERVAL {
                last_cleanup = tokio::time::Instant::now();
                self.write(&Statement(CLEAR_OUTCOMES)).await?;
                self.write(&Statement(CLEAR_OUTBOX)).await?;
            }
        }
        Ok(())
    }

    async fn write<W: TransactionBody>(&self, work: &W) -> Result<W::Output, Failure> {
        transaction::run(&self.unit, self.epoch, Mode::Write, &self.metrics, work).await
    }

    /// One attempt: send, and settle if the outcome is known.
    async fn deliver(self: Arc<Self>, message: Message, trace: Option<Trace>) {
        let span = trace.map(Trace::begin);
        let attempt = self.attempt(&message, span.as_ref()).await;
        if let Some(span) = span {
            let log = tracing::info_span!("message", unit = %self.unit.name());
            log.in_scope(|| span.end(&format!("message {}", message.kind)));
        }
        let label = match attempt {
            Ok(MessageOutcome::Applied | MessageOutcome::External) => "applied",
            Ok(MessageOutcome::Rejected { .. }) => "rejected",
            Err(error) => {
                tracing::debug!(message = %message.id, to = message.to, %error, "delivery failed; retrying");
                // If this also fails, the claim expires.
                if let Err(error) = self.write(&Postpone(message.id)).await {
                    tracing::debug!(message = %message.id, %error, "message not postponed");
                }
                "unknown"
            }
        };
        let labels = DeliveryLabels { unit: self.unit.name().to_string(), outcome: label };
        self.metrics.deliveries.get_or_create(&labels).inc();
    }

    async fn attempt(&self, message: &Message, span: Option<&Span>) -> Result<MessageOutcome, DeliveryError> {
        let outcome = self.post(message, span).await?;
        self.write(&Settle { app: &*self.app, message, outcome: &outcome }).await.inspect_err(|error| {
            if matches!(error, Failure::Internal { .. } | Failure::Rejected(_)) {
                tracing::error!(message = %message.id, error = error as &dyn std::error::Error, "cannot settle");
            }
        })?;
        Ok(outcome)
    }

    async fn post(&self, message: &Message, span: Option<&Span>) -> Result<MessageOutcome, DeliveryError> {
        let body = serde_json::to_vec(message)?;
        let signature = self.units.secret().sign(&body);
        let url = format!("{}/v1/messages/{}", self.units.mesh().trim_end_matches('/'), message.to);
        let request = self.http.post(url).header(CONTENT_TYPE, "application/json");
        let mut request = request.header(HEADER_IDEMPOTENCY_KEY, message.id.to_string());
        if let Some(span) = span {
            request = request.header(TRACEPARENT, span.context.to_string());
        }
        let response = request.header(HEADER_SIGNATURE, signature).body(body).send().await?;
        let status = response.status();
        // Only a 200 from the receiver is final. Anything else, including gateway errors, is retried.
        if status != StatusCode::OK || response.content_length().is_none_or(|n| n > RESPONSE_BYTES_MAX) {
            return Err(DeliveryError::Status(status));
        }
        Ok(serde_json::from_slice(&response.bytes().await?)?)
    }
}

/// Why an attempt ended without a settled outcome.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    #[error("no response")]
    Http(#[from] reqwest::Error),
    #[error("unexpected status {0}")]
    Status(StatusCode),
    #[error("invalid response body")]
    Malformed(#[from] serde_json::Error),
    #[error(transparent)]
    Database(#[from] Failure),
}

struct Statement(&'static str);

impl TransactionBody for Statement {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(self.0, &[]).await.map(drop)
    }
}

struct Claim {
    limit: usize,
}

impl Claim {
    fn message(row: &Row) -> Result<(Message, Option<Trace>), tokio_postgres::Error> {
        let message = Message {
            id: row.try_get(0)?,
            to: row.try_get(1)?,
            kind: row.try_get(2)?,
            payload: row.try_get(3)?,
        };
        let trace: Option<&str> = row.try_get(4)?;
        Ok((message, trace.and_then(|trace| trace.parse().ok())))
    }
}

impl TransactionBody for Claim {
    /// The messages with their traces.
    type Output = Vec<(Message, Option<Trace>)>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let limit = i64::try_from(self.limit).unwrap_or(i64::MAX);
        let rows = tx.query(CLAIM, &[&limit]).await?;
        Ok(rows.iter().map(Self::message).collect::<Result<_, _>>()?)
    }
}

struct Postpone(uuid::Uuid);

impl TransactionBody for Postpone {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(POSTPONE, &[&self.0]).await.map(drop)
    }
}

struct Settle<'a, A> {
    app: &'a A,
    message: &'a Message,
    outcome: &'a MessageOutcome,
}

impl<A: Application> TransactionBody for Settle<'_, A> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let outcome =
            serde_json::to_value(self.outcome).map_err(|error| Failure::internal(error.to_string()))?;
        let first = tx.query_opt(SETTLE, &[&self.message.id, &outcome]).await?.is_some();
        if first { self.app.settle(tx, self.message, self.outcome).await } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_pki::Acceptor;
    use dujiang_pki::testing::TestCa;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Serves one request as `subject` and returns whether the client sent it.
    async fn delivers_to(authority: &TestCa, subject: &str, client: &reqwest::Client) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let acceptor = Acceptor::new(&authority.identity(subject), AllowedPeers::any()).unwrap();
        let server = tokio::spawn(async move {
            let Ok((mut stream, _)) = acceptor.accept(listener.accept().await.unwrap().0).await else {
                return false;
            };
            let received = stream.read(&mut [0; 1024]).await.is_ok_and(|bytes| bytes > 0);
            // A client that rejected the certificate has disconnected.
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
            let _ = stream.flush().await;
            received
        });
        let delivered = client.post(url).body("payload").send().await.is_ok();
        assert_eq!(server.await.unwrap(), delivered, "{subject}");
        delivered
    }

    #[tokio::test]
    async fn delivers_only_to_local_gateway() {
        let authority = TestCa::default();
        let identity = authority.identity("dc/a/application/shop");
        let client = http_client(&identity, &DcId::new("a").unwrap()).unwrap();
        assert!(delivers_to(&authority, "dc/a/gateway", &client).await);
        for other in ["dc/b/gateway", "dc/a/application/shop", "dc/a/agent", "control"] {
            assert!(!delivers_to(&authority, other, &client).await, "{other} was sent a message");
        }
        assert!(!delivers_to(&TestCa::default(), "dc/a/gateway", &client).await, "another authority");
        assert!(client.post("http://127.0.0.1:9").send().await.unwrap_err().is_builder(), "in plain text");
    }
}
