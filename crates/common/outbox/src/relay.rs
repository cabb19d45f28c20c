//! The relay, which delivers the messages of an outbox. One loop sends the queued messages. A second loop runs
//! checkpoints, which record the results and load more messages. A delivery never waits for its result to be recorded.
//!
//! A row can be visible on the primary before it is replicated, and a receiver must never act on a change that a
//! failover can lose. A message therefore enters the queues in only two ways:
//!
//! 1. The transaction that wrote the message proves its own commit, and calls [`Queues::offer`].
//! 2. A checkpoint reads the message from the table, and [`Backend::replicate`] then proves that everything read so far
//!    is replicated.
//!
//! For example, a checkpoint on the primary in chengdu-1 reads message 41 at 10:00:00.000, just as the standbys become
//! unreachable. The proof does not complete, so the relay does not send the message. If chengdu-2 is then promoted
//! without that row, no receiver has seen the lost message.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::checkpoint::{Backlog, Request, Response};
use crate::message::{Attempt, Envelope};
use crate::queues::Queues;

/// The interval between checkpoints under sustained load, and between polls while another process is writing messages.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// The shortest interval between checkpoints. It applies while checkpoints load messages, and to the first checkpoints
/// after a quiet period.
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// How much each message that the relay holds lengthens the interval between checkpoints. A checkpoint examines all of
/// these messages, so expensive checkpoints run less often.
const INTERVAL_PER_MESSAGE: Duration = Duration::from_micros(500);
/// The longest interval between checkpoints under load. Two such intervals stay well below `outbox.late_after()`, after
/// which a delivery needs a row of its own.
const INTERVAL_MAX: Duration = Duration::from_millis(600);
/// The burst allowance of the checkpoint rate limit: how far checkpoints may run ahead of the steady rate of one per
/// `BUSY_INTERVAL`.
const BURST: Duration = Duration::from_secs(2);
/// How often an idle relay reads the sequence to find messages that other processes have written. `NOTIFY` is not used,
/// because it would serialize their commits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the relay runs a checkpoint when nothing seems to have changed. These checkpoints find the retries that an
/// operator has requested.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// The timeout of the relay's database calls. It is longer than a reconfiguration of the sync set, during which commits
/// wait.
const DATABASE_TIMEOUT: Duration = Duration::from_secs(15);

/// A failure that ends the outbox relay: the database did not answer in time, or a checkpoint's JSON does not match
/// this release.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RelayError {
    #[error("the database or its standbys did not respond to the outbox relay in time")]
    Timeout,
    #[error("outbox.checkpoint does not match this release: {0}")]
    Malformed(#[from] serde_json::Error),
}

/// The I/O that a relay needs: one database session, and a way to send messages to their receivers.
pub trait Backend: Sync {
    /// A database failure. Any such error ends the relay.
    type Error: From<RelayError> + Send;

    /// Runs [`crate::LAST_POSITION`] and returns the last sequence number issued to an outbox message. The relay polls
    /// this value to notice new messages.
    fn last_position(&self) -> BoxFuture<'_, Result<i64, Self::Error>>;

    /// Calls the SQL function `outbox.checkpoint`, which records delivery results and loads more messages, with the
    /// JSON `request`, and returns its JSON result. Each call must be a transaction of its own, always in the same
    /// session.
    fn checkpoint(&self, request: String) -> BoxFuture<'_, Result<String, Self::Error>>;

    /// Waits until everything that was visible in the database before this call is proven to be replicated.
    fn replicate(&self) -> BoxFuture<'_, Result<(), Self::Error>>;

    /// Sends one outbox message to its receiver, and returns whether the delivery succeeded. The implementation must
    /// apply its own timeout.
    fn deliver<'a>(&'a self, message: &'a Envelope) -> BoxFuture<'a, Attempt>;

    /// Sends one or more messages in a single request, and returns the result of each message, in order. The
    /// implementation must apply its own timeout. By default, every message is deferred to [`Self::deliver`].
    fn deliver_batch<'a>(&'a self, messages: &'a [Envelope]) -> BoxFuture<'a, Vec<Attempt>> {
        Box::pin(std::future::ready(vec![Attempt::Deferred; messages.len()]))
    }

    /// Called after each checkpoint with the number and age of each destination's pending messages, for example to
    /// export metrics. The backlogs are counted only if the relay's settings ask for it. Does nothing by default.
    fn observe(&self, backlogs: &[Backlog]) {
        let _ = backlogs;
    }
}

