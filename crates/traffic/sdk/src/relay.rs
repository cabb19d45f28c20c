//! Connects the outbox relay to a unit's database, to the other units and to the application's settlement.
//!
//! A message between two units takes these steps:
//!
//! 1. A transaction in the sending unit writes the message. Once the commit is proven, the relay receives the message.
//! 2. The relay signs the message with its unit and epoch, and posts it to the gateway, which routes it to the
//!    receiving unit.
//! 3. The receiver applies or rejects the message exactly once, and responds with the outcome. Without an outcome, the
//!    relay retries.
//! 4. The sender *settles* the message: the application completes or compensates its own side in a transaction. A
//!    batched message that was applied skips this step, unless [`Application::needs_settlement`] asks for it.
//!
//! For example, unit-1 commits order 17 at 10:00:00, with a message that asks unit-2 to reserve 3 items. unit-2 has
//! only 2 items and rejects the message, but its response is lost. The relay retries 200 ms later, and unit-2 replays
//! the rejection from its inbox. [`Application::settle`] then cancels order 17 in unit-1.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dujiang_outbox::{
    Attempt, Backend, Backlog, Envelope, LAST_POSITION, Queues, RelayError, Settings,
};
use dujiang_pki::{AllowedPeers, Identity, Role};
use dujiang_types::DcId;
use dujiang_types::error::chain;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio_postgres::types::{FromSqlOwned, Json};
use uuid::Uuid;

use crate::application::Application;
use crate::context::UnitContext;
use crate::delivery::{DeliveryError, post};
use crate::destinations::{has_parcels, is_batched};
use crate::failure::Failure;
use crate::housekeeping::Statement;
use crate::idempotency::FORCE_COMMIT_RECORD;
use crate::message::{Message, MessageOutcome, RelayToken};
use crate::metrics::{DeliveryLabels, UnitLabels};
use crate::session::{BoundStatement, Session};
use crate::startup::StartError;
use crate::trace::Trace;
use crate::transaction::{Transaction, TransactionBody};

/// How long the outbox relay waits for another unit to answer one delivery of messages. It is longer than the
/// receiver's statement and commit timeouts.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(2);

const SETTINGS: Settings = Settings {
    is_batched,
    // Each single delivery takes a database session in the receiver, and then a session here to settle.
    singles_max: 6,
    waiting_max: 4_096,
    // Retries start soon, because the usual cause of a failure is a unit that is moving.
    retry_min_ms: 200,
    retry_max_ms: 6_400,
    // The reconciliation after a restore reads the settled messages.
    retention_s: 30 * 86_400,
    takes_jobs: false,
    measures_backlog: true,
};

/// The statement that runs an outbox checkpoint behind the fence. Its commit needs no replication proof, because losing
/// a checkpoint only repeats deliveries.
const CHECKPOINT: &str =
    "SELECT outbox.checkpoint($1::text::jsonb)::text FROM dujiang.enter($2::text::bigint)";
const SETTLE: &str = "SELECT WHERE outbox.settle($1, $2)";

/// Builds the mutual TLS client with which an instance sends messages and alias lookups to other units. It trusts only
/// the gateways of the data center `dc`.
pub(crate) fn http_client(identity: &Identity, dc: &DcId) -> Result<reqwest::Client, StartError> {
    let client =
        dujiang_pki::http_client(identity, AllowedPeers::roles(&[Role::Gateway]).within(dc))?;
    Ok(client
        .connect_timeout(CONNECT_MAX)
        .timeout(DELIVERY_TIMEOUT)
        .build()?)
}

impl From<RelayError> for Failure {
    fn from(error: RelayError) -> Self {
        match error {
            RelayError::Timeout => Self::unavailable(&error.to_string(), None),
            RelayError::Malformed(_) => Self::internal(error.to_string()),
        }
    }
}

