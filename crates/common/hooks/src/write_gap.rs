//! Finds write gaps: intervals without an acknowledged write, the measure of an outage.

use std::collections::BTreeMap;
use std::time::Duration;

/// A period in which a workload's clients had no write acknowledged. Its start and end are in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteGap {
    /// The start of the gap, in microseconds: the time of the previous acknowledged write, or of the first request if
    /// there was none.
    pub from_us: u64,
    /// The end of the gap, in microseconds: the time of the next acknowledged write, or the end of the load.
    pub until_us: u64,
}

impl WriteGap {
    /// How long no write was acknowledged: the time from the start of the gap to its end.
    pub fn length(&self) -> Duration {
        Duration::from_micros(self.until_us.saturating_sub(self.from_us))
    }
}

/// Tracks write gaps, the intervals without an acknowledged write, by which a load measures outages. Gaps are kept
/// separately for each `K`, usually a unit. All times must come from one clock.
#[derive(Debug)]
pub struct WriteGaps<K> {
    /// For each key, when its current interval without an acknowledged write began, in microseconds.
    since_us: BTreeMap<K, u64>,
    load_ended_us: u64,
}

impl<K> Default for WriteGaps<K> {
    fn default() -> Self {
        Self {
            since_us: BTreeMap::new(),
            load_ended_us: 0,
        }
    }
}

impl<K: Ord> WriteGaps<K> {
    /// Records that a write was sent at `at_us`; `attempt` counts from 1. The first write of a key starts its first
    /// gap, and the last first attempt marks the end of the load. Retries are ignored.
    pub fn sent(&mut self, key: K, attempt: u32, at_us: u64) {
        // Retries continue after the load has ended, so only first attempts move the end of the load.
        if attempt == 1 {
            self.load_ended_us = self.load_ended_us.max(at_us);
            self.since_us.entry(key).or_insert(at_us);
        }
    }

    /// Records an acknowledged write and returns the gap that it ends.
    pub fn acknowledged(&mut self, key: K, at_us: u64) -> WriteGap {
        let since_us = self.since_us.entry(key).or_insert(at_us);
        let from_us = *since_us;

        // Concurrent tasks may journal responses slightly out of order.
        *since_us = from_us.max(at_us);
        WriteGap {
            from_us,
            until_us: *since_us,
        }
    }

    /// Returns each key's final interval without an acknowledged write, which lasts from its last acknowledgment to the
    /// end of the load. It reveals an outage that never ended.
    pub fn last(self) -> impl Iterator<Item = (K, WriteGap)> {
        let ended_us = self.load_ended_us;
        let gap = move |from_us: u64| WriteGap {
            from_us,
            until_us: ended_us.max(from_us),
        };
        self.since_us
            .into_iter()
            .map(move |(key, from_us)| (key, gap(from_us)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_end_at_acknowledgment_or_end_of_load() {
        let mut gaps = WriteGaps::default();
        gaps.sent("a", 1, 10);
        gaps.sent("b", 1, 20);
        assert_eq!(
            gaps.acknowledged("a", 15),
            WriteGap {
                from_us: 10,
                until_us: 15
            }
        );
        assert_eq!(
            gaps.acknowledged("a", 40),
            WriteGap {
                from_us: 15,
                until_us: 40
            }
        );
        assert_eq!(
            gaps.acknowledged("a", 39),
            WriteGap {
                from_us: 40,
                until_us: 40
            },
            "out of order"
        );

        gaps.sent("a", 1, 50);
        gaps.sent("b", 2, 90);

        let last: Vec<_> = gaps.last().collect();
        let until_end = |from_us| WriteGap {
            from_us,
            until_us: 50,
        };
        assert_eq!(last, [("a", until_end(40)), ("b", until_end(20))]);
    }
}
