//! The messages that a relay holds in memory. Each destination has its own queue, so that a slow destination does not
//! delay the others.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::mem::take;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::Notify;
use tokio::time::Instant;
use uuid::Uuid;

use crate::checkpoint::{FailedAttempt, QueueReport, Request, Response, Settings};
use crate::message::{Attempt, Envelope};

/// The most messages in one request, and thus in one parcel.
pub const BATCH_MESSAGES_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// The maximum number of concurrent batches per destination. If a round trip and a commit between regions take 100 ms,
/// eight full batches carry 20,000 messages a second.
const BATCHES_MAX: usize = 8;
/// How long the next batch waits to collect more messages while another batch to the same destination is in flight. A
/// full batch does not wait.
const LINGER: Duration = Duration::from_millis(25);
/// The memory limit for the queued messages of one destination; `TOTAL_BYTES_MAX` is the limit for all destinations.
/// Further messages wait in the table.
const QUEUE_BYTES_MAX: usize = 4 << 20;
const TOTAL_BYTES_MAX: usize = 64 << 20;
/// The number of undelivered messages at which a destination counts as congested. The limit is high enough to absorb
/// the messages that accumulate while the destination fails over.
const BACKLOG_MAX: usize = 10_000;
/// A destination also counts as congested if deliveries have succeeded for this long while more than a full batch kept
/// waiting: messages then arrive faster than the destination accepts them.
const STANDING_MAX: Duration = Duration::from_secs(2);
/// How long a relay's requests stay valid after the database last answered the relay. A restore waits longer than this
/// for requests in flight, so a message that the restore discards cannot arrive afterwards.
const VALIDITY: Duration = Duration::from_secs(25);

/// The outbox messages that the relay sends to one destination in one request: a batch, or a single message.
#[derive(Debug)]
pub(crate) struct Delivery {
    destination: String,
    pub(crate) messages: Vec<Envelope>,
    pub(crate) is_batch: bool,
}

#[derive(Debug, Default)]
struct Queue {
    batchable: VecDeque<Envelope>,
    singles: VecDeque<Envelope>,
    batches_in_flight: usize,
    singles_in_flight: usize,
    /// The total size of the messages that are waiting or in flight.
    bytes: usize,
    /// The IDs of the messages whose result no checkpoint has recorded yet. The value is true once the delivery attempt
    /// has ended.
    held: HashMap<Uuid, bool>,
    delivered: Vec<Uuid>,
    failed: Vec<FailedAttempt>,
    /// Whether the table has messages that did not fit into this queue. While that is so, new messages also wait in the
    /// table, so that they cannot starve the older messages.
    is_behind: bool,
    /// The number of this destination's messages that were still undelivered at the last checkpoint.
    backlog: usize,
    lingers_until: Option<Instant>,
    /// The time since which every finished request has left more than a full batch waiting; `None` if the queue keeps
    /// up.
    standing_since: Option<Instant>,
    finished_at: Option<Instant>,
}

impl Queue {
    fn waiting(&self) -> usize {
        self.batchable.len() + self.singles.len()
    }

    /// Whether at least `count` messages are waiting, including the contents of parcels.
    fn has_waiting(&self, count: usize) -> bool {
        hold_at_least(self.batchable.iter().chain(&self.singles), count)
    }

    /// Queues a message unless the queue already holds its ID. Returns whether the message was added.
    fn push(&mut self, message: Envelope, settings: &Settings) -> bool {
        if self.held.contains_key(&message.id) {
            return false;
        }

        self.held.insert(message.id, false);
        self.bytes += message.size();
        if (settings.is_batched)(&message.destination) {
            self.batchable.push_back(message);
        } else {
            self.singles.push_back(message);
        }
        true
    }

    /// The time at which the next batch can be sent. `None` if no message is waiting, or if a batch in flight must
    /// finish first.
    fn batch_due(&self, now: Instant) -> Option<Instant> {
        if self.batchable.is_empty() || self.batches_in_flight == BATCHES_MAX {
            None
        } else if self.batches_in_flight == 0 || self.has_full_batch() {
            Some(now)
        } else {
            self.lingers_until
        }
    }

    fn has_full_batch(&self) -> bool {
        hold_at_least(self.batchable.iter(), BATCH_MESSAGES_MAX)
    }

    fn take_batch(&mut self, now: Instant) -> Vec<Envelope> {
        let mut bytes = 0;
        let mut messages = 0;
        let fitting = self.batchable.iter().take_while(|message| {
            bytes += message.size();
            messages += message.count();
            bytes <= BATCH_BYTES_MAX && messages <= BATCH_MESSAGES_MAX
        });
        let count = fitting.count().max(1);

        self.batches_in_flight += 1;
        self.lingers_until = Some(now + LINGER);
        self.batchable.drain(..count).collect()
    }