/// Relays a unit's messages until the connection is lost or the epoch changes. `session` holds the unit's advisory lock.
pub(crate) fn run<'a, A: Application>(
    app: &'a A,
    context: &'a UnitContext,
    http: &'a reqwest::Client,
    session: &'a Session,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let pid = scalar(session, BoundStatement::new("SELECT pg_backend_pid()", &[])).await?;
        let queues = Arc::new(Queues::new(SETTINGS));
        let backend = UnitRelay {
            app,
            context,
            http,
            session,
            queues: &queues,
            token: RelayToken { pid },
            labels: UnitLabels {
                unit: context.unit.name().to_string(),
            },
        };

        context
            .unit
            .destinations
            .set_queues(Some(Arc::clone(&queues)));
        dujiang_outbox::relay(&backend, &queues, Box::pin(std::future::pending())).await
    })
}

async fn scalar<T: FromSqlOwned>(
    session: &Session,
    statement: BoundStatement<'_>,
) -> Result<T, Failure> {
    let row = session.query(statement).await?.pop();
    let row = row.ok_or_else(|| Failure::internal("a statement returned no result"))?;
    Ok(row.try_get(0)?)
}

/// Delivers one unit's outbox messages to other units while the unit stays in one epoch, and lets the application act
/// on their outcomes. It connects the generic outbox relay to the unit's database, the gateway and the application.
struct UnitRelay<'a, A> {
    app: &'a A,
    context: &'a UnitContext,
    http: &'a reqwest::Client,
    session: &'a Session,
    queues: &'a Queues,
    token: RelayToken,
    labels: UnitLabels,
}

impl<A> Drop for UnitRelay<'_, A> {
    /// Unregisters the relay's queues and removes its backlog gauges, so that neither congestion nor stale metrics
    /// remain after the unit has moved.
    fn drop(&mut self) {
        self.context.unit.destinations.set_queues(None);
        self.context.metrics.backlog.remove(&self.labels);
        self.context.metrics.backlog_age.remove(&self.labels);
    }
}

impl<A: Application> Backend for UnitRelay<'_, A> {
    type Error = Failure;

    fn last_position(&self) -> BoxFuture<'_, Result<i64, Failure>> {
        Box::pin(scalar(
            self.session,
            BoundStatement::new(LAST_POSITION, &[]),
        ))
    }

    fn checkpoint(&self, request: String) -> BoxFuture<'_, Result<String, Failure>> {
        Box::pin(async move {
            let epoch = self.context.epoch.to_string();
            scalar(
                self.session,
                BoundStatement::new(CHECKPOINT, &[&request, &epoch]),
            )
            .await
        })
    }

    fn replicate(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            self.context
                .write(&Statement(FORCE_COMMIT_RECORD))
                .await
                .map(drop)
        })
    }

    fn deliver<'a>(&'a self, envelope: &'a Envelope) -> BoxFuture<'a, Attempt> {
        Box::pin(async move {
            let body = serde_json::to_string(&Encoded::of(envelope));
            let outcome = match self.send(&[envelope], body).await {
                Ok(outcome) => outcome,
                Err(error) => return self.fail(&error, 1),
            };

            let is_complete = outcome == MessageOutcome::Applied
                && is_batched(&envelope.destination)
                && !A::needs_settlement(kind(envelope));
            if !is_complete && let Err(error) = self.settle(envelope, &outcome).await {
                if matches!(error, Failure::Internal { .. } | Failure::Rejected(_)) {
                    tracing::error!(id = %envelope.id, error = &error as &dyn std::error::Error, "cannot settle");
                }
                return self.fail(&error, 1);
            }

            let is_rejected = matches!(outcome, MessageOutcome::Rejected { .. });
            self.count(if is_rejected { "rejected" } else { "applied" }, 1);
            Attempt::Delivered
        })
    }

    fn deliver_batch<'a>(&'a self, envelopes: &'a [Envelope]) -> BoxFuture<'a, Vec<Attempt>> {
        Box::pin(async move {
            if has_parcels(&envelopes[0].destination) {
                return self.deliver_parcels(envelopes).await;
            }

            // This is a retry, so the receiver's inbox may already have the outcome. A batch would then only defer the
            // message to a second request.
            if let [envelope] = envelopes
                && envelope.attempts > 0
            {
                return vec![self.deliver(envelope).await];
            }

            let applied = match self.send_batch(&envelopes.iter().collect::<Vec<_>>()).await {
                Ok(applied) => applied,
                Err(error) => return vec![self.fail(&error, envelopes.len()); envelopes.len()],
            };

            let settled = self.settle_batch(envelopes, &applied).await;
            let mut attempts = Vec::with_capacity(envelopes.len());
            let mut delivered = 0;
            for (envelope, is_applied) in envelopes.iter().zip(applied) {
                if is_applied
                    && (!A::needs_settlement(kind(envelope)) || settled.contains(&envelope.id))
                {
                    delivered += 1;
                    attempts.push(Attempt::Delivered);
                } else {
                    attempts.push(Attempt::Deferred);
                }
            }

            self.count("applied", delivered);
            attempts
        })
    }

    fn observe(&self, backlogs: &[Backlog]) {
        let count: i64 = backlogs.iter().map(|backlog| backlog.count).sum();
        let age_s = backlogs
            .iter()
            .map(|backlog| backlog.age_s)
            .fold(0, i64::max);

        let metrics = &self.context.metrics;
        metrics.backlog.get_or_create(&self.labels).set(count);
        metrics.backlog_age.get_or_create(&self.labels).set(age_s);
    }
}

