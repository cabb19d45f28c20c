//! Group commit: executes concurrent requests for a unit in one transaction.
//!
//! On an idle unit a request starts immediately. Under load a batch lingers, to spread its fixed cost over more
//! requests. Several batches can be in flight, so one executes while another waits for replication.
//!
//! Each request gets its own response. A batch that fails with an internal error is bisected to isolate the
//! cause. If a commit's outcome is unknown, so is that of every request in it.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use dujiang_service::lock;
use dujiang_types::{Code, Epoch, UnitId};
use tokio::sync::{Notify, oneshot};
use tokio_postgres::Row;
use tracing::Instrument as _;

use crate::batch_queue::BatchQueue;
use crate::context::UnitContext;
use crate::failure::Failure;
use crate::idempotency::FORCE_COMMIT_RECORD;
use crate::metrics::Metrics;
use crate::session::BoundStatement;
use crate::trace::{Trace, record_span, within};
use crate::transaction::{Mode, RETRIES_MAX, RETRY_DELAY, Transaction, with_timeout};
use crate::units::Unit;

/// How often a batch yields to the scheduler before it starts, so that connections with readable data can enqueue their
/// requests. Yielding costs nothing on an idle instance.
const YIELDS: usize = 3;
/// The most requests of one type that may wait for a batch, per unit; a few seconds of work. Further requests fail as
/// overloaded, without being executed.
const WAITING_MAX: usize = 20_000;
/// How long a request may wait in the batch queue before it fails as overloaded, without being executed. This is
/// reached only if the database hangs.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The logic with which an application executes many concurrent requests of one type in a single transaction (group
/// commit). A [`Batcher`] queues the requests and calls it.
pub trait Batch: Send + Sync + 'static {
    /// One of the requests that a batch executes together, as a handler submits it to a [`Batcher`].
    type Request: Send + Sync + 'static;
    /// The result of one successful request, which its handler receives after the batch has committed.
    type Response: Send + 'static;
    /// The changes that a batch has decided on for all its requests. [`Batch::statements`] turns them into SQL for the
    /// commit.
    type Writes: Send + Sync;
    /// Whether the batches of this type only read, and therefore run in read-only transactions. The default is false.
    const READ_ONLY: bool = false;
    /// Whether a batch of this type can decide without locks, if [`FencedConnection::is_optimistic`] asks for that.
    const CAN_BE_OPTIMISTIC: bool = false;

    /// Emits the request's [`conflict_key`]s. Requests that share a key never run in concurrent batches. This
    /// only avoids lock waits; correctness relies on database locks.
    fn conflict_keys(request: &Self::Request, emit: &mut dyn FnMut(u64));

    /// Evaluates a batch: begins the transaction on `connection`, reads the data, and decides each request in order.
    /// Returns one response per request and the writes to make. The SDK then runs the writes and commits, and only
    /// afterwards sends the responses.
    fn decide(
        &self,
        connection: FencedConnection<'_>,
        requests: &[&Self::Request],
    ) -> impl Future<Output = Result<BatchPlan<Self>, Failure>> + Send;

    /// Turns a batch's accumulated writes into the SQL statements that are pipelined with its commit. Even without any
    /// statement, the commit waits for the sync set, because a response may depend on unreplicated data.
    fn statements(writes: &Self::Writes) -> Vec<BoundStatement<'_>>;

    /// Receives a batch's writes after its commit, and before a batch with the same conflict keys starts.
    fn committed(&self, writes: Self::Writes) {
        drop(writes);
    }
}

