//! Forms batches from queued requests so that concurrent batches share no conflict key.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use crate::linger::Linger;
use crate::optimism::Optimism;

/// The maximum number of requests in a batch. Larger batches add latency without reducing the cost per request.
const BATCH_MAX: usize = 1_024;
/// The number of ready requests at which a batch starts without waiting for more, because its fixed cost is then
/// negligible.
const BATCH_SUFFICIENT: usize = 256;

pub(crate) struct BatchQueue<T> {
    pub(crate) waiting: VecDeque<T>,
    /// The conflict keys, which stand for locked rows, of all requests in the running batches. A waiting request with
    /// one of these keys cannot start yet.
    claimed: HashSet<u64>,
    lanes: usize,
    /// How many of the waiting requests were passed over for the last batch, as for a conflict key. They do not count
    /// as ready until a batch ends.
    blocked: usize,
    pub(crate) linger: Linger,
    pub(crate) optimism: Optimism,
    /// Whether a task is already scheduled to start a batch.
    pub(crate) is_scheduled: bool,
}

impl<T> Default for BatchQueue<T> {
    fn default() -> Self {
        Self {
            waiting: VecDeque::new(),
            claimed: HashSet::new(),
            lanes: 0,
            blocked: 0,
            linger: Linger::default(),
            optimism: Optimism::default(),
            is_scheduled: false,
        }
    }
}

impl<T> BatchQueue<T> {
    /// Removes the oldest requests that can run together from the queue, and counts them as a running batch until
    /// [`Self::release`]. Returns `None` if `lanes` batches already run, or if no request can start. A request that
    /// shares a conflict key with a running batch stays queued and reserves its keys, so later requests cannot starve
    /// it.
    pub(crate) fn take(
        &mut self,
        lanes: usize,
        keys: impl Fn(&T) -> &[u64],
        fits: impl Fn(&T, &T) -> bool,
    ) -> Option<Vec<T>> {
        if self.lanes >= lanes || self.waiting.is_empty() {
            return None;
        }

        let mut batch: Vec<T> = Vec::new();
        let mut deferred = VecDeque::new();
        let mut reserved: HashSet<u64> = HashSet::new();
        while batch.len() < BATCH_MAX
            && let Some(item) = self.waiting.pop_front()
        {
            let free = |key: &u64| !self.claimed.contains(key) && !reserved.contains(key);
            let fits = batch.first().is_none_or(|first| fits(first, &item));
            if fits && keys(&item).iter().all(free) {
                batch.push(item);
            } else {
                reserved.extend(keys(&item));
                deferred.push_back(item);
            }
        }

        self.blocked = deferred.len();
        deferred.append(&mut self.waiting);
        self.waiting = deferred;
        if batch.is_empty() {
            return None;
        }

        self.lanes += 1;
        self.linger.record_start(batch.len(), Instant::now());
        self.claimed.extend(batch.iter().flat_map(&keys));
        Some(batch)
    }

    /// Whether so many queued requests are ready to run that the next batch should start at once, without waiting for
    /// more.
    pub(crate) fn is_filled(&self) -> bool {
        self.waiting.len() >= self.blocked + BATCH_SUFFICIENT
    }

    /// How long the next batch should still wait for more requests; `None` if it should start now.
    pub(crate) fn delay(&self, now: Instant) -> Option<Duration> {
        if self.is_filled() {
            return None;
        }
        self.linger.remaining(self.lanes, now)
    }

    /// Claims the job of starting the next batch. Returns true, and marks the queue as scheduled, if requests wait,
    /// fewer than `lanes` batches run, and no other task has that job.
    pub(crate) fn try_schedule(&mut self, lanes: usize) -> bool {
        let is_first = !self.is_scheduled && self.lanes < lanes && !self.waiting.is_empty();
        self.is_scheduled |= is_first;
        is_first
    }

