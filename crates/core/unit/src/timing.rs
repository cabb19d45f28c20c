//! Timeouts and thresholds of the failover state machine, for each [`TimingProfile`].

use dujiang_api::platform::TimingProfile;

/// The longest that a guard takes to kill PostgreSQL, in milliseconds.
pub const KILL_MS_MAX: u64 = 430;
/// Clocks drift apart by less than one part in this many.
pub(crate) const DRIFT: u64 = 50;

/// Timeouts in milliseconds and thresholds in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Duration of a primary's lease.
    pub lease_ms: u64,
    /// How often an agent reports and renews.
    pub renew_ms: u64,
    /// Extra wait after a lease before a promotion. Covers the guard's time to kill PostgreSQL and 2 % clock
    /// drift.
    pub margin_ms: u64,
    /// Age at which a report is stale. It must be shorter than the lease, or a standby lost
    /// together with the home would still count as available.
    pub fresh_ms: u64,
    /// Time without a completed write probe after which a primary's lease is no longer renewed. Longer than a
    /// lease, because disks stall for seconds far more often than they fail silently.
    pub probe_ms_max: u64,
    /// Time for gateways to hold and drain a unit's requests before a move is aborted, and then again for open transactions.
    pub drain_ms_max: u64,
    /// Time for the primary's clean shutdown before a move falls back to an election.
    pub seal_ms_max: u64,
    /// Time for a promotion, including WAL replay.
    pub promote_ms_max: u64,
    /// Time that an election waits for a cleanly stopped or stalled home before preferring another replica.
    pub home_grace_ms: u64,
    /// A member of the sync set that has not been streaming for this long leaves it, so that the record needs
    /// fewer replicas to prove completeness. Longer than a reconnect, shorter than a second failure is likely.
    pub member_lost_ms: u64,
    /// Time for the restart of a gateway or an instance at the home, before the unit moves. It exceeds the longest delay
    /// between two restarts, so a program that crashes on some request does not carry the unit from one data center to the next.
    pub restart_ms_max: u64,
    /// Maximum replication lag at which a standby may join the sync set.
    pub join_lag_bytes_max: u64,
}

impl Timing {
    /// Tolerates four lost renewals, yet fails over within five seconds.
    pub const FAST: Self = Self {
        lease_ms: 2_500,
        renew_ms: 500,
        margin_ms: 500,
        fresh_ms: 1_500,
        probe_ms_max: 8_000,
        drain_ms_max: 2_000,
        seal_ms_max: 5_000,
        promote_ms_max: 15_000,
        home_grace_ms: 3_000,
        member_lost_ms: 5_000,
        restart_ms_max: 8_000,
        join_lag_bytes_max: 16 << 20,
    }
    .validated();

    /// Tolerates a host that gets little CPU time, or none for eight seconds.
    pub const PATIENT: Self = Self {
        lease_ms: 10_000,
        renew_ms: 1_000,
        margin_ms: 700,
        fresh_ms: 7_500,
        probe_ms_max: 20_000,
        drain_ms_max: 5_000,
        seal_ms_max: 15_000,
        promote_ms_max: 45_000,
        home_grace_ms: 10_000,
        member_lost_ms: 10_000,
        restart_ms_max: 20_000,
        ..Self::FAST
    }
    .validated();

    /// The values of a profile.
    pub const fn of(profile: TimingProfile) -> Self {
        match profile {
            TimingProfile::Fast => Self::FAST,
            TimingProfile::Patient => Self::PATIENT,
        }
    }

    /// The longest stall of an agent, a control server or a whole host that costs no lease, in milliseconds. It may begin
    /// just before a renewal, and another interval remains for the renewal after it.
    pub const fn stall_ms_max(&self) -> u64 {
        self.lease_ms - 2 * self.renew_ms
    }

    /// How long after its last report a gateway counts as running, in milliseconds. Gateways report less often than agents.
    pub const fn gateway_alive_ms(&self) -> u64 {
        self.fresh_ms + 1_500
    }

    /// Checks the relations between the values, at compile time.
    const fn validated(self) -> Self {
        assert!(
            self.margin_ms >= KILL_MS_MAX + self.lease_ms / DRIFT,
            "a primary could outlive the margin"
        );
        assert!(
            self.fresh_ms >= 3 * self.renew_ms,
            "two lost reports would make a host look unreachable"
        );
        assert!(
            self.fresh_ms <= self.stall_ms_max(),
            "a lease could expire during an unnoticed pause of the controller"
        );
        assert!(
            self.probe_ms_max > self.lease_ms,
            "a stalled agent would find its probe outdated"
        );
        assert!(
            self.member_lost_ms > self.stall_ms_max(),
            "a stall would change the sync set"
        );
        assert!(
            self.seal_ms_max > self.stall_ms_max(),
            "a stall would turn a move into an election"
        );
        assert!(
            self.promote_ms_max > self.lease_ms + self.margin_ms,
            "a promotion may have to wait for a promise"
        );

        self
    }
}