/// Hashes the identity of something that a request locks, such as a row's key, into a key for [`Batch::conflict_keys`].
/// Requests with the same key never run in concurrent batches.
pub fn conflict_key(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The result of [`Batch::decide`]: the batch's open transaction, one response for each request, and the writes that
/// the SDK must run and commit.
pub struct BatchPlan<B: Batch + ?Sized> {
    /// The open transaction in which the batch has read its data, and which the SDK commits with the writes.
    pub tx: Transaction,
    /// The response or failure of each of the batch's requests, in the order of the requests.
    pub responses: Vec<Result<B::Response, Failure>>,
    /// The changes that the batch has decided on but not yet executed. The SDK runs them together with the commit.
    pub writes: B::Writes,
}

/// The handle with which a batch begins its transaction in the unit's database. The transaction is fenced: the database
/// rejects it if the epoch under which the requests were routed is outdated.
#[derive(Clone, Copy)]
pub struct FencedConnection<'a> {
    unit: &'a Unit,
    epoch: Epoch,
    mode: Mode,
    /// Whether the batch may wait for row locks. False after a lock timeout: the batch must then skip locked rows, and
    /// fail their requests with [`Failure::not_executed`] and the code `Overloaded`.
    pub wait_for_locks: bool,
    /// Whether the batch may decide from unlocked or remembered rows. Its writes must then fail unless these rows are
    /// unchanged, and the batch is repeated without optimism.
    pub is_optimistic: bool,
}

impl<'a> FencedConnection<'a> {
    /// The unit whose database this connection accesses.
    pub fn unit(self) -> &'a Unit {
        self.unit
    }

    /// The unit's epoch. What a batch remembers about the database holds only within one epoch.
    pub fn epoch(self) -> Epoch {
        self.epoch
    }

    /// Begins the batch's transaction and runs `calls` in the same round trip. Returns the transaction, and the rows of
    /// each statement in order.
    pub async fn begin(
        self,
        calls: &[BoundStatement<'_>],
    ) -> Result<(Transaction, Vec<Vec<Row>>), Failure> {
        Transaction::begin(self.unit, self.epoch, self.mode, calls).await
    }
}

/// Queues an application's requests of one type for each unit, and executes many of them in one database transaction
/// (group commit). Cheap to clone.
pub struct Batcher<B: Batch>(Arc<Inner<B>>);

struct Inner<B: Batch> {
    batch: B,
    lanes: usize,
    queues: Mutex<HashMap<UnitId, Arc<Queue<B>>>>,
}

impl<B: Batch> Clone for Batcher<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: Batch> Batcher<B> {
    /// Creates a batcher that executes requests with `batch`. `lanes` is the maximum number of concurrent batches per
    /// unit.
    pub fn new(batch: B, lanes: usize) -> Self {
        Self(Arc::new(Inner {
            batch,
            lanes,
            queues: Mutex::default(),
        }))
    }

    /// Queues one request for the unit of `context`, and returns its response after its batch has committed. Fails as
    /// not executed if the queue is full.
    pub async fn submit(
        &self,
        context: &UnitContext,
        request: B::Request,
    ) -> Result<B::Response, Failure> {
        let mut responses = self.submit_all(context, vec![request]).await;
        responses
            .pop()
            .unwrap_or_else(|| Err(Failure::internal("the batch returned no response")))
    }

    /// Queues several independent requests for the unit of `context`, and returns one result for each, in order. They
    /// may run in different batches, so some can succeed while others fail.
    pub async fn submit_all(
        &self,
        context: &UnitContext,
        requests: Vec<B::Request>,
    ) -> Vec<Result<B::Response, Failure>> {
        let queue = self.queue(&context.unit);
        let waiting = queue.enqueue(context, requests);
        Lane::begin(&self.0, &queue, &context.metrics);

        let mut responses = Vec::with_capacity(waiting.len());
        for ticket in waiting {
            let response = match ticket {
                // The batch task panicked, possibly during the commit.
                Some(response) => response.await.unwrap_or(Err(Failure::Unknown {
                    reason: "the batch was aborted",
                    source: None,
                })),
                None => Err(Failure::not_executed(
                    Code::Overloaded,
                    "the unit's request queue is full",
                )),
            };
            responses.push(context.count_unknown(response));
        }

        responses
    }

    fn queue(&self, unit: &Unit) -> Arc<Queue<B>> {
        let mut queues = lock(&self.0.queues);
        if let Some(queue) = queues.get(unit.name()) {
            return Arc::clone(queue);
        }

        let queue = Arc::new(Queue {
            state: Mutex::new(BatchQueue::default()),
            changed: Notify::new(),
        });
        queues.insert(unit.name().clone(), Arc::clone(&queue));
        queue
    }
}

