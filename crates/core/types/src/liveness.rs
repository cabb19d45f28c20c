//! Decides whether a process is hung and must be restarted.
//!
//! A probe times out both for a hung process and for a busy process, and restarting a busy process adds to the load.
//! The kernel can distinguish the two: a busy process has a thread that runs, or waits for a CPU or a disk. Each sample
//! therefore combines the probe's result with the scheduler's state of the process.
//!
//! For example, a gateway that deadlocks at 10:00:00 misses the probes that end at 10:00:01 to 10:00:04, and all its
//! threads are asleep each time. The gateway is restarted at 10:00:04. An overloaded gateway that misses the same
//! probes is left alone.

use std::fmt;

/// How long a process may be stopped, or asleep with an unanswered probe, in milliseconds.
pub const HUNG_AFTER_MS: u64 = 4_000;
/// How long a process may be busy without answering any probe, in milliseconds. After that time, the process is assumed
/// to be in an endless loop, and is restarted.
pub const BUSY_MS_MAX: u64 = 60_000;
/// The most time that one sample can add to the evidence of a hang, in milliseconds. After a pause of the whole
/// machine, the process thus gets time to answer.
const SAMPLE_MS_MAX: u64 = 2_000;

/// What the kernel's scheduler reports about a process and its descendants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// A signal such as `SIGSTOP` has stopped one of the processes.
    Stopped,
    /// Every thread of the process and its descendants is asleep: none runs, or waits for a CPU or a disk.
    Asleep,
    /// A thread runs, or waits for a CPU or a disk.
    Busy,
}

/// The result of one probe of a process, which is used to detect whether the process hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// The process answered, whether or not it is ready.
    Answered,
    /// The process did not answer the probe in time.
    TimedOut,
    /// The process has no probe, or does not listen.
    NotSent,
}

/// The way in which a process hangs, so that it must be restarted: it is stopped, deadlocked or unresponsive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hang {
    /// A signal has stopped the process or a descendant for [`HUNG_AFTER_MS`].
    Stopped,
    /// The process has slept through its probes for [`HUNG_AFTER_MS`].
    Deadlocked,
    /// The process has answered no probe for [`BUSY_MS_MAX`].
    Unresponsive,
}

impl fmt::Display for Hang {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "killed because a signal had stopped the process",
            Self::Deadlocked => "killed because the process was idle and answered no probe",
            Self::Unresponsive => "killed because the process answered no probe for a minute",
        })
    }
}

/// Tracks the probes and the scheduler states of one process since its start, in order to decide whether the process is
/// hung or only busy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Liveness {
    /// Whether the process has ever answered a probe. Until it has, the process counts as still starting, and
    /// unanswered probes do not count as a hang.
    has_answered: bool,
    /// Time since the first of the consecutive samples that found the process stopped.
    stopped_ms: Option<u64>,
    asleep_ms: u64,
    unanswered_ms: u64,
}

impl Liveness {
    /// Records a probe result and the scheduler's state of the process, taken `elapsed_ms` after the previous sample.
    /// Returns the reason if the process is now hung and should be restarted, and otherwise `None`.
    pub fn observe(&mut self, probe: Probe, activity: Activity, elapsed_ms: u64) -> Option<Hang> {
        let elapsed_ms = elapsed_ms.min(SAMPLE_MS_MAX);
        self.has_answered |= probe == Probe::Answered;

        self.stopped_ms = match (activity, self.stopped_ms) {
            (Activity::Stopped, Some(before_ms)) => Some(before_ms + elapsed_ms),
            (Activity::Stopped, None) => Some(0),
            _ => None,
        };

        let is_unanswered = self.has_answered && probe == Probe::TimedOut;
        let extend = |total_ms: u64, continues: bool| {
            if continues { total_ms + elapsed_ms } else { 0 }
        };
        self.unanswered_ms = extend(self.unanswered_ms, is_unanswered);
        self.asleep_ms = extend(
            self.asleep_ms,
            is_unanswered && activity == Activity::Asleep,
        );

        if self.stopped_ms >= Some(HUNG_AFTER_MS) {
            Some(Hang::Stopped)
        } else if self.asleep_ms >= HUNG_AFTER_MS {
            Some(Hang::Deadlocked)
        } else if self.unanswered_ms >= BUSY_MS_MAX {
            Some(Hang::Unresponsive)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Activity::{Asleep, Busy, Stopped};
    use super::Probe::{Answered, NotSent, TimedOut};
    use super::*;

    /// A probe's result, the activity, and the number of such samples, which are one second apart.
    type Period = (Probe, Activity, u64);

    /// The second in which the process is found to be hung, and the reason.
    type Found = Option<(u64, Hang)>;

    fn first_hang(periods: &[Period]) -> Found {
        let mut liveness = Liveness::default();
        let samples = periods
            .iter()
            .flat_map(|(probe, activity, count)| (0..*count).map(move |_| (*probe, *activity)));

        (1..).zip(samples).find_map(|(second, (probe, activity))| {
            Some((second, liveness.observe(probe, activity, 1_000)?))
        })
    }

    #[test]
    fn restarts_only_a_hung_process() {
        let ready = (Answered, Asleep, 1);
        let asleep = (TimedOut, Asleep, 3);
        let cases: [(&str, &[Period], Found); 9] = [
            (
                "stopped",
                &[ready, (TimedOut, Stopped, 9)],
                Some((6, Hang::Stopped)),
            ),
            (
                "stopped, without a probe",
                &[(NotSent, Stopped, 9)],
                Some((5, Hang::Stopped)),
            ),
            (
                "stopped behind a sidecar",
                &[(Answered, Stopped, 9)],
                Some((5, Hang::Stopped)),
            ),
            (
                "deadlocked",
                &[ready, (TimedOut, Asleep, 9)],
                Some((5, Hang::Deadlocked)),
            ),
            (
                "an endless loop",
                &[ready, (TimedOut, Busy, 99)],
                Some((61, Hang::Unresponsive)),
            ),
            (
                "overloaded",
                &[ready, (TimedOut, Busy, 59), ready, (TimedOut, Busy, 59)],
                None,
            ),
            (
                "busy at times",
                &[ready, asleep, (TimedOut, Busy, 1), asleep],
                None,
            ),
            (
                "a slow start",
                &[(NotSent, Asleep, 99), (TimedOut, Asleep, 99)],
                None,
            ),
            (
                "stopped briefly",
                &[(NotSent, Stopped, 4), ready, (NotSent, Stopped, 4)],
                None,
            ),
        ];

        for (name, periods, expected) in cases {
            assert_eq!(first_hang(periods), expected, "{name}");
        }
    }

    #[test]
    fn a_pause_of_the_machine_is_no_hang() {
        let mut liveness = Liveness::default();
        liveness.observe(Answered, Asleep, 1_000);

        assert_eq!(liveness.observe(TimedOut, Asleep, 600_000), None);
    }
}
