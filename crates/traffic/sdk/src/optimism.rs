//! Decides whether a unit's next batch may read without locks.
//!
//! A failed optimistic batch has done its work twice. Where other writers often touch the same rows, batches therefore
//! lock again, and try optimism ever more rarely.

/// The number of locking batches after a first failure. Each further failure more than doubles the number.
const PAUSE_MIN: u32 = 4;
const PAUSE_MAX: u32 = 512;

#[derive(Debug, Default)]
pub(crate) struct Optimism {
    /// The length of the last pause, less one for each optimistic batch since.
    pause: u32,
    remaining: u32,
}

impl Optimism {
    /// Counts a new batch, and returns whether that batch may be optimistic.
    pub(crate) fn admit(&mut self) -> bool {
        if self.remaining > 0 {
            self.remaining -= 1;
            return false;
        }

        self.pause = self.pause.saturating_sub(1);
        true
    }

    pub(crate) fn record_failure(&mut self) {
        self.pause = (self.pause * 2 + PAUSE_MIN).min(PAUSE_MAX);
        self.remaining = self.pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The numbers of optimistic and of failed batches among 10,000, if every `period`-th optimistic batch fails.
    fn run(period: u32) -> (u32, u32) {
        let mut optimism = Optimism::default();
        let mut optimistic = 0;
        for _ in 0..10_000 {
            if optimism.admit() {
                optimistic += 1;
                if optimistic % period == 0 {
                    optimism.record_failure();
                }
            }
        }
        (optimistic, optimistic / period)
    }

    #[test]
    fn constant_conflicts_repeat_few_batches() {
        assert!(run(1).1 < 30 && run(2).1 < 40, "{:?}", (run(1), run(2)));
    }

    #[test]
    fn rare_conflicts_leave_most_batches_optimistic() {
        assert!(run(20).0 > 8_000, "{:?}", run(20));
    }
}
