//! The liveness bound and the per-unit timers that are checked against it.

use dujiang_unit::Timing;

use crate::topology::DC_COUNT;
use crate::trace::{MS, Micros, SECOND};

/// The time that the liveness bound allows for database work, in addition to the profile's timeouts: a replication
/// timeout (3 s), a failed rewind and a clone (2 s each).
const DATABASES_MAX: Micros = 7 * SECOND;

/// The liveness bound: the sum of the timeouts on the longest path to serving.
///
/// Reports go stale, a move times out, the election waits for the lease and for a cleanly stopped home, a
/// second election follows, and a lost member leaves the sync set. Database time and 1 % clock drift are
/// added. Some of these overlap and observed runs need less than half, which leaves slack for lost messages.
/// A healthy data center never reaches `promote_ms_max`, so it is excluded.
pub fn bound(timing: &Timing) -> Micros {
    let fence_ms = timing.lease_ms + timing.margin_ms;
    let budgets_ms = timing.fresh_ms
        + timing.drain_ms_max
        + timing.seal_ms_max
        + 2 * fence_ms
        + timing.home_grace_ms
        + timing.member_lost_ms;

    budgets_ms * MS * 101 / 100 + DATABASES_MAX
}

/// A data center's availability for one unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Availability {
    /// Fully functional, with the agent's incarnation.
    Healthy(u64),
    /// Unreachable.
    Down,
    /// Partially functional.
    Degraded,
}

/// The conditions for progress. The timer runs while they are unchanged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Situation {
    pub(crate) control_incarnation: u64,
    pub(crate) availability: [Availability; DC_COUNT],
    /// Whether the link between the regions is cut.
    pub(crate) is_cut: bool,
}

/// The liveness timers. For each unit that could serve but does not, a timer records since when.
#[derive(Debug)]
pub struct Liveness {
    pub(crate) waits: Vec<Option<(Situation, Micros)>>,
    /// The longest time for which any unit could have served but did not.
    pub longest: Micros,
}

impl Liveness {
    /// The initial state.
    pub fn new(units: usize) -> Self {
        Self {
            waits: vec![None; units],
            longest: 0,
        }
    }

    /// Restarts a unit's timer.
    pub fn restart(&mut self, unit: usize) {
        self.waits[unit] = None;
    }
}
