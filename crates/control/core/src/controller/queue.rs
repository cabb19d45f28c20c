//! A controller's work queue: deduplication, timers, backoff and concurrency limits. Time is an input.
//!
//! A key is first scheduled, then ready, then running. A key that is added while running is scheduled again afterwards,
//! because the running reconciliation may have read the state before the event.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// The delay before a key is retried after its first failure. The delay doubles with each further failure.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
/// The longest delay for which a key is scheduled. Longer delays come from wall-clock deadlines, which users choose and
/// clock steps move, and are shortened to this limit.
const DELAY_MAX: Duration = Duration::from_secs(3_600);

/// The work queue of one controller: the keys of the objects that it must reconcile, and when each key is due.
#[derive(Debug)]
pub struct Queue {
    now: Instant,
    concurrency: usize,
    backoff_max: Duration,
    entries: BTreeMap<String, Entry>,
    /// The due time and key of every entry in [`State::Scheduled`], earliest first.
    timers: BTreeSet<(Instant, String)>,
    partitions: BTreeMap<String, Partition>,
    excluded: BTreeSet<String>,
}

#[derive(Debug)]
struct Entry {
    state: State,
    /// How many reconciliations of this key have failed in a row, which determines the delay before the next retry.
    failures: u32,
}

#[derive(Debug)]
enum State {
    Scheduled(Instant),
    /// Due, and waiting for a free slot in its partition.
    Ready,
    Running {
        partition: String,
        again: Option<Instant>,
    },
}

#[derive(Debug, Default)]
struct Partition {
    ready: VecDeque<String>,
    running: usize,
}

impl Queue {
    pub(super) fn new(now: Instant, concurrency: usize, backoff_max: Duration) -> Self {
        Self {
            now,
            concurrency,
            backoff_max,
            entries: BTreeMap::new(),
            timers: BTreeSet::new(),
            partitions: BTreeMap::new(),
            excluded: BTreeSet::new(),
        }
    }

    /// Reconciles a key as soon as possible. This cuts a backoff short, since the event may have removed its cause.
    pub fn add(&mut self, key: impl AsRef<str>) {
        self.schedule(key.as_ref(), self.now);
    }

    /// Queues each of `keys` to be reconciled as soon as possible, as [`Self::add`] does for one key.
    pub fn add_all(&mut self, keys: impl IntoIterator<Item = impl AsRef<str>>) {
        for key in keys {
            self.add(key);
        }
    }

    /// Schedules a key to be reconciled within `delay`; an earlier scheduled time is kept. A burst of events thus costs
    /// one reconciliation. Does nothing if the key is waiting for a retry after a failure.
    pub fn add_after(&mut self, key: impl AsRef<str>, delay: Duration) {
        let key = key.as_ref();
        let is_backing_off = self
            .entries
            .get(key)
            .is_some_and(|entry| entry.failures > 0 && matches!(entry.state, State::Scheduled(_)));

        if !is_backing_off {
            self.schedule(key, self.now + delay.min(DELAY_MAX));
        }
    }

    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    /// Makes the queue ignore every later request to reconcile `key`, so that a test can act on that object in the
    /// controller's place.
    pub(super) fn exclude(&mut self, key: &str) {
        self.excluded.insert(key.to_owned());
    }

    /// Schedules a key for `due`. If the key is already scheduled, the earlier time wins.
    fn schedule(&mut self, key: &str, due: Instant) {
        if self.excluded.contains(key) {
            return;
        }

        match self.entries.get_mut(key).map(|entry| &mut entry.state) {
            None => self.insert(key, due, 0),
            Some(State::Scheduled(current)) if due < *current => {
                self.timers.remove(&(*current, key.to_owned()));
                self.timers.insert((due, key.to_owned()));
                *current = due;
            }
            Some(State::Running { again, .. }) => *again = earliest(*again, Some(due)),
            Some(State::Scheduled(_) | State::Ready) => {}
        }
    }

    fn insert(&mut self, key: &str, due: Instant, failures: u32) {
        let state = State::Scheduled(due);
        self.entries
            .insert(key.to_owned(), Entry { state, failures });
        self.timers.insert((due, key.to_owned()));
    }

    /// Marks the due keys as running, oldest first and as far as their partitions allow, and returns them.
    pub(super) fn start_due(&mut self, partition_of: &dyn Fn(&str) -> String) -> Vec<String> {
        while self.next_due().is_some_and(|due| due <= self.now)
            && let Some((_, key)) = self.timers.pop_first()
        {
            let entry = self.entries.get_mut(&key).expect("a timer has an entry");
            entry.state = State::Ready;

            let partition = self.partitions.entry(partition_of(&key)).or_default();
            partition.ready.push_back(key);
        }

        let mut started = Vec::new();
        for (name, partition) in &mut self.partitions {
            while partition.running < self.concurrency
                && let Some(key) = partition.ready.pop_front()
            {
                let entry = self
                    .entries
                    .get_mut(&key)
                    .expect("a ready key has an entry");
                entry.state = State::Running {
                    partition: name.clone(),
                    again: None,
                };
                partition.running += 1;
                started.push(key);
            }
        }

        self.partitions.retain(|_, partition| partition.running > 0);
        started
    }