/// A request that waits for its batch, with its conflict keys, the unit and epoch under which it was routed, and the
/// channel for its response.
struct Ticket<B: Batch> {
    request: B::Request,
    keys: Vec<u64>,
    unit: Arc<Unit>,
    epoch: Epoch,
    since: Instant,
    /// The request's trace context, under which its time in the queue and its batch are recorded; `None` if the request
    /// is not sampled.
    trace: Option<Trace>,
    response: oneshot::Sender<Result<B::Response, Failure>>,
}

impl<B: Batch> Ticket<B> {
    /// Whether two queued requests can run in the same batch, which requires that they were routed under the same epoch
    /// and the same version of the unit's entry.
    fn is_compatible(&self, other: &Self) -> bool {
        // A reloaded units file may give the same unit another database or other slots.
        self.epoch == other.epoch && Arc::ptr_eq(&self.unit, &other.unit)
    }

    fn respond(self, response: Result<B::Response, Failure>) {
        // The client may have disconnected.
        let _ = self.response.send(response);
    }
}

type Receiver<A> = oneshot::Receiver<Result<A, Failure>>;

/// The requests of one type that wait to be executed in a batch for one unit, with a signal for the task that starts
/// the next batch.
struct Queue<B: Batch> {
    state: Mutex<BatchQueue<Ticket<B>>>,
    /// Notified when the wait for more requests may end early, because the queue has filled or a batch has ended.
    changed: Notify,
}

impl<B: Batch> Queue<B> {
    fn state(&self) -> MutexGuard<'_, BatchQueue<Ticket<B>>> {
        lock(&self.state)
    }

    /// Adds the requests to the unit's queue. Returns, for each request in order, the receiver of its response, or
    /// `None` if the queue was full and the request was not added.
    fn enqueue(
        &self,
        context: &UnitContext,
        requests: Vec<B::Request>,
    ) -> Vec<Option<Receiver<B::Response>>> {
        let tickets = requests.into_iter().map(|request| {
            let (response, receiver) = oneshot::channel();
            let mut keys = Vec::new();
            B::conflict_keys(&request, &mut |key| keys.push(key));

            let unit = Arc::clone(&context.unit);
            let epoch = context.epoch;
            let since = Instant::now();
            let trace = Trace::current();
            (
                Ticket {
                    request,
                    keys,
                    unit,
                    epoch,
                    since,
                    trace,
                    response,
                },
                receiver,
            )
        });

        // Compute the keys before taking the lock.
        let tickets: Vec<_> = tickets.collect();
        let mut state = self.state();
        let enter = |(ticket, receiver)| {
            if state.waiting.len() >= WAITING_MAX {
                return None;
            }
            state.waiting.push_back(ticket);
            Some(receiver)
        };

        tickets.into_iter().map(enter).collect()
    }

    /// Claims the job of starting the unit's next batch. Returns true if requests wait, fewer than `lanes` batches run,
    /// and no other task has that job. Also wakes the task that has the job, if enough requests now wait.
    fn try_schedule(&self, lanes: usize) -> bool {
        let mut state = self.state();
        if state.is_scheduled && state.is_filled() {
            self.changed.notify_one();
        }
        state.try_schedule(lanes)
    }

    fn delay(&self) -> Option<Duration> {
        self.state().delay(Instant::now())
    }

    /// Delays the start of the next batch briefly, so that more requests can join it. Returns when the delay that suits
    /// the current load is over, or enough requests wait.
    async fn linger(&self) {
        while let Some(delay) = self.delay() {
            if tokio::time::timeout(delay, self.changed.notified())
                .await
                .is_err()
            {
                break;
            }
        }

        for _ in 0..YIELDS {
            tokio::task::yield_now().await;
        }
    }

    fn take(&self, lanes: usize) -> Option<Vec<Ticket<B>>> {
        self.state()
            .take(lanes, |ticket| &ticket.keys, Ticket::is_compatible)
    }
}

