//! Outbox relay: delivers a unit's messages until their outcome is known.
//!
//! An outbox row can be visible before it is replicated, and a receiver must never act on an effect that a
//! failover can lose. Messages are therefore sent only after the later commit that claims them has reached
//! the sync set.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::{DcId, Epoch};
use dujiang_pki::{AllowedPeers, Identity, Role};
use dujiang_routing::slot_of;
use dujiang_service::lock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tokio_postgres::Row;
use uuid::Uuid;

use crate::application::Application;
use crate::delivery::post;
use crate::delivery_queue::{Claimed, DeliveryQueue, Lane};
use crate::failure::Failure;
use crate::housekeeping::{self, Statement};
use crate::message::{Message, MessageOutcome};
use crate::metrics::{DeliveryLabels, Metrics};
use crate::poll_interval::PollInterval;
use crate::session::Session;
use crate::startup::StartError;
use crate::transaction::{self, Mode, Transaction, TransactionBody};
use crate::units::{Unit, Units};

/// Messages per claim.
const CLAIM_MAX: usize = 2_000;
/// Between two claims under load. A delivery costs three commits, which this spreads over more messages.
const CLAIM_INTERVAL: Duration = Duration::from_millis(50);
/// Polling finds retries and messages written by other instances.
const POLL_MIN: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(1);
/// Longer than the receiver's statement and commit timeouts.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Claims messages for 25 s, longer than `DELIVERY_TIMEOUT`. A due time further ahead means that the clock
/// was set back, so it counts as due.
const CLAIM: &str = "
    UPDATE dujiang_outbox SET attempts = attempts + 1, next_attempt = now() + interval '25 seconds'
    WHERE message = ANY(ARRAY(
        SELECT message FROM dujiang_outbox
        WHERE state = 'pending' AND (next_attempt <= now() OR next_attempt > now() + interval '25 seconds')
        ORDER BY next_attempt LIMIT $1
    )) AND state || '' = 'pending'
    RETURNING message, destination, kind, payload, traceparent";
/// Releases the claims of the previous relay.
const RELEASE: &str = "UPDATE dujiang_outbox SET next_attempt = now() WHERE state = 'pending' AND next_attempt > now()";
/// Exponential backoff from 200 ms to about 6 s; the usual cause is a moving unit.
const POSTPONE: &str = "
    UPDATE dujiang_outbox SET next_attempt = now() + interval '100 milliseconds' * 2 ^ least(attempts, 6)
    WHERE message = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND state || '' = 'pending'";
/// The expression on `state` keeps the planner from scanning the index of all pending messages.
const SETTLE: &str = "
    UPDATE dujiang_outbox SET state = 'done', outcome = $2
    WHERE message = ANY(ARRAY(SELECT unnest($1::uuid[]))) AND state || '' = 'pending' RETURNING message";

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
    let client =
        dujiang_pki::http_client(identity, AllowedPeers::roles(&[Role::Gateway]).within(dc))?;
    Ok(client
        .connect_timeout(CONNECT_MAX)
        .timeout(DELIVERY_TIMEOUT)
        .build()?)
}

/// Reports the end of a unit's congestion when its relay stops.
struct Congestion<'a>(&'a Unit);

impl Drop for Congestion<'_> {
    fn drop(&mut self) {
        lock(&self.0.congested).clear();
    }
}

impl<A: Application> Relay<A> {
    /// Runs until the connection is lost or the epoch changes. `session` holds the unit's advisory lock.
    pub(crate) async fn run(self: Arc<Self>, session: &Session) -> Result<(), Failure> {
        self.write(&Statement(RELEASE)).await?;
        tokio::select! {
            result = self.relay(session) => result,
            never = housekeeping::run(&self.unit, self.epoch, &self.metrics) => match never {},
        }
    }

