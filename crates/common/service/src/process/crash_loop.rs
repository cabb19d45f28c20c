//! Decides whether a process is in a crash loop, from its exits and the time for which each run was ready.
//!
//! For example, a web process passes its probe, and exits 5 s later. After the third exit the process is in a crash
//! loop, also while it is ready. The loop ends when a run has been ready for 10 s. After 60 s the exits are forgotten.

use std::time::Duration;

/// The number of exits that make a crash loop.
const EXITS_MIN: u32 = 3;
/// A run that was ready for this long shows that the program works.
const STABLE: Duration = Duration::from_secs(60);

/// The exits of a process since its last stable run.
#[derive(Debug, Clone, Copy, Default)]
pub struct Exits {
    count: u32,
    longest_ready: Duration,
}

impl Exits {
    /// `count` exits of runs that were each ready for at most `longest_ready`.
    pub fn new(count: u32, longest_ready: Duration) -> Self {
        Self {
            count: if longest_ready < STABLE { count } else { 0 },
            longest_ready,
        }
    }

    /// Adds the exit of a run that was ready for `ready_for`.
    pub(super) fn record(&mut self, ready_for: Duration) {
        *self = if ready_for >= STABLE {
            Self::new(1, Duration::ZERO)
        } else {
            Self::new(
                self.count.saturating_add(1),
                self.longest_ready.max(ready_for),
            )
        };
    }

    /// Whether the process is in a crash loop. `ready_for` is `None` unless the current run has become ready.
    pub fn is_loop(self, ready_for: Option<Duration>) -> bool {
        let proof = (2 * self.longest_ready).min(STABLE);
        self.count >= EXITS_MIN && ready_for.is_none_or(|ready_for| ready_for < proof)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loop_lasts_until_a_run_outlives_the_failed_runs() {
        // The seconds for which each failed run was ready, and those of the current run.
        for (failed, current, expected) in [
            (&[0, 0][..], None, false),
            (&[0, 0, 0], None, true),
            (&[0, 0, 0], Some(0), false),
            (&[5, 1, 5], Some(9), true),
            (&[5, 1, 5], Some(10), false),
            (&[50, 50, 50], Some(60), false),
            (&[0, 0, 0, 60], None, false),
            (&[60, 0, 0], None, true),
        ] {
            let mut exits = Exits::default();
            for seconds in failed {
                exits.record(Duration::from_secs(*seconds));
            }
            let is_loop = exits.is_loop(current.map(Duration::from_secs));
            assert_eq!(is_loop, expected, "{failed:?} {current:?}");
        }
    }
}
