//! The claimed messages of a relay, queued by destination so that a slow unit delays no other.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use uuid::Uuid;

use crate::message::{BATCH_MESSAGES_MAX, DELIVERY_BYTES_MAX, Message};
use crate::trace::Trace;

/// Concurrent batches per destination: one is applied while the other waits for its commit.
const BATCHES_MAX: usize = 2;
/// Concurrent single messages per destination; each settles in a transaction of its own.
const SINGLES_MAX: usize = 6;
/// Bytes of one batch; well below the receiver's limit.
const BATCH_BYTES_MAX: usize = DELIVERY_BYTES_MAX / 2;
/// Messages for one destination at which new ones are refused; outlasts a failover of the destination.
pub(crate) const BACKLOG_MAX: usize = 10_000;
/// New messages are also refused once deliveries have succeeded for this long without catching up.
const STANDING_MAX: Duration = Duration::from_secs(2);

/// A claimed message.
#[derive(Debug)]
pub(crate) struct Claimed {
    pub(crate) message: Message,
    /// Its JSON.
    pub(crate) body: String,
    pub(crate) trace: Option<Trace>,
}

/// A way to one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane {
    /// The slots that the unit presumably owns. The receiver checks each message.
    pub(crate) slots: (u16, u16),
    pub(crate) is_batched: bool,
}

impl Lane {
    /// `starts` has the first slot of each unit.
    pub(crate) fn new(slot: u16, starts: &[u16], is_batched: bool) -> Self {
        let first = starts
            .iter()
            .copied()
            .filter(|start| *start <= slot)
            .max()
            .unwrap_or_default();
        let last = starts
            .iter()
            .filter(|start| **start > slot)
            .min()
            .map_or(u16::MAX, |next| next - 1);

        Self {
            slots: (first, last),
            is_batched,
        }
    }
}

#[derive(Debug, Default)]
struct LaneState {
    waiting: VecDeque<Claimed>,
    in_flight: usize,
    /// Since when every delivery has left more than a full batch waiting.
    standing_since: Option<Instant>,
    /// When the last delivery ended.
    finished_at: Option<Instant>,
}

#[derive(Debug, Default)]
pub(crate) struct DeliveryQueue {
    lanes: BTreeMap<Lane, LaneState>,
    /// Those waiting or in flight. A claim can expire meanwhile, and return them again.
    ids: HashSet<Uuid>,
}

impl DeliveryQueue {
    /// Queues a message. Beyond twice the backlog's limit it is dropped, and returns when its claim expires.
    pub(crate) fn push(&mut self, lane: Lane, claimed: Claimed) {
        let state = self.lanes.entry(lane).or_default();
        if state.waiting.len() < 2 * BACKLOG_MAX && self.ids.insert(claimed.message.id) {
            state.waiting.push_back(claimed);
        }
    }

    /// The oldest messages of a lane that has room for another request.
    pub(crate) fn take(&mut self) -> Option<(Lane, Vec<Claimed>)> {
        let has_room = |lane: &Lane, state: &LaneState| {
            state.in_flight
                < if lane.is_batched {
                    BATCHES_MAX
                } else {
                    SINGLES_MAX
                }
        };
        let (lane, state) = self
            .lanes
            .iter_mut()
            .find(|(lane, state)| !state.waiting.is_empty() && has_room(lane, state))?;

        let mut bytes = 0;
        let fitting = state
            .waiting
            .iter()
            .take(if lane.is_batched {
                BATCH_MESSAGES_MAX
            } else {
                1
            })
            .take_while(|claimed| {
                bytes += claimed.body.len();
                bytes <= BATCH_BYTES_MAX
            });

        let count = fitting.count().max(1);
        state.in_flight += 1;
        Some((*lane, state.waiting.drain(..count).collect()))
    }