/// Delivers the outbox's messages until `stop` completes. Then waits for the requests in flight, and records their
/// results in a last checkpoint.
///
/// # Errors
/// Fails if a database call fails or times out. The caller must then drop both the session and the queues.
pub async fn relay<B: Backend>(
    backend: &B,
    queues: &Queues,
    stop: BoxFuture<'_, ()>,
) -> Result<(), B::Error> {
    let has_stopped = AtomicBool::new(false);
    let sending = async {
        send(backend, queues, stop).await;
        has_stopped.store(true, Ordering::Relaxed);
        queues.wake();
        Ok::<(), B::Error>(())
    };
    tokio::try_join!(sending, record(backend, queues, &has_stopped))?;

    let last = Request {
        total_bytes: 0,
        is_last: true,
        ..queues.report()
    };
    checkpoint(backend, &last).await.map(drop)
}

async fn send<B: Backend>(backend: &B, queues: &Queues, mut stop: BoxFuture<'_, ()>) {
    let mut in_flight = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        let (deliveries, next) = queues.start(now);
        for delivery in deliveries {
            in_flight.push(async move {
                let attempts = match delivery.messages.as_slice() {
                    [message] if !delivery.is_batch => vec![backend.deliver(message).await],
                    messages => backend.deliver_batch(messages).await,
                };
                queues.finish(delivery, attempts, Instant::now());
            });
        }

        tokio::select! {
            Some(()) = in_flight.next() => {}
            () = queues.queued.notified() => {}
            () = sleep_until(next.unwrap_or(now)), if next.is_some() => {}
            () = &mut stop => break,
        }
    }

    while in_flight.next().await.is_some() {}
}

async fn record<B: Backend>(
    backend: &B,
    queues: &Queues,
    has_stopped: &AtomicBool,
) -> Result<(), B::Error> {
    let start = Instant::now();
    let mut last = Response::default();
    let mut due_at = start;
    // The first pruning is delayed, because a relay starts just when a cutover releases the held requests.
    let mut prune_at = start + IDLE_INTERVAL;
    let mut busy_until = start;
    let mut paced_until = start;

    while !has_stopped.load(Ordering::Relaxed) {
        let now = Instant::now();
        let asked_at = SystemTime::now();
        let is_due = now >= due_at
            || !last.is_complete
            || queues.needs_checkpoint()
            || in_time(backend.last_position()).await? != last.issued;

        let mut has_loaded = false;
        let mut interval = INTERVAL_MIN;
        if is_due {
            let prunes = now >= prune_at;
            let request = Request {
                prunes,
                ..queues.report()
            };
            last = checkpoint(backend, &request).await?;
            backend.observe(&last.backlogs);

            let retry_in = last
                .retry_in_ms
                .map_or(IDLE_INTERVAL, Duration::from_millis);
            due_at = Instant::now() + retry_in.min(IDLE_INTERVAL);
            // Recording a failure can add messages, as when a parcel is unpacked.
            if request.has_failures() {
                due_at = now;
            }
            if last.has_expired {
                due_at = now;
            } else if prunes {
                prune_at = now + PRUNE_INTERVAL;
            }

            if !last.queues.iter().any(|queue| queue.has_more) {
                let messages = u32::try_from(request.messages()).unwrap_or(u32::MAX);
                interval = (INTERVAL_PER_MESSAGE * messages).clamp(INTERVAL_MIN, INTERVAL_MAX);
            }

            let loaded = queues.reconcile(request, &mut last);
            if !loaded.is_empty() {
                in_time(backend.replicate()).await?;
                has_loaded = queues.admit(loaded);
            }
        }

        queues.confirm(asked_at);
        if has_loaded {
            busy_until = now + IDLE_INTERVAL;
            sleep_until(now + interval).await;
            continue;
        }

        // A token bucket, in the form of the generic cell rate algorithm (ITU-T I.371).
        paced_until = paced_until.max(now) + BUSY_INTERVAL;
        let pause = (paced_until - now).saturating_sub(BURST);
        sleep_until(now + pause.max(interval)).await;

        let is_busy = now < busy_until || queues.needs_checkpoint();
        let poll_at = now
            + if is_busy {
                BUSY_INTERVAL
            } else {
                POLL_INTERVAL
            };
        let _ = timeout_at(poll_at.min(due_at), queues.changed.notified()).await;
    }

    Ok(())
}

async fn checkpoint<B: Backend>(backend: &B, request: &Request) -> Result<Response, B::Error> {
    let request = serde_json::to_string(request).map_err(RelayError::Malformed)?;
    let response = in_time(backend.checkpoint(request)).await?;
    Ok(serde_json::from_str(&response).map_err(RelayError::Malformed)?)
}

async fn in_time<T, E: From<RelayError>>(call: BoxFuture<'_, Result<T, E>>) -> Result<T, E> {
    timeout(DATABASE_TIMEOUT, call)
        .await
        .map_err(|_| RelayError::Timeout)?
}
