//! Decides when the agent compares its instances' files with the assignment. These comparisons cause most system calls
//! of an idle agent, so a quiet host runs them less often.

use std::time::{Duration, Instant};

/// How long after an event the agent compares its instances' files in every iteration. One change can take several
/// passes, for example when a password must be fetched first.
const ACTIVE_FOR: Duration = Duration::from_secs(10);
/// The interval between comparisons of the instances' files on a quiet host. These passes find changes that cause no
/// event, such as a deleted file or an issuer's new keys.
const INTERVAL: Duration = Duration::from_secs(3);

/// Decides when the agent compares its instances' files with the assignment: in every iteration for ten seconds after
/// an event, and otherwise every three seconds.
#[derive(Debug)]
pub(crate) struct Resync {
    active_at: Instant,
    passed_at: Instant,
}

impl Resync {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            active_at: now,
            passed_at: now,
        }
    }

    /// Notes an event, or an instance that is not ready, so that the instances' files are compared with the assignment
    /// in every iteration for the next ten seconds.
    pub(crate) fn record_activity(&mut self, now: Instant) {
        self.active_at = now;
    }

    /// Returns true if the instances' files should be compared with the assignment now. The comparison is then recorded
    /// as done, so the caller must run it.
    pub(crate) fn try_start(&mut self, now: Instant) -> bool {
        let is_due = now < self.active_at + ACTIVE_FOR || now >= self.passed_at + INTERVAL;
        if is_due {
            self.passed_at = now;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_passes_only_while_quiet() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut resync = Resync::new(start);

        let passes = [8, 9, 10, 11, 12, 13].map(|second| resync.try_start(at(second)));
        assert_eq!(passes, [true, true, false, false, true, false]);

        resync.record_activity(at(13));
        assert!(resync.try_start(at(13)));
    }
}