    /// Records that a batch has ended, so that another batch may start, and requests that share its conflict `keys` may
    /// run.
    pub(crate) fn release(&mut self, keys: &[u64]) {
        self.lanes -= 1;
        self.blocked = 0;
        for key in keys {
            self.claimed.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Name, epoch and conflict keys.
    type Item = (char, u64, Vec<u64>);

    fn waiting(all: &[(char, u64, &[u64])]) -> BatchQueue<Item> {
        let waiting = all
            .iter()
            .map(|(label, epoch, keys)| (*label, *epoch, keys.to_vec()))
            .collect();
        BatchQueue {
            waiting,
            ..BatchQueue::default()
        }
    }

    fn take(state: &mut BatchQueue<Item>) -> Option<(String, Vec<u64>)> {
        let batch = state.take(2, |item| &item.2, |a, b| a.1 == b.1)?;
        let keys = batch.iter().flat_map(|item| item.2.clone()).collect();
        Some((batch.iter().map(|item| item.0).collect(), keys))
    }

    #[test]
    fn conflicting_requests_wait_in_order() {
        let mut state = waiting(&[('a', 1, &[1, 2]), ('b', 1, &[2, 3])]);
        let (first, keys) = take(&mut state).unwrap();
        assert_eq!(first, "ab", "requests within a batch may share keys");

        // c conflicts with the running batch, d with the earlier c, and e with nothing.
        state.waiting = waiting(&[('c', 1, &[3, 4]), ('d', 1, &[4]), ('e', 1, &[5])]).waiting;

        let (second, _) = take(&mut state).unwrap();
        assert_eq!(second, "e");

        state.waiting.push_back(('f', 1, vec![6]));
        assert_eq!(take(&mut state), None, "two lanes");

        state.release(&keys);
        assert_eq!(take(&mut state).unwrap().0, "cdf");
    }

    #[test]
    fn lingers_until_enough_requests_can_start() {
        let before = Instant::now();
        let mut state = waiting(&[('a', 1, &[1]), ('b', 1, &[1])]);
        let (_, keys) = take(&mut state).unwrap();

        state.waiting = vec![('c', 1, vec![1]); BATCH_SUFFICIENT].into();
        assert_eq!(take(&mut state), None);
        assert!(state.delay(before).is_some(), "all wait for the same key");

        state.release(&keys);
        assert_eq!(state.delay(before), None);
    }

    #[test]
    fn schedules_once() {
        let mut state = waiting(&[]);
        assert!(!state.try_schedule(2), "the queue is empty");

        state.waiting = waiting(&[('a', 1, &[])]).waiting;
        assert_eq!(
            [state.try_schedule(2), state.try_schedule(2)],
            [true, false]
        );

        state.is_scheduled = false;
        state.lanes = 2;
        assert!(!state.try_schedule(2), "two lanes");
    }

    #[test]
    fn conflicts_alone_start_no_batch() {
        let mut state = waiting(&[('a', 1, &[1])]);
        let (_, keys) = take(&mut state).unwrap();
        state.waiting.push_back(('b', 1, vec![1]));
        assert_eq!(take(&mut state), None);
        assert_eq!((state.lanes, state.waiting.len()), (1, 1));
        state.release(&keys);
        assert_eq!(take(&mut state).unwrap().0, "b");
    }

    #[test]
    fn separates_epochs_and_limits_size() {
        let mut state = waiting(&[('a', 1, &[]), ('b', 2, &[]), ('c', 1, &[])]);
        assert_eq!(take(&mut state).unwrap().0, "ac");
        assert_eq!(take(&mut state).unwrap().0, "b");

        let mut state = BatchQueue {
            waiting: vec![('x', 1, vec![]); BATCH_MAX + 1].into(),
            ..BatchQueue::default()
        };
        assert_eq!(take(&mut state).unwrap().0.len(), BATCH_MAX);
        assert_eq!(take(&mut state).unwrap().0.len(), 1);
    }
}