    async fn relay(self: &Arc<Self>, session: &Session) -> Result<(), Failure> {
        let mut queue = DeliveryQueue::default();
        let mut in_flight = JoinSet::new();
        let congestion = Congestion(&self.unit);
        let mut claimed_at = Instant::now();
        let mut next_claim = Instant::now();
        let mut poll = PollInterval::new(POLL_MIN, POLL_MAX);

        while !session.is_closed() {
            if Instant::now() >= next_claim {
                claimed_at = Instant::now();
                let claimed = self.write(&Claim).await?;

                // A full claim means that there may be more.
                next_claim = if claimed.len() == CLAIM_MAX {
                    claimed_at
                } else {
                    claimed_at + poll.after(!claimed.is_empty())
                };

                let starts: Vec<u16> = self.units.slots().values().map(|slot| slot.get()).collect();
                for claimed in claimed {
                    let slot = A::batch_slot(&claimed.message);
                    // Without a slot, the hash at least spreads the messages over the lanes.
                    let key = slot
                        .unwrap_or_else(|| slot_of(claimed.message.to.as_bytes()))
                        .get();
                    queue.push(Lane::new(key, &starts, slot.is_some()), claimed);
                }
            }

            while let Some((lane, batch)) = queue.take() {
                let relay = Arc::clone(self);
                let ids = batch
                    .iter()
                    .map(|claimed| claimed.message.id)
                    .collect::<Vec<_>>();
                in_flight.spawn(async move { (lane, ids, relay.deliver(lane, batch).await) });
            }

            *lock(&congestion.0.congested) = queue.congested();
            tokio::select! {
                Some(finished) = in_flight.join_next() => {
                    let (lane, ids, singles) = finished.map_err(|error| Failure::internal(format!("a delivery failed: {error}")))?;
                    queue.finish(lane, &ids, singles, std::time::Instant::now());
                }
                () = self.unit.wake.notified() => next_claim = next_claim.min(claimed_at + CLAIM_INTERVAL),
                () = sleep_until(next_claim) => {}
            }
        }

        Ok(())
    }

    async fn write<W: TransactionBody>(&self, work: &W) -> Result<W::Output, Failure> {
        transaction::run(&self.unit, self.epoch, Mode::Write, &self.metrics, work).await
    }

    fn count(&self, outcome: &'static str, messages: usize) {
        let labels = DeliveryLabels {
            unit: self.unit.name().to_string(),
            outcome,
        };
        self.metrics
            .deliveries
            .get_or_create(&labels)
            .inc_by(messages as u64);
    }

    /// One attempt: sends, and settles the outcomes that are known. Returns the messages that must be delivered alone.
    async fn deliver(&self, lane: Lane, batch: Vec<Claimed>) -> Vec<Claimed> {
        let spans: Vec<_> = batch
            .iter()
            .filter_map(|claimed| {
                Some((
                    claimed.trace?.begin(),
                    format!("message {}", claimed.message.kind),
                ))
            })
            .collect();

        let parent = spans.first().map(|(span, _)| span.context);
        let attempt = if lane.is_batched {
            let body = format!(
                "[{}]",
                batch
                    .iter()
                    .map(|claimed| claimed.body.as_str())
                    .collect::<Vec<_>>()
                    .join(",")
            );
            post::<Vec<Option<MessageOutcome>>>(
                &self.http,
                &self.units,
                &batch[0].message,
                body,
                parent,
            )
            .await
        } else {
            post(
                &self.http,
                &self.units,
                &batch[0].message,
                batch[0].body.clone(),
                parent,
            )
            .await
            .map(|outcome| vec![Some(outcome)])
        };

        let singles = match attempt {
            Ok(outcomes) if outcomes.len() == batch.len() => self.settle(batch, outcomes).await,
            failed => {
                tracing::debug!(to = batch[0].message.to, error = ?failed.err(), "delivery failed; retrying");
                self.postpone(batch.iter().map(|claimed| claimed.message.id).collect())
                    .await;
                Vec::new()
            }
        };
        for (span, name) in spans {
            tracing::info_span!("message", unit = %self.unit.name()).in_scope(|| span.end(&name));
        }

        singles
    }