    fn record(&mut self, message: &Envelope, attempt: Attempt) {
        self.bytes -= message.size();
        self.held.insert(message.id, true);

        let (reason, is_final) = match attempt {
            Attempt::Delivered => {
                self.delivered.push(message.id);
                return;
            }
            Attempt::Deferred => ("the receiver gave no outcome".to_owned(), false),
            // PostgreSQL's text cannot contain NUL.
            Attempt::Failed { reason, is_final } => (reason.replace('\0', " "), is_final),
        };
        self.failed.push(FailedAttempt {
            id: message.id,
            attempts: message.attempts.saturating_add(1).max(1),
            reason,
            is_final,
        });
    }

    fn is_congested(&self) -> bool {
        let standing = self.standing_since.zip(self.finished_at);
        self.backlog >= BACKLOG_MAX
            || standing.is_some_and(|(since, last)| last - since >= STANDING_MAX)
    }
}

/// The in-memory message queues of one relay.
///
/// The queues must not outlive the relay's database session. A restore ends all sessions, and may discard both the
/// messages and the effects of their deliveries, so the content of older queues cannot be trusted.
#[derive(Debug)]
pub struct Queues {
    settings: Settings,
    by_destination: Mutex<BTreeMap<String, Queue>>,
    deadline_s: AtomicU64,
    /// Wakes the sending loop when there may be messages to send.
    pub(crate) queued: Notify,
    /// Wakes the checkpoint loop when there may be results to record or messages to load.
    pub(crate) changed: Notify,
}

impl Queues {
    /// Creates empty queues for a relay whose database session has just been opened. Each new session needs new queues.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            by_destination: Mutex::default(),
            deadline_s: AtomicU64::new(deadline_after(SystemTime::now())),
            queued: Notify::new(),
            changed: Notify::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Queue>> {
        self.by_destination
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues newly committed messages directly, which saves reading them from the table. Messages that do not fit are
    /// loaded by a later checkpoint.
    ///
    /// The caller must already have proven that the commit of the messages is replicated.
    pub fn offer(&self, messages: Vec<Envelope>) {
        let mut queues = self.lock();
        let has_room = free_bytes(&queues) > 0;

        for message in messages {
            let queue = queues.entry(message.destination.clone()).or_default();
            queue.is_behind |= !has_room
                || queue.waiting() >= self.settings.waiting_max
                || queue.bytes >= QUEUE_BYTES_MAX;
            if queue.is_behind {
                self.changed.notify_one();
            } else {
                queue.push(message, &self.settings);
            }
        }
        self.queued.notify_one();
    }

    /// The Unix time, in seconds, after which gateways must not forward this relay's requests. The deadline keeps a
    /// relay or gateway that was frozen from delivering old messages when it resumes.
    pub fn deadline_s(&self) -> u64 {
        self.deadline_s.load(Ordering::Relaxed)
    }

    /// Records that the database has answered a statement that was sent after `asked_at`. The relay's requests may then
    /// be forwarded until 25 seconds after that time; see [`Self::deadline_s`].
    pub(crate) fn confirm(&self, asked_at: SystemTime) {
        self.deadline_s
            .store(deadline_after(asked_at), Ordering::Relaxed);
    }

    /// Wakes the relay, so that it checks the outbox table for new messages before its next regular poll.
    pub fn wake(&self) {
        self.changed.notify_one();
    }

    /// Whether so many messages wait for `destination` that the application should refuse to create more.
    pub fn is_congested(&self, destination: &str) -> bool {
        self.lock()
            .get(destination)
            .is_some_and(Queue::is_congested)
    }

    /// Removes and returns the deliveries that can be sent now. Also returns the earliest time at which a batch that is
    /// still filling becomes due.
    pub(crate) fn start(&self, now: Instant) -> (Vec<Delivery>, Option<Instant>) {
        let mut queues = self.lock();
        let mut deliveries = Vec::new();

        for (destination, queue) in &mut *queues {
            while queue.batch_due(now).is_some_and(|due| due <= now) {
                deliveries.push(Delivery {
                    destination: destination.clone(),
                    messages: queue.take_batch(now),
                    is_batch: true,
                });
            }

            while queue.singles_in_flight < self.settings.singles_max
                && let Some(message) = queue.singles.pop_front()
            {
                queue.singles_in_flight += 1;
                deliveries.push(Delivery {
                    destination: destination.clone(),
                    messages: vec![message],
                    is_batch: false,
                });
            }
        }

        let next = queues
            .values()
            .filter_map(|queue| queue.batch_due(now))
            .min();
        (deliveries, next)
    }

    /// Records the end of a request. `attempts` has the result of each message, in order; a missing result counts as
    /// [`Attempt::Deferred`].
    pub(crate) fn finish(&self, delivery: Delivery, attempts: Vec<Attempt>, now: Instant) {
        let mut queues = self.lock();
        let queue = queues.entry(delivery.destination).or_default();
        if delivery.is_batch {
            queue.batches_in_flight -= 1;
        } else {
            queue.singles_in_flight -= 1;
        }

        let has_succeeded = attempts.contains(&Attempt::Delivered);
        let mut attempts = attempts.into_iter();
        for message in delivery.messages {
            match attempts.next().unwrap_or(Attempt::Deferred) {
                Attempt::Deferred if delivery.is_batch => queue.singles.push_back(message),
                attempt => queue.record(&message, attempt),
            }
        }

        // Failures, or a long gap between deliveries, are an outage and not an overload.
        let previous = queue.finished_at.replace(now);
        let is_steady = has_succeeded && previous.is_some_and(|last| now - last < STANDING_MAX);
        let since = match queue.standing_since {
            Some(since) if is_steady => since,
            _ => now,
        };
        queue.standing_since = queue.has_waiting(BATCH_MESSAGES_MAX + 1).then_some(since);
        self.changed.notify_one();
    }

    /// Whether the relay should run a checkpoint, because there are delivery results to record in the database, or
    /// messages in the table that did not fit into the queues.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.lock()
            .values()
            .any(|queue| queue.is_behind || !queue.delivered.is_empty() || !queue.failed.is_empty())
    }