impl<A: Application> UnitRelay<'_, A> {
    /// Sends the contents of parcels in one request. A parcel fails unless all of its messages are applied, and the
    /// application's trigger then unpacks the parcel.
    async fn deliver_parcels(&self, parcels: &[Envelope]) -> Vec<Attempt> {
        let messages: Vec<&Envelope> = parcels.iter().flat_map(|parcel| &parcel.contents).collect();
        let mut applied = match self.send_batch(&messages).await {
            Ok(applied) => applied.into_iter(),
            Err(error) => return vec![self.fail(&error, messages.len()); parcels.len()],
        };

        let attempt = |parcel: &Envelope| {
            let count = parcel.contents.len();
            let own = applied.by_ref().take(count);
            if count == 0 || own.filter(|is_applied| *is_applied).count() < count {
                return Attempt::retry("the parcel must be unpacked");
            }

            self.count("applied", count);
            Attempt::Delivered
        };
        parcels.iter().map(attempt).collect()
    }

    /// Sends messages in one request, and returns for each message whether the receiver has applied it.
    async fn send_batch(&self, envelopes: &[&Envelope]) -> Result<Vec<bool>, DeliveryError> {
        if envelopes.is_empty() {
            return Ok(Vec::new());
        }

        let encoded: Vec<_> = envelopes.iter().copied().map(Encoded::of).collect();
        let applied: Vec<bool> = self
            .send(envelopes, serde_json::to_string(&encoded))
            .await?;
        if applied.len() == envelopes.len() {
            Ok(applied)
        } else {
            Ok(vec![false; envelopes.len()])
        }
    }

    /// Posts `body`, the JSON encoding of one or more `envelopes`, to the receiving unit and decodes the response.
    async fn send<T: DeserializeOwned>(
        &self,
        envelopes: &[&Envelope],
        body: serde_json::Result<String>,
    ) -> Result<T, DeliveryError> {
        let mut spans = Vec::new();
        for envelope in envelopes {
            if let Some(trace) = trace(envelope) {
                spans.push((trace.begin(), format!("message {}", kind(envelope))));
            }
        }

        // Each attempt is routed by a different message of the batch, so that one message without a route cannot block
        // the others.
        let attempts = usize::try_from(envelopes[0].attempts).unwrap_or_default();
        let routed = envelopes[attempts % envelopes.len()];
        let parent = spans.first().map(|(span, _)| span.context);
        let origin = self.context.origin(Some(self.queues.deadline_s()));
        let response = post(
            self.http,
            &self.context.units,
            origin,
            routed.id,
            &routed.path,
            body?,
            parent,
        )
        .await;

        for (span, name) in spans {
            tracing::info_span!("message", unit = %self.labels.unit).in_scope(|| span.end(&name));
        }
        response
    }

    async fn settle(&self, envelope: &Envelope, outcome: &MessageOutcome) -> Result<(), Failure> {
        let message = decode(envelope).map_err(|error| Failure::internal(error.to_string()))?;
        let work = Settle {
            app: self.app,
            token: self.token,
            message,
            outcome,
        };
        self.context.write(&work).await
    }

    /// Lets the application settle a batch's messages, which means completing the sender's own side, for the messages
    /// that the receiver has `applied` and whose kind needs that. Returns the IDs of the messages that are now settled;
    /// the set is empty after an error.
    async fn settle_batch(&self, envelopes: &[Envelope], applied: &[bool]) -> HashSet<Uuid> {
        let mut messages = Vec::new();
        for (envelope, is_applied) in envelopes.iter().zip(applied) {
            if *is_applied
                && A::needs_settlement(kind(envelope))
                && let Ok(message) = decode(envelope)
            {
                messages.push(message);
            }
        }
        if messages.is_empty() {
            return HashSet::new();
        }

        let ids: Vec<Uuid> = messages.iter().map(|message| message.id).collect();
        let results = self
            .app
            .settle_batch(self.context, messages, self.token)
            .await;
        ids.into_iter()
            .zip(results.unwrap_or_default())
            .filter_map(|(id, is_settled)| is_settled.then_some(id))
            .collect()
    }

    fn fail(&self, error: &dyn std::error::Error, messages: usize) -> Attempt {
        self.count("unknown", messages);
        Attempt::retry(chain(error))
    }

    fn count(&self, outcome: &'static str, messages: usize) {
        let labels = DeliveryLabels {
            unit: self.labels.unit.clone(),
            outcome,
        };
        self.context
            .metrics
            .deliveries
            .get_or_create(&labels)
            .inc_by(messages as u64);
    }
}