/// Removes adjacent entries of the same trace from a batch's list of traces and queueing times, so that a bulk request
/// gets one span and not one per item. The items of a bulk request are adjacent in the queue.
fn dedup_traces(entries: impl Iterator<Item = (Trace, Instant)>) -> Vec<(Trace, Instant)> {
    let mut requests: Vec<_> = entries.collect();
    requests.dedup_by_key(|(trace, _)| *trace);
    requests
}

/// A batch in flight. Dropping the lane, even in a panic, releases its conflict keys and starts the next batch.
struct Lane<B: Batch> {
    batcher: Arc<Inner<B>>,
    queue: Arc<Queue<B>>,
    metrics: Arc<Metrics>,
    keys: Vec<u64>,
}

impl<B: Batch> Drop for Lane<B> {
    fn drop(&mut self) {
        self.queue.state().release(&self.keys);
        self.queue.changed.notify_one();
        Self::begin(&self.batcher, &self.queue, &self.metrics);
    }
}

impl<B: Batch> Lane<B> {
    /// Schedules a unit's waiting requests in a background task, which waits briefly for more requests and then starts
    /// as many batches as may run concurrently. Does nothing if such a task exists, no request waits, or the limit of
    /// concurrent batches is reached.
    fn begin(batcher: &Arc<Inner<B>>, queue: &Arc<Queue<B>>, metrics: &Arc<Metrics>) {
        // There is no runtime during shutdown.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if !queue.try_schedule(batcher.lanes) {
            return;
        }