    /// Builds the request for the next checkpoint, and moves the delivery results collected so far into that request.
    pub(crate) fn report(&self) -> Request {
        let mut queues = self.lock();
        let mut reports = BTreeMap::new();

        for (destination, queue) in &mut *queues {
            let open = queue.held.iter().filter(|(_, has_result)| !**has_result);
            let report = QueueReport {
                open: open.map(|(id, _)| *id).collect(),
                delivered: take(&mut queue.delivered),
                failed: take(&mut queue.failed),
                is_full: queue.waiting() >= self.settings.waiting_max
                    || queue.bytes >= QUEUE_BYTES_MAX,
            };
            reports.insert(destination.clone(), report);
        }

        Request {
            settings: self.settings,
            queues: reports,
            total_bytes: free_bytes(&queues),
            queue_bytes: QUEUE_BYTES_MAX / 2,
            prunes: false,
            is_last: false,
        }
    }

    /// Applies a checkpoint's response to the queues, and forgets the messages whose results are now recorded.
    ///
    /// Returns the loaded messages that the queues do not hold yet. The caller must prove their replication before
    /// passing them to [`Self::admit`].
    pub(crate) fn reconcile(&self, request: Request, response: &mut Response) -> Vec<Envelope> {
        let mut queues = self.lock();
        for (destination, report) in request.queues {
            let queue = queues.entry(destination).or_default();
            queue.backlog = 0;
            queue.is_behind = false;

            let failed = report.failed.iter().map(|attempt| &attempt.id);
            for id in report.delivered.iter().chain(failed) {
                queue.held.remove(id);
            }
        }

        let mut loaded = Vec::new();
        for update in take(&mut response.queues) {
            let queue = queues.entry(update.destination).or_default();
            queue.is_behind = update.has_more;
            queue
                .held
                .extend(update.unrecorded.iter().map(|id| (*id, true)));
            queue.delivered.extend(update.unrecorded);

            let messages = update.loaded.into_iter();
            loaded.extend(messages.filter(|message| !queue.held.contains_key(&message.id)));
        }

        for backlog in &response.backlogs {
            let queue = queues.entry(backlog.destination.clone()).or_default();
            let pending = usize::try_from(backlog.count).unwrap_or_default();
            queue.backlog = pending.saturating_sub(queue.delivered.len());
        }

        queues.retain(|_, queue| !queue.held.is_empty() || queue.is_behind || queue.backlog > 0);
        loaded
    }

