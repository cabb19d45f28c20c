//! Timeouts and thresholds of the failover state machine, for each [`TimingProfile`].

use dujiang_api::datacenter::TimingProfile;
use dujiang_types::read_lease;

/// The longest that a guard takes to kill PostgreSQL, in milliseconds.
pub const KILL_MS_MAX: u64 = 430;
/// The assumed bound on clock drift, as a divisor: two clocks drift apart by less than 1/50, or 2 %.
pub(crate) const DRIFT: u64 = 50;

/// The timeouts, in milliseconds, and the thresholds, in bytes, that one timing profile sets for leases, moves and
/// failovers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long, in milliseconds, a primary's lease lasts unless it is renewed. The lease is the primary's permission
    /// to run.
    pub lease_ms: u64,
    /// The interval at which an agent reports to the control plane and renews its leases.
    pub renew_ms: u64,
    /// Extra wait after a lease before a promotion. Covers the guard's time to kill PostgreSQL and 2 % clock
    /// drift.
    pub margin_ms: u64,
    /// How long an election waits after the sync set has detached: one read lease, and its clock's drift.
    pub read_lease_wait_ms: u64,
    /// The age at which an agent's report is stale. This age must be shorter than the lease. Otherwise a standby that
    /// was lost together with the home would still count as available.
    pub fresh_ms: u64,
    /// Time without a completed write probe after which a primary's lease is no longer renewed. Longer than a
    /// lease, because disks stall for seconds far more often than they fail silently. This time is also the probe's
    /// timeout.
    ///
    /// The value is the longest tolerated stall of a disk plus two renewal intervals: the stall may begin one interval
    /// after the last probe, and the probe after the stall needs time too. For example, `fast` tolerates a stall of 8 s,
    /// so its value is 9 s.
    pub probe_ms_max: u64,
    /// How long a move waits for gateways to hold and drain a unit's requests, before the move is aborted. The seal
    /// then waits for open transactions for the same time again.
    pub drain_ms_max: u64,
    /// Time for the primary's clean shutdown before a move falls back to an election.
    pub seal_ms_max: u64,
    /// How long a promotion, including WAL replay, may take before the controller starts another election.
    pub promote_ms_max: u64,
    /// Time that an election waits for a cleanly stopped or stalled home before preferring another replica.
    pub home_grace_ms: u64,
    /// How long a member of the sync set may fail to stream before it is removed from the set. After the removal, an
    /// election needs fewer replicas for its proof. The time is longer than a reconnect, but short enough that a second
    /// failure within it is unlikely.
    pub member_lost_ms: u64,
    /// How long a failed gateway or instance at the home may take to restart, before the unit moves. This time exceeds
    /// the longest delay between two restarts, so a program that crashes on some request does not drive the unit from
    /// one data center to the next.
    pub restart_ms_max: u64,
    /// Maximum replication lag at which a standby may join the sync set.
    pub join_lag_bytes_max: u64,
}

impl Timing {
    /// The `fast` profile, which tolerates four lost lease renewals and still fails over within five seconds.
    pub const FAST: Self = Self {
        lease_ms: 2_500,
        renew_ms: 500,
        margin_ms: 500,
        read_lease_wait_ms: read_lease::DURATION_MS + read_lease::DURATION_MS / DRIFT + 2,
        fresh_ms: 1_500,
        probe_ms_max: 9_000,
        drain_ms_max: 2_000,
        seal_ms_max: 5_000,
        promote_ms_max: 15_000,
        home_grace_ms: 3_000,
        member_lost_ms: 5_000,
        restart_ms_max: 8_000,
        join_lag_bytes_max: 16 << 20,
    }
    .validated();

    /// The `patient` profile, which tolerates a host that gets little CPU time, or none for eight seconds.
    pub const PATIENT: Self = Self {
        lease_ms: 10_000,
        renew_ms: 1_000,
        margin_ms: 700,
        fresh_ms: 7_500,
        probe_ms_max: 22_000,
        drain_ms_max: 5_000,
        seal_ms_max: 15_000,
        promote_ms_max: 45_000,
        home_grace_ms: 10_000,
        member_lost_ms: 10_000,
        restart_ms_max: 20_000,
        ..Self::FAST
    }
    .validated();

    /// Returns the lease duration, timeouts and thresholds of the timing profile `fast` or `patient`.
    pub const fn of(profile: TimingProfile) -> Self {
        match profile {
            TimingProfile::Fast => Self::FAST,
            TimingProfile::Patient => Self::PATIENT,
        }
    }

    /// The longest stall of an agent, a control server or a whole host that does not let a lease expire, in
    /// milliseconds. Two renewal intervals are subtracted from the lease: the stall may begin just before a renewal,
    /// and the renewal after the stall needs time too.
    pub const fn stall_ms_max(&self) -> u64 {
        self.lease_ms - 2 * self.renew_ms
    }

    /// How long after its last report a gateway counts as running, in milliseconds. Gateways report less often than agents.
    pub const fn gateway_alive_ms(&self) -> u64 {
        self.fresh_ms + 1_500
    }

    /// Returns these timing values unchanged, after asserting the relations between them on which failover depends. In
    /// a constant, a violation is a compile error.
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