    /// Ends a request, and queues those of its messages that must be delivered alone.
    pub(crate) fn finish(&mut self, lane: Lane, ids: &[Uuid], singles: Vec<Claimed>, now: Instant) {
        let state = self.lanes.entry(lane).or_default();
        state.in_flight -= 1;

        // A long gap between deliveries is an outage, not an overload.
        let is_steady = state
            .finished_at
            .replace(now)
            .is_some_and(|last| now - last < STANDING_MAX);
        state.standing_since = (state.waiting.len() > BATCH_MESSAGES_MAX)
            .then(|| state.standing_since.filter(|_| is_steady).unwrap_or(now));
        for id in ids {
            self.ids.remove(id);
        }

        for claimed in singles {
            self.push(
                Lane {
                    is_batched: false,
                    ..lane
                },
                claimed,
            );
        }
    }

    /// The slots whose backlog has reached the limit.
    pub(crate) fn congested(&self) -> Vec<RangeInclusive<u16>> {
        let full = self.lanes.iter().filter(|(_, state)| {
            let standing = state
                .standing_since
                .zip(state.finished_at)
                .map(|(since, last)| last - since);
            state.waiting.len() >= BACKLOG_MAX
                || standing.is_some_and(|standing| standing >= STANDING_MAX)
        });
        full.map(|(lane, _)| lane.slots.0..=lane.slots.1).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STARTS: [u16; 3] = [200, 0, 100];

    fn claimed(id: usize) -> Claimed {
        let message = Message {
            id: Uuid::from_u128(id as u128),
            to: String::new(),
            kind: String::new(),
            payload: ().into(),
        };
        Claimed {
            message,
            body: "{}".to_owned(),
            trace: None,
        }
    }

    #[test]
    fn dead_destination_is_bounded_and_delays_no_other() {
        let mut queue = DeliveryQueue::default();
        let dead = Lane::new(199, &STARTS, true);
        let live = Lane::new(200, &STARTS, true);
        (0..3 * BACKLOG_MAX).for_each(|id| queue.push(dead, claimed(id)));
        assert_eq!(queue.ids.len(), 2 * BACKLOG_MAX);

        let sizes: Vec<usize> = std::iter::from_fn(|| queue.take())
            .map(|(_, batch)| batch.len())
            .collect();
        assert_eq!(sizes, [BATCH_MESSAGES_MAX; BATCHES_MAX]);

        queue.push(live, claimed(usize::MAX));
        assert_eq!(queue.take().unwrap().0, live);
        assert_eq!(queue.congested(), [100..=199]);
    }

    #[test]
    fn standing_backlog_is_congested_until_it_drains() {
        let mut queue = DeliveryQueue::default();
        let lane = Lane::new(5, &STARTS, true);
        let start = Instant::now();
        (0..8 * BATCH_MESSAGES_MAX).for_each(|id| queue.push(lane, claimed(id)));

        let congested = [0, 5, 6, 7, 8, 9, 10].map(|second| {
            queue.take().unwrap();
            queue.finish(lane, &[], Vec::new(), start + Duration::from_secs(second));
            !queue.congested().is_empty()
        });
        assert_eq!(congested, [false, false, false, true, true, true, false]);
    }

    #[test]
    fn message_is_queued_once_and_falls_back_to_single_delivery() {
        let mut queue = DeliveryQueue::default();
        let lane = Lane::new(5, &STARTS, true);
        for id in [1, 2, 1] {
            queue.push(lane, claimed(id));
        }

        let (_, batch) = queue.take().unwrap();
        let ids: Vec<Uuid> = batch.iter().map(|claimed| claimed.message.id).collect();
        queue.push(lane, claimed(2));
        assert!(ids.len() == 2 && queue.take().is_none());

        queue.finish(lane, &ids, batch, Instant::now());
        let singles: Vec<_> = std::iter::from_fn(|| queue.take())
            .map(|(lane, batch)| (lane.is_batched, batch.len()))
            .collect();
        assert_eq!(singles, [(false, 1); 2]);
    }
}