        let batcher = Arc::clone(batcher);
        let queue = Arc::clone(queue);
        let metrics = Arc::clone(metrics);
        runtime.spawn(async move {
            queue.linger().await;

            queue.state().is_scheduled = false;
            while let Some(tickets) = queue.take(batcher.lanes) {
                let keys = tickets
                    .iter()
                    .flat_map(|ticket| ticket.keys.iter().copied())
                    .collect();
                let batcher = Arc::clone(&batcher);
                let queue = Arc::clone(&queue);
                let lane = Self {
                    batcher,
                    queue,
                    metrics: Arc::clone(&metrics),
                    keys,
                };

                tokio::spawn(async move { lane.run(tickets).await });
            }
        });
    }

    async fn run(&self, tickets: Vec<Ticket<B>>) {
        let (expired, tickets): (Vec<_>, Vec<_>) = tickets
            .into_iter()
            .partition(|ticket| ticket.since.elapsed() > WAIT_MAX);
        for ticket in expired {
            ticket.respond(Err(Failure::not_executed(
                Code::Overloaded,
                "timed out waiting for the database",
            )));
        }

        let Some(first) = tickets.first() else { return };
        let waited = dedup_traces(
            tickets
                .iter()
                .filter_map(|ticket| Some((ticket.trace?, ticket.since))),
        );
        let traces: Vec<Trace> = waited.iter().map(|(trace, _)| *trace).collect();
        let log = if traces.is_empty() {
            tracing::Span::none()
        } else {
            tracing::info_span!("batch", unit = %first.unit.name())
        };

        let settled = async {
            for (trace, since) in &waited {
                trace.record_child("queue", *since);
            }
            self.execute(tickets).await;
        };
        let start = Instant::now();
        within(traces, settled.instrument(log)).await;
        self.queue.state().linger.record_duration(start.elapsed());
    }

    /// Runs a batch and sends every request its response. Retries after a conflict, and after a lock timeout runs again
    /// without waiting for locks. After an internal error or repeated conflicts, splits the batch in halves, so that
    /// only the request at fault fails.
    async fn execute(&self, tickets: Vec<Ticket<B>>) {
        let mut retries = 0;
        let mut wait_for_locks = true;
        let mut is_optimistic = B::CAN_BE_OPTIMISTIC && self.queue.state().optimism.admit();
        loop {
            self.metrics
                .batches
                .observe(f64::from(u32::try_from(tickets.len()).unwrap_or(u32::MAX)));
            match self.attempt(&tickets, wait_for_locks, is_optimistic).await {
                Ok(responses) => {
                    return tickets
                        .into_iter()
                        .zip(responses)
                        .for_each(|(ticket, response)| ticket.respond(response));
                }
                Err(Failure::Conflict(_) | Failure::Internal { .. }) if is_optimistic => {
                    is_optimistic = false;
                    self.metrics.retries.inc();
                    self.queue.state().optimism.record_failure();
                }
                Err(Failure::Conflict(error)) if retries < RETRIES_MAX => {
                    retries += 1;
                    self.metrics.retries.inc();
                    tracing::debug!(%error, retries, "retrying the batch");
                    tokio::time::sleep(RETRY_DELAY * retries).await;
                }
                // Skip locked rows, so that only the requests that need them fail.
                Err(Failure::LockTimeout(_)) if wait_for_locks => {
                    wait_for_locks = false;
                    is_optimistic = false;
                }
                Err(Failure::Conflict(_) | Failure::Internal { .. }) if tickets.len() > 1 => {
                    return self.bisect(tickets).await;
                }
                Err(failure) => {
                    if tickets.len() > 1 {
                        tracing::warn!(
                            error = &failure as &dyn std::error::Error,
                            requests = tickets.len(),
                            "batch failed"
                        );
                    }

                    let shared = failure.duplicate();
                    return tickets
                        .into_iter()
                        .for_each(|ticket| ticket.respond(Err(shared.duplicate())));
                }
            }
        }
    }

    fn bisect<'a>(
        &'a self,
        mut tickets: Vec<Ticket<B>>,
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async move {
            let second = tickets.split_off(tickets.len() / 2);
            self.execute(tickets).await;
            self.execute(second).await;
        })
    }

    async fn attempt(
        &self,
        tickets: &[Ticket<B>],
        wait_for_locks: bool,
        is_optimistic: bool,
    ) -> Result<Vec<Result<B::Response, Failure>>, Failure> {
        let Some(Ticket { unit, epoch, .. }) = tickets.first() else {
            return Ok(Vec::new());
        };

        let mode = if B::READ_ONLY {
            Mode::Read
        } else {
            Mode::Write
        };
        let requests: Vec<&B::Request> = tickets.iter().map(|ticket| &ticket.request).collect();
        let connection = FencedConnection {
            unit,
            epoch: *epoch,
            mode,
            wait_for_locks,
            is_optimistic,
        };

        let start = Instant::now();
        let plan = with_timeout(self.batcher.batch.decide(connection, &requests)).await;
        record_span("decide", start);

        let BatchPlan {
            tx,
            responses,
            writes,
        } = plan?;
        if responses.len() != tickets.len() {
            return Err(Failure::internal(
                "a batch must return one response per request",
            ));
        }

        let mut calls = B::statements(&writes);
        if calls.is_empty() && responses.iter().all(Result::is_err) {
            tx.rollback().await?;
            return Ok(responses);
        }

        if calls.is_empty() && !B::READ_ONLY {
            calls.push(BoundStatement::new(FORCE_COMMIT_RECORD, &[]));
        }

        tx.commit(&calls).await.map_err(|failure| match failure {
            // The writes of an optimistic batch give way early, so the batch has not had its turn yet.
            Failure::LockTimeout(error) if is_optimistic => Failure::Conflict(error),
            failure => failure,
        })?;

        drop(calls);
        self.batcher.batch.committed(writes);
        Ok(responses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bulk_request_is_traced_once() {
        let of = |id: u8| {
            format!("00-{id:032x}-b7ad6b7169203331-01")
                .parse::<Trace>()
                .unwrap()
        };
        let first = Instant::now();
        let second = Instant::now();
        let waited = dedup_traces(
            [
                (of(1), first),
                (of(1), second),
                (of(1), second),
                (of(2), second),
            ]
            .into_iter(),
        );

        assert_eq!(waited, [(of(1), first), (of(2), second)]);
    }
}