    /// Queues messages that a checkpoint has read from the table, and wakes the sender. The caller must already have
    /// proven that they are replicated. Returns true if any message was not in the queues yet.
    pub(crate) fn admit(&self, messages: Vec<Envelope>) -> bool {
        let mut queues = self.lock();
        let mut has_new = false;
        for message in messages {
            let queue = queues.entry(message.destination.clone()).or_default();
            has_new |= queue.push(message, &self.settings);
        }

        self.queued.notify_one();
        has_new
    }
}

/// Each envelope holds a message or more, so a long queue needs no full count.
fn hold_at_least<'a>(envelopes: impl Iterator<Item = &'a Envelope>, messages: usize) -> bool {
    envelopes.take(messages).map(Envelope::count).sum::<usize>() >= messages
}

fn deadline_after(time: SystemTime) -> u64 {
    (time.duration_since(UNIX_EPOCH).unwrap_or_default() + VALIDITY).as_secs()
}

fn free_bytes(queues: &BTreeMap<String, Queue>) -> usize {
    TOTAL_BYTES_MAX.saturating_sub(queues.values().map(|queue| queue.bytes).sum())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::checkpoint::Backlog;

    const SETTINGS: Settings = Settings {
        is_batched: |_| true,
        singles_max: 6,
        waiting_max: 15 * BATCH_MESSAGES_MAX,
        retry_min_ms: 1,
        retry_max_ms: 1,
        retention_s: 1,
        takes_jobs: false,
        measures_backlog: true,
    };

    fn messages(destination: &str, ids: Range<usize>) -> Vec<Envelope> {
        ids.map(|id| Envelope {
            id: Uuid::from_u128(id as u128),
            destination: destination.to_owned(),
            ..Envelope::default()
        })
        .collect()
    }

    fn sizes(queues: &Queues, now: Instant) -> Vec<usize> {
        let (deliveries, _) = queues.start(now);
        deliveries
            .iter()
            .map(|delivery| delivery.messages.len())
            .collect()
    }

    #[test]
    fn dead_destination_is_bounded_and_delays_no_other() {
        let queues = Queues::new(SETTINGS);
        let now = Instant::now();
        queues.offer(messages("dead", 0..BACKLOG_MAX));
        assert_eq!(queues.lock()["dead"].held.len(), SETTINGS.waiting_max);
        assert_eq!(sizes(&queues, now), [BATCH_MESSAGES_MAX; BATCHES_MAX]);

        queues.offer(messages("live", 0..1));
        assert_eq!(sizes(&queues, now), [1]);

        let mut response = Response::default();
        response.backlogs.push(Backlog {
            destination: "dead".to_owned(),
            count: BACKLOG_MAX.try_into().unwrap(),
            age_s: 0,
        });
        queues.reconcile(queues.report(), &mut response);
        assert!(queues.is_congested("dead") && !queues.is_congested("live"));
    }

    #[test]
    fn batch_lingers_only_behind_another() {
        let queues = Queues::new(SETTINGS);
        let now = Instant::now();
        queues.offer(messages("a", 0..1));
        assert_eq!(sizes(&queues, now), [1]);

        queues.offer(messages("a", 1..3));
        assert_eq!(queues.start(now).1, Some(now + LINGER));
        assert_eq!(sizes(&queues, now + LINGER), [2]);
    }

    #[test]
    fn parcel_counts_as_its_contents() {
        let queues = Queues::new(SETTINGS);
        let mut parcels = messages("a", 0..5);
        for parcel in &mut parcels {
            parcel.contents = messages("a", 0..100);
        }
        queues.offer(parcels);

        assert_eq!(sizes(&queues, Instant::now()), [2, 2]);
    }

    #[test]
    fn standing_backlog_is_congested_until_it_drains() {
        let queues = Queues::new(SETTINGS);
        let start = Instant::now();
        queues.offer(messages("a", 0..SETTINGS.waiting_max));

        let congested = [0, 5, 6, 7, 8, 9, 10].map(|second| {
            let now = start + Duration::from_secs(second);
            let delivery = queues.start(now).0.pop().unwrap();
            queues.finish(delivery, vec![Attempt::Delivered; BATCH_MESSAGES_MAX], now);
            queues.is_congested("a")
        });
        assert_eq!(congested, [false, false, false, true, true, true, false]);
    }

    #[test]
    fn message_is_queued_once_and_falls_back_to_single_delivery() {
        let queues = Queues::new(SETTINGS);
        let now = Instant::now();
        queues.offer(messages("a", 0..2));
        let batch = queues.start(now).0.pop().unwrap();
        assert!(!queues.admit(messages("a", 0..2)));

        queues.finish(batch, vec![Attempt::Deferred; 2], now);
        assert_eq!(sizes(&queues, now), [1, 1]);
    }
}
