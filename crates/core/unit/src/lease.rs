//! Primary leases, and the promises that extend them while the control plane is unreachable.
//!
//! An agent requests a lease in its report and counts it from the send time, so it expires at the agent no
//! later than at the control plane. Times are milliseconds of `CLOCK_BOOTTIME`.

use dujiang_api::protocol::{Lease, PromiseReply, PromiseRequest};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{DcId, Epoch};

use crate::Timing;

/// Duration of a promise in every timing profile. Agents exchange promises without the control plane, when they may
/// disagree about the profile, and a restarted agent must assume the longest one.
pub const PROMISE_MS: u64 = Timing::FAST.lease_ms;
const PROMISE_MARGIN_MS: u64 = Timing::FAST.margin_ms;

/// True if `dc` may be granted a lease for `epoch`. `unit` must be the committed record, and the caller must
/// record the grant before responding.
pub fn may_grant(unit: &Unit, dc: &DcId, epoch: Epoch) -> bool {
    // A home that is being sealed still serves the transactions that are open.
    let runs = unit.status.phase != Phase::Electing;
    runs && unit.status.home == *dc && unit.status.epoch == epoch
}

/// A lease as its holder sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldLease {
    /// The epoch that it covers.
    pub epoch: Epoch,
    /// Expiry time.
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

    /// True if it permits acknowledging under that epoch now.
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

/// Promises an agent has given about its replica of one unit. Volatile: see [`Promises::after_start`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promises {
    until_ms: u64,
}

impl Promises {
    /// No promise binds the agent.
    pub const NONE: Self = Self { until_ms: 0 };

    /// The state of a restarted agent, which must assume that it has just given the longest possible promise.
    pub fn after_start(now_ms: u64) -> Self {
        Self {
            until_ms: now_ms + PROMISE_MS + PROMISE_MARGIN_MS,
        }
    }

    /// For how much longer the replica must not be promoted.
    pub fn remaining_ms(self, now_ms: u64) -> u64 {
        self.until_ms.saturating_sub(now_ms)
    }

    /// Handles a promise request. Only the home of the current epoch gets one, and not during a cutover. It
    /// is honoured for an extra margin, which covers clock drift and the requester's guard.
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
