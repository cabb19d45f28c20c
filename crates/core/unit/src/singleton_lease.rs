//! The leader's account of one singleton lease, and the promises that extend the lease without a leader.
//!
//! A successor may start only when the singletons have certainly stopped on their host, the *holder*:
//!
//! 1. The leader records each grant before it replies. A new leader assumes that its predecessor has just granted the
//!    lease.
//! 2. If no grant arrives, the holder asks its *peers* for promises. Promises from all peers extend a lease that is
//!    still valid. Promises never revive an expired lease.
//! 3. When the last grant has expired, the leader asks the peers whether a promise is in force. One peer without a
//!    promise proves that the lease has expired, and only the leader could grant the lease again.
//!
//! For example, chengdu-1 gets a lease of 3 s at 10:00:00.0, and loses power. At 10:00:03.1 the leader asks chengdu-2,
//! which has given no promise, so a successor is chosen at 10:00:03.5. Had the control plane failed instead, chengdu-2
//! and guiyang-1 would have promised twice a second, and the next leader would have renewed the lease of chengdu-1.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::application::singleton::{
    Inquiry, LEASE_MS_MAX, LeaseAction, LeaseRequest, Peers, SingletonStatus,
};
use dujiang_types::{Epoch, HostId, Revision};

use crate::Timing;
use crate::lease::PROMISE_MS;
use crate::timing::DRIFT;

/// The margin after a lease of [`LEASE_MS_MAX`], in milliseconds.
const MARGIN_MS_MAX: u64 = 1_000;
/// How long a peer keeps a promise, in milliseconds. The margin covers clock drift, and the time that the kernel needs
/// to kill the processes.
const PROMISE_KEPT_MS: u64 = PROMISE_MS + Timing::FAST.margin_ms;
/// The milliseconds after the start of a server on a restored store in which no lease is acquired. Such a store may not
/// name the host that has the last lease.
pub const RESTORE_WAIT_MS: u64 = LEASE_MS_MAX + MARGIN_MS_MAX;

/// The duration of a lease with this status, and the margin between its expiry and a successor, in milliseconds.
fn duration_and_margin_ms(status: &SingletonStatus) -> (u64, u64) {
    match status.timing.map(Timing::of) {
        // A primary's lease would be too short, because a grant reaches the processes through a file.
        Some(timing) => (timing.lease_ms + timing.renew_ms, timing.margin_ms),
        None => (LEASE_MS_MAX, MARGIN_MS_MAX),
    }
}

/// Identifies a singleton lease within one term of the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseId {
    /// The leader's term.
    pub term: Revision,
    /// The host that holds the lease.
    pub host: HostId,
    /// The number of the lease.
    pub epoch: Epoch,
}

/// Whether the singletons of a lease may still run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// The last grant, its margin or the wait for late writes is not over.
    Held,
    /// The last grant has expired, but promises may have extended the lease.
    Unproven,
    /// The singletons have stopped, and the lease is not granted again.
    Ended,
}

/// What the end of a lease depends on, besides the stored status.
#[derive(Debug, Clone, Copy, Default)]
pub struct EndConditions {
    /// How long a write can take effect after the singletons were killed, in milliseconds.
    pub late_write_ms: u64,
    /// Whether an operator has removed the holder, which no peer then accepts.
    pub is_holder_removed: bool,
}

/// One singleton lease. All times are milliseconds since the start of the control server.
#[derive(Debug, Clone)]
pub struct SingletonLease {
    /// Which lease this is.
    pub id: LeaseId,
    /// The highest version of the peers that a granted request has named.
    pub acknowledged_peers: u64,
    duration_ms: u64,
    acquirable_ms: u64,
    until_ms: u64,
    /// The number of the current inquiry. Each grant changes the number, so that an earlier answer proves nothing.
    nonce: u64,
    /// The peers that the leader asks.
    asked: BTreeSet<HostId>,
    /// The peers that had no promise in force after the last grant had expired, each with the time of its answer.
    answers: BTreeMap<HostId, u64>,
    is_released: bool,
    has_ended: bool,
}

impl SingletonLease {
    /// Begins to account for a lease that the leader has just read from the store. `nonce` must be random. The lease
    /// can be renewed at once, and acquired from `acquirable_ms` on.
    pub fn new(
        id: LeaseId,
        status: &SingletonStatus,
        nonce: u64,
        acquirable_ms: u64,
        now_ms: u64,
    ) -> Self {
        let (duration_ms, _) = duration_and_margin_ms(status);

        Self {
            id,
            acknowledged_peers: 0,
            duration_ms,
            acquirable_ms,
            until_ms: now_ms + duration_ms,
            nonce,
            asked: BTreeSet::new(),
            answers: BTreeMap::new(),
            is_released: false,
            has_ended: false,
        }
    }