    /// Settles the applied messages together, and each other outcome alone, so that one failure affects no other message.
    async fn settle(
        &self,
        batch: Vec<Claimed>,
        outcomes: Vec<Option<MessageOutcome>>,
    ) -> Vec<Claimed> {
        let mut applied = Vec::new();
        let mut others = Vec::new();
        let mut singles = Vec::new();
        for (claimed, outcome) in batch.into_iter().zip(outcomes) {
            match outcome {
                Some(MessageOutcome::Applied) => applied.push(claimed.message),
                Some(outcome) => others.push((claimed.message, outcome)),
                None => singles.push(claimed),
            }
        }

        if applied.len() > 1
            && self
                .write(&Settle {
                    app: &*self.app,
                    messages: &applied,
                    outcome: &MessageOutcome::Applied,
                })
                .await
                .is_ok()
        {
            self.count("applied", applied.len());
        } else {
            others.extend(
                applied
                    .into_iter()
                    .map(|message| (message, MessageOutcome::Applied)),
            );
        }

        for (message, outcome) in others {
            match self
                .write(&Settle {
                    app: &*self.app,
                    messages: std::slice::from_ref(&message),
                    outcome: &outcome,
                })
                .await
            {
                Ok(()) => self.count(
                    if matches!(outcome, MessageOutcome::Rejected { .. }) {
                        "rejected"
                    } else {
                        "applied"
                    },
                    1,
                ),
                Err(error) => {
                    if matches!(error, Failure::Internal { .. } | Failure::Rejected(_)) {
                        tracing::error!(message = %message.id, error = &error as &dyn std::error::Error, "cannot settle");
                    }
                    self.postpone(vec![message.id]).await;
                }
            }
        }

        singles
    }

    async fn postpone(&self, ids: Vec<Uuid>) {
        self.count("unknown", ids.len());
        // If this also fails, the claims expire.
        if let Err(error) = self.write(&Postpone(ids)).await {
            tracing::debug!(%error, "messages not postponed");
        }
    }
}

struct Claim;

impl Claim {
    fn message(row: &Row) -> Result<Claimed, Failure> {
        let message = Message {
            id: row.try_get(0)?,
            to: row.try_get(1)?,
            kind: row.try_get(2)?,
            payload: row.try_get(3)?,
        };
        let body = serde_json::to_string(&message)
            .map_err(|error| Failure::internal(error.to_string()))?;

        Ok(Claimed {
            message,
            body,
            trace: row
                .try_get::<_, Option<&str>>(4)?
                .and_then(|trace| trace.parse().ok()),
        })
    }
}

impl TransactionBody for Claim {
    type Output = Vec<Claimed>;
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        tx.query(CLAIM, &[&i64::try_from(CLAIM_MAX).unwrap_or(i64::MAX)])
            .await?
            .iter()
            .map(Self::message)
            .collect()
    }
}

struct Postpone(Vec<Uuid>);

impl TransactionBody for Postpone {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.query(POSTPONE, &[&self.0]).await.map(drop)
    }
}

/// Settles one message, or several that were applied. Those that are already settled are skipped.
struct Settle<'a, A> {
    app: &'a A,
    messages: &'a [Message],
    outcome: &'a MessageOutcome,
}

impl<A: Application> TransactionBody for Settle<'_, A> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let outcome = serde_json::to_value(self.outcome)
            .map_err(|error| Failure::internal(error.to_string()))?;
        let ids: Vec<Uuid> = self.messages.iter().map(|message| message.id).collect();
        let pending = tx
            .query(SETTLE, &[&ids, &outcome])
            .await?
            .iter()
            .map(|row| row.try_get(0))
            .collect::<Result<HashSet<Uuid>, _>>()?;

        let messages: Vec<&Message> = self
            .messages
            .iter()
            .filter(|message| pending.contains(&message.id))
            .collect();
        match messages[..] {
            [] => Ok(()),
            [message] => self.app.settle(tx, message, self.outcome).await,
            _ => self.app.settle_applied(tx, &messages).await,
        }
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