    /// Records that the reconciliation of `key` has succeeded, and resets its backoff. The key is scheduled again if
    /// `requeue_after` is given, or if it was added while it ran.
    pub(super) fn succeed(&mut self, key: &str, requeue_after: Option<Duration>) {
        let (again, _) = self.release(key);
        let requeue = requeue_after.map(|delay| self.now + delay.min(DELAY_MAX));

        if let Some(due) = earliest(again, requeue) {
            self.insert(key, due, 0);
        }
    }

    /// Records that the reconciliation of `key` has failed, and schedules a retry after a delay that doubles with each
    /// consecutive failure, up to the controller's limit.
    pub(super) fn fail(&mut self, key: &str) {
        let (again, failures) = self.release(key);
        let backoff = BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures));
        let retry = self.now + backoff.min(self.backoff_max);

        // A reconciliation that stores its error causes an event each time, which must not defeat the backoff.
        let due = match again {
            Some(again) if failures == 0 => again.min(retry),
            _ => retry,
        };
        self.insert(key, due, failures.saturating_add(1));
    }

    /// Removes a running key from the queue. Returns the due time for which the key was added again while running, if
    /// any, and its number of earlier consecutive failures.
    fn release(&mut self, key: &str) -> (Option<Instant>, u32) {
        let entry = self
            .entries
            .remove(key)
            .expect("a running key has an entry");
        let State::Running { partition, again } = entry.state else {
            unreachable!("{key} has finished without running");
        };

        self.partitions
            .entry(partition)
            .and_modify(|partition| partition.running -= 1);
        (again, entry.failures)
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    /// The number of due keys that wait for a free slot.
    pub(super) fn depth(&self) -> usize {
        let partitions = self.partitions.values();
        partitions.map(|partition| partition.ready.len()).sum()
    }
}

fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    first.into_iter().chain(second).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn queue() -> Queue {
        Queue::new(Instant::now(), 2, SECOND)
    }

    /// A key's first letter is its partition.
    fn start(queue: &mut Queue) -> Vec<String> {
        queue.start_due(&|key| key[..1].to_owned())
    }

    /// Moves to the next timer, and returns the milliseconds skipped.
    fn skip(queue: &mut Queue) -> u128 {
        let due = queue.next_due().unwrap();
        let skipped = due - queue.now;
        queue.set_time(due);
        skipped.as_millis()
    }

    #[test]
    fn events_during_a_run_cause_exactly_one_more() {
        let mut queue = queue();
        queue.add_all(["a", "a"]);
        assert_eq!(start(&mut queue), ["a"]);

        queue.add_all(["a", "a"]);
        assert!(start(&mut queue).is_empty());
        queue.succeed("a", Some(SECOND));
        assert_eq!(start(&mut queue), ["a"]);

        queue.succeed("a", None);
        assert!(start(&mut queue).is_empty());
        assert!(queue.entries.is_empty() && queue.timers.is_empty() && queue.partitions.is_empty());
    }

    #[test]
    fn earliest_timer_wins() {
        let mut queue = queue();
        for delay in [Duration::MAX, SECOND, 2 * SECOND] {
            queue.add_after("a", delay);
        }

        assert!(start(&mut queue).is_empty());
        assert_eq!(skip(&mut queue), 1_000);
        assert_eq!(start(&mut queue), ["a"]);
        assert_eq!(queue.next_due(), None);
    }

    #[test]
    fn backoff_doubles_despite_own_writes_and_ends_with_success() {
        let mut queue = queue();
        queue.add("a");
        for expected_ms in [0, 200, 400, 800, 1_000, 1_000] {
            assert_eq!(start(&mut queue), ["a"]);
            queue.add("a");
            queue.fail("a");
            queue.add_after("a", Duration::ZERO);
            assert_eq!(skip(&mut queue), expected_ms);
        }

        start(&mut queue);
        queue.succeed("a", Some(Duration::ZERO));
        start(&mut queue);
        queue.fail("a");
        assert_eq!(skip(&mut queue), 100);
    }

    #[test]
    fn full_partition_delays_no_other() {
        let mut queue = queue();
        queue.add_all(["a1", "a2", "a3", "b1"]);
        assert_eq!(start(&mut queue), ["a1", "a2", "b1"]);
        assert_eq!(queue.depth(), 1);

        queue.succeed("a1", Some(Duration::ZERO));
        assert_eq!(start(&mut queue), ["a3"], "a busy key starves no other");
    }
}