    /// Handles the request of `host` in `term`. Returns the milliseconds for which the lease is granted.
    pub fn handle(
        &mut self,
        term: Revision,
        host: &HostId,
        request: LeaseRequest,
        now_ms: u64,
    ) -> Option<u64> {
        if (term, host, request.epoch) != (self.id.term, &self.id.host, self.id.epoch) {
            return None;
        }

        self.is_released |= request.action == LeaseAction::Release;
        let is_early = request.action == LeaseAction::Acquire && now_ms < self.acquirable_ms;
        if self.is_released || self.has_ended {
            return None;
        }

        // A holder that must wait is alive, and keeps its claim.
        self.until_ms = self.until_ms.max(now_ms + self.duration_ms);
        self.nonce = self.nonce.wrapping_add(1);
        self.answers.clear();
        if is_early {
            return None;
        }

        self.acknowledged_peers = self.acknowledged_peers.max(request.peers_version);
        Some(self.duration_ms)
    }

    /// The question for `peer`, if the last grant has expired and that peer has not answered.
    pub fn inquiry(&self, peer: &HostId, now_ms: u64) -> Option<Inquiry> {
        // The holder's clock may be slower than the leader's clock.
        let has_expired = now_ms >= self.until_ms + self.duration_ms.div_ceil(DRIFT);
        let is_open = self.asked.contains(peer) && !self.answers.contains_key(peer);

        (has_expired && is_open).then(|| Inquiry {
            holder: self.id.host.clone(),
            nonce: self.nonce,
        })
    }

    /// Records the `nonces` of the inquiries for which `peer` had no promise in force.
    pub fn record_answers(&mut self, peer: &HostId, nonces: &[u64], now_ms: u64) {
        if nonces.contains(&self.nonce) {
            self.answers.entry(peer.clone()).or_insert(now_ms);
        }
    }

    /// Follows the stored `status`, and ends the lease if its singletons have certainly stopped. A successor must
    /// replace exactly this version of the status, because a later version may have other peers.
    pub fn review(
        &mut self,
        status: &SingletonStatus,
        conditions: EndConditions,
        now_ms: u64,
    ) -> LeaseState {
        let (duration_ms, margin_ms) = duration_and_margin_ms(status);
        self.duration_ms = self.duration_ms.max(duration_ms);
        let confirmed = status.peers.iter().flat_map(Peers::confirmed);
        self.asked = confirmed.cloned().collect();

        let expired_ms = self.until_ms + margin_ms;
        let answered_ms = self.asked.iter().filter_map(|peer| self.answers.get(peer));
        let stopped_ms = match answered_ms.min() {
            Some(answered_ms) => Some(expired_ms.max(*answered_ms)),
            None if status.peers.is_none() => Some(expired_ms),
            // The removal counts as the holder's own answer, once the last promise has expired.
            None if conditions.is_holder_removed => {
                let removed = self.answers.entry(self.id.host.clone()).or_insert(now_ms);
                Some(expired_ms.max(*removed + PROMISE_KEPT_MS))
            }
            None => None,
        };

        self.has_ended = self.is_released
            || stopped_ms.is_some_and(|stopped_ms| now_ms >= stopped_ms + conditions.late_write_ms);
        if self.has_ended {
            LeaseState::Ended
        } else if stopped_ms.is_none() && now_ms >= expired_ms + Timing::FAST.fresh_ms {
            LeaseState::Unproven
        } else {
            LeaseState::Held
        }
    }
}

/// The promises that an agent has given to the holders of singleton leases. Times are milliseconds of `CLOCK_BOOTTIME`.
#[derive(Debug, Clone)]
pub struct SingletonPromises {
    /// A restarted agent must assume that it has just promised to every host.
    unknown_until_ms: u64,
    /// For each holder, the end of the last promise, and the generation of the store that the holder follows.
    given: BTreeMap<HostId, (u64, Revision)>,
}

impl SingletonPromises {
    /// The promises of an agent that has just started.
    pub fn after_start(now_ms: u64) -> Self {
        Self {
            unknown_until_ms: now_ms + PROMISE_KEPT_MS,
            given: BTreeMap::new(),
        }
    }

    /// Promises [`PROMISE_MS`] to `holder`, which follows the store `generation`. Returns false, and promises nothing,
    /// if a restored store has replaced that store: `own` is the generation that this agent follows.
    pub fn give(
        &mut self,
        holder: &HostId,
        generation: Revision,
        own: Revision,
        now_ms: u64,
    ) -> bool {
        if generation < own {
            return false;
        }

        self.given.retain(|_, (until_ms, _)| now_ms < *until_ms);
        self.given
            .insert(holder.clone(), (now_ms + PROMISE_KEPT_MS, generation));
        true
    }

    /// Whether a promise to `holder` may be in force.
    pub fn binds(&self, holder: &HostId, now_ms: u64) -> bool {
        let until_ms = self.given.get(holder).map_or(0, |(until_ms, _)| *until_ms);
        now_ms < until_ms.max(self.unknown_until_ms)
    }

    /// Whether a holder that follows a store before `own` has a promise. A restored store does not know that holder, so
    /// this host must acquire no lease yet.
    pub fn binds_to_replaced_store(&self, own: Revision, now_ms: u64) -> bool {
        let mut given = self.given.values();
        given.any(|(until_ms, generation)| *generation < own && now_ms < *until_ms)
    }
}

#[cfg(test)]
mod tests;
