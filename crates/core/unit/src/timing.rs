//! Timeouts and thresholds of the failover state machine, each with its rationale.

use serde::{Deserialize, Serialize};

/// Timeouts in milliseconds and thresholds in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// Duration of a primary's lease. Tolerates four lost renewals, yet allows failover within five seconds.
    pub lease_ms: u64,
    /// How often an agent reports and renews.
    pub renew_ms: u64,
    /// Extra wait after a lease before a promotion. Covers the guard's time to kill PostgreSQL and 2 % clock
    /// drift.
    pub margin_ms: u64,
    /// Age at which a report is stale: three renewals. It must be shorter than the lease, or a standby lost
    /// together with the home would still count as available.
    pub fresh_ms: u64,
    /// Time for gateways to hold and drain a unit's requests before a move is aborted.
    pub drain_ms_max: u64,
    /// Time for the primary's clean shutdown before a move falls back to an election.
    pub seal_ms_max: u64,
    /// Time for a promotion, including WAL replay.
    pub promote_ms_max: u64,
    /// Time that an election waits for a cleanly stopped home before preferring another replica.
    pub home_grace_ms: u64,
    /// A member of the sync set that has not been streaming for this long leaves it, so that the record needs
    /// fewer replicas to prove completeness. Longer than a reconnect, shorter than a second failure is likely.
    pub member_lost_ms: u64,
    /// Maximum replication lag at which a standby may join the sync set.
    pub join_lag_bytes_max: u64,
}

impl Timing {
    /// How long after its last report a move still waits for a gateway, in milliseconds.
    pub fn gateway_alive_ms(&self) -> u64 {
        2 * self.fresh_ms
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease_ms: 2_500,
            renew_ms: 500,
            margin_ms: 500,
            fresh_ms: 1_500,
            drain_ms_max: 2_000,
            seal_ms_max: 5_000,
            promote_ms_max: 15_000,
            home_grace_ms: 3_000,
            member_lost_ms: 5_000,
            join_lag_bytes_max: 16 << 20,
        }
    }
}
