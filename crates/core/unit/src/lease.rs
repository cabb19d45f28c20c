//! Primary leases, and the promises that extend a lease while the control plane is unreachable.
//!
//! Unless its [standbys silence it](crate::fencing), an old primary must have stopped before a new primary is promoted, even
//! if the old primary is unreachable. A primary therefore runs only while it holds a lease:
//!
//! 1. The agent requests a lease in each report. The agent counts the lease from the time at which it *sent* the
//!    report, so the lease expires at the agent no later than at the control plane.
//! 2. When the lease expires, the guard stops PostgreSQL. The controller waits for a further margin before a promotion.
//! 3. If the control plane is unreachable, the agent asks the agents of all other replicas to promise that they will
//!    not promote their replicas for [`PROMISE_MS`]. Promises from all of these agents extend the lease.
//!
//! For example, the agent of unit-1 in chengdu-1 sends a report at 10:00:00.0, and is granted 2.5 s. The control plane
//! then fails. At 10:00:01.0 the agent asks chengdu-2 and guiyang-1, and both promise, so the primary may run until
//! 10:00:03.5. Had chengdu-1 been cut off from either peer as well, its primary would have stopped at 10:00:02.5.
//!
//! Times in this module are milliseconds of `CLOCK_BOOTTIME`.

use dujiang_api::protocol::{Lease, PromiseReply, PromiseRequest};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{DcId, Epoch};

use crate::Timing;

/// The duration of a promise in milliseconds, which is the same in every timing profile. Agents exchange promises while
/// the control plane is unreachable, when they may disagree about the profile. A restarted agent must also know the
/// longest promise that it may have given.
pub const PROMISE_MS: u64 = Timing::FAST.lease_ms;
const PROMISE_MARGIN_MS: u64 = Timing::FAST.margin_ms;

/// True if the control plane may grant the replica in `dc` a lease to run as primary under `epoch`: `dc` is the unit's
/// home, `epoch` is current, and no election is running. `unit` must be the committed record, and the caller must
/// record the grant before responding.
pub fn may_grant(unit: &Unit, dc: &DcId, epoch: Epoch) -> bool {
    // A home that is being sealed still serves the transactions that are open.
    let runs = unit.status.phase != Phase::Electing;
    runs && unit.status.home == *dc && unit.status.epoch == epoch
}

/// A primary's permission to run under one epoch until a deadline, as the agent that holds it sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldLease {
    /// The epoch for which the lease was granted.
    pub epoch: Epoch,
    /// The time at which the lease expires, in milliseconds of `CLOCK_BOOTTIME`.
    pub until_ms: u64,
}

impl HeldLease {
    /// The lease that follows from a grant whose request was sent at `sent_ms`.
    pub fn from_grant(lease: Lease, sent_ms: u64) -> Self {
        Self {
            epoch: lease.epoch,
            until_ms: sent_ms + lease.ttl_ms,
        }
    }

    /// True if this lease permits the primary of `epoch` to acknowledge commits at `now_ms`.
    pub fn covers(self, epoch: Epoch, now_ms: u64) -> bool {
        self.epoch == epoch && now_ms < self.until_ms
    }

    /// The lease with the higher epoch or, within an epoch, the later expiry. A late response never shortens
    /// a lease.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        if (other.epoch, other.until_ms) > (self.epoch, self.until_ms) {
            other
        } else {
            self
        }
    }
}

/// The promises that an agent has given not to promote its replica of one unit. Promises are not persisted; see
/// [`Promises::after_start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promises {
    until_ms: u64,
}

impl Promises {
    /// The state of an agent that is bound by no promise, so that no promise keeps it from promoting its replica.
    pub const NONE: Self = Self { until_ms: 0 };

    /// The state of a restarted agent, which must assume that it has just given the longest possible promise.
    pub fn after_start(now_ms: u64) -> Self {
        Self {
            until_ms: now_ms + PROMISE_MS + PROMISE_MARGIN_MS,
        }
    }

    /// The milliseconds for which the agent must still not promote its replica, because it has promised so to the
    /// primary's agent; 0 if no promise is in force.
    pub fn remaining_ms(self, now_ms: u64) -> u64 {
        self.until_ms.saturating_sub(now_ms)
    }

    /// Grants or refuses another agent's request for a promise not to promote this replica.
    ///
    /// Only the home of the current epoch gets a promise, and only while the unit is serving or holding. The agent
    /// keeps the promise for an extra margin, which covers clock drift and the time that the requester's guard needs to
    /// stop PostgreSQL.
    pub fn request(
        &mut self,
        unit: Option<&Unit>,
        request: &PromiseRequest,
        now_ms: u64,
    ) -> PromiseReply {
        let reject = |reason: &str| PromiseReply {
            granted: false,
            reason: reason.to_owned(),
        };
        let Some(unit) = unit else {
            return reject("unknown unit");
        };
        if unit.status.epoch != request.epoch || unit.status.home != request.dc {
            return reject("the epoch or home does not match");
        }
        if !matches!(unit.status.phase, Phase::Serving | Phase::Holding { .. }) {
            return reject("the unit's home is changing");
        }
        if request.ttl_ms > PROMISE_MS {
            return reject("the TTL exceeds the duration of a promise");
        }

        self.until_ms = self
            .until_ms
            .max(now_ms + request.ttl_ms + PROMISE_MARGIN_MS);
        PromiseReply {
            granted: true,
            reason: String::new(),
        }
    }
}
