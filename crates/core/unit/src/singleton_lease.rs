//! The leader's account of one singleton lease, which decides when a successor may start.
//!
//! The leader records each grant before it replies. A lease that has ended is never granted again, so the end can be
//! stored afterwards, and that write may fail or be repeated. A new leader assumes that its predecessor has just
//! granted the lease.

use dujiang_api::application::singleton::{LEASE_MS, LeaseAction, LeaseRequest};
use dujiang_types::{Epoch, HostId, Revision};

/// The milliseconds between the expiry of a lease and the choice of a successor. The margin covers clock drift, and the
/// time that the kernel needs to kill the processes.
const MARGIN_MS: u64 = 1_000;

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

/// One singleton lease. All times are milliseconds since the start of the control server.
#[derive(Debug, Clone)]
pub struct SingletonLease {
    /// Which lease this is.
    pub id: LeaseId,
    granted_ms: u64,
    has_ended: bool,
}

impl SingletonLease {
    /// Begins to account for a lease that the leader has just read from the store.
    pub fn new(id: LeaseId, now_ms: u64) -> Self {
        Self {
            id,
            granted_ms: now_ms,
            has_ended: false,
        }
    }

    /// Handles the request of `host` in `term`, and returns whether the lease is granted for [`LEASE_MS`].
    pub fn handle(
        &mut self,
        term: Revision,
        host: &HostId,
        request: LeaseRequest,
        now_ms: u64,
    ) -> bool {
        if self.has_ended
            || (term, host, request.epoch) != (self.id.term, &self.id.host, self.id.epoch)
        {
            return false;
        }

        self.granted_ms = self.granted_ms.max(now_ms);
        match request.action {
            LeaseAction::Renew => true,
            // The server may have started on a restored store, which does not name the host that has the last lease.
            LeaseAction::Acquire => now_ms >= LEASE_MS + MARGIN_MS,
            LeaseAction::Release => {
                self.has_ended = true;
                false
            }
        }
    }

    /// Ends the lease if it expired at least `delay_ms` ago. Returns whether the lease has ended, now or earlier.
    pub fn end_if_expired(&mut self, delay_ms: u64, now_ms: u64) -> bool {
        self.has_ended |= now_ms >= self.granted_ms + LEASE_MS + MARGIN_MS + delay_ms;
        self.has_ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 100_000;

    fn lease(now_ms: u64) -> SingletonLease {
        let id = LeaseId {
            term: Revision(1),
            host: "a".parse().unwrap(),
            epoch: Epoch(7),
        };
        SingletonLease::new(id, now_ms)
    }

    fn request(lease: &mut SingletonLease, action: LeaseAction, now_ms: u64) -> bool {
        let LeaseId { term, host, epoch } = lease.id.clone();
        lease.handle(term, &host, LeaseRequest { epoch, action }, now_ms)
    }

    #[test]
    fn lease_ends_only_after_the_last_grant_has_expired() {
        for silence_ms in (0..3 * LEASE_MS).step_by(250) {
            let mut lease = lease(START_MS);
            let granted_ms = START_MS + 9_000;
            assert!(request(&mut lease, LeaseAction::Renew, granted_ms));

            let now_ms = granted_ms + silence_ms;
            let has_ended = lease.end_if_expired(0, now_ms);
            assert_eq!(has_ended, silence_ms >= 16_000);
            assert_eq!(
                request(&mut lease, LeaseAction::Acquire, now_ms),
                !has_ended
            );
        }
    }

    #[test]
    fn only_the_holder_renews_or_releases() {
        let mut lease = lease(START_MS);
        for (term, host, epoch) in [(2, "a", 7), (1, "b", 7), (1, "a", 6)] {
            for action in [LeaseAction::Renew, LeaseAction::Release] {
                let request = LeaseRequest {
                    epoch: Epoch(epoch),
                    action,
                };
                assert!(!lease.handle(Revision(term), &host.parse().unwrap(), request, START_MS));
            }
        }
        assert!(!lease.end_if_expired(0, START_MS + LEASE_MS));

        request(&mut lease, LeaseAction::Release, START_MS);
        assert!(lease.end_if_expired(30_000, START_MS));
    }

    #[test]
    fn new_server_keeps_a_singleton_running_but_starts_none() {
        let mut lease = lease(0);
        assert!(request(&mut lease, LeaseAction::Renew, 10));
        assert!(!request(&mut lease, LeaseAction::Acquire, LEASE_MS));
    }
}