/// A [`Message`] with the stored bytes of its payload, so that every attempt has the same fingerprint.
#[derive(Serialize)]
struct Encoded<'a> {
    id: Uuid,
    to: &'a str,
    kind: &'a str,
    payload: &'a RawValue,
}

impl<'a> Encoded<'a> {
    /// Prepares a stored message for sending. Returns `None` if its body is not JSON; the receiver then refuses only
    /// this message, not the whole batch.
    fn of(envelope: &'a Envelope) -> Option<Self> {
        Some(Self {
            id: envelope.id,
            to: &envelope.path,
            kind: kind(envelope),
            payload: serde_json::from_str(&envelope.body).ok()?,
        })
    }
}

fn kind(envelope: &Envelope) -> &str {
    envelope.kind.as_deref().unwrap_or_default()
}

fn decode(envelope: &Envelope) -> serde_json::Result<Message> {
    Ok(Message {
        id: envelope.id,
        to: envelope.path.clone(),
        kind: kind(envelope).to_owned(),
        payload: serde_json::from_str(&envelope.body)?,
    })
}

fn trace(envelope: &Envelope) -> Option<Trace> {
    #[derive(Deserialize)]
    struct Headers {
        traceparent: Option<String>,
    }

    let headers: Headers = serde_json::from_str(&envelope.headers).ok()?;
    headers.traceparent?.parse().ok()
}

/// The transaction in the sending unit that settles one message: it records the receiver's outcome, and lets the
/// application complete or compensate its own side. It does nothing if the message is already settled.
struct Settle<'a, A> {
    app: &'a A,
    token: RelayToken,
    message: Message,
    outcome: &'a MessageOutcome,
}

impl<A: Application> TransactionBody for Settle<'_, A> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let outcome = Json(self.outcome);
        let statements = [
            self.token.check(),
            BoundStatement::new(SETTLE, &[&self.message.id, &outcome]),
        ];
        let [_, settled] = tx.batch(&statements).await?;
        if settled.is_empty() {
            return Ok(());
        }

        self.app.settle(tx, &self.message, self.outcome).await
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
            let Ok((mut stream, _)) = acceptor.accept(listener.accept().await.unwrap().0).await
            else {
                return false;
            };

            let received = stream
                .read(&mut [0; 1024])
                .await
                .is_ok_and(|bytes| bytes > 0);

            // A client that rejected the certificate has disconnected.
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                .await;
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

        for other in [
            "dc/b/gateway",
            "dc/a/application/shop",
            "dc/a/agent",
            "control",
        ] {
            assert!(
                !delivers_to(&authority, other, &client).await,
                "{other} was sent a message"
            );
        }

        assert!(
            !delivers_to(&TestCa::default(), "dc/a/gateway", &client).await,
            "another authority"
        );
        assert!(
            client
                .post("http://127.0.0.1:9")
                .send()
                .await
                .unwrap_err()
                .is_builder(),
            "in plain text"
        );
    }
}
