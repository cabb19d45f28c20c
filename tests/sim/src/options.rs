//! The options of a run: its fault scenario and injected bug.

use clap::ValueEnum;
use dujiang_api::datacenter::TimingProfile;
use dujiang_unit::Timing;

/// The class of faults in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Scenario {
    /// No faults; clients write.
    Calm,
    /// No faults; units are moved.
    Moves,
    /// Processes, machines and data centers die, freeze and come back; disks hang; clocks drift.
    Crashes,
    /// Links are cut, lossy and slow; clocks drift.
    Partitions,
    /// Combines the faults of `Crashes` and `Partitions`.
    Everything,
    /// Like `Crashes`, and the control store is also restored from an earlier backup.
    Restored,
    /// Like `Everything`, and all synchronous units commit in both regions. Elsewhere, half of them do.
    Regions,
    /// Agents, the control plane, machines and disks stall within the limits of the timing profile. No epoch may rise.
    Busy,
    /// Agents, the control plane, machines and disks stall for up to 30 s, sometimes all at once, and units move. Some
    /// units have the strict failover policy.
    Stalls,
    /// One gateway, instance or disk fails, or all instances or disks do. The fault lasts until the platform cures it.
    Parts,
    /// Like `Everything`, and up to three lasting faults hit gateways, instances and disks.
    Mixed,
    /// Regions are lost or cut off, in turn or at once. The link between them flaps, and the witness fails.
    RegionLoss,
}

impl Scenario {
    /// All scenarios.
    pub const ALL: [Self; 12] = [
        Self::Calm,
        Self::Moves,
        Self::Crashes,
        Self::Partitions,
        Self::Everything,
        Self::Restored,
        Self::Regions,
        Self::Busy,
        Self::Stalls,
        Self::Parts,
        Self::Mixed,
        Self::RegionLoss,
    ];

    /// The name on the command line.
    pub fn name(self) -> String {
        self.to_possible_value()
            .map_or_default(|value| value.get_name().to_owned())
    }

    /// True if the scenario injects crashes or network faults.
    pub fn has_faults(self) -> bool {
        self.crashes() || self.cuts()
    }

    /// True if processes and machines fail.
    pub fn crashes(self) -> bool {
        matches!(
            self,
            Self::Crashes
                | Self::Everything
                | Self::Restored
                | Self::Regions
                | Self::Mixed
                | Self::RegionLoss
        )
    }

    /// True if the network fails.
    pub fn cuts(self) -> bool {
        matches!(
            self,
            Self::Partitions | Self::Everything | Self::Regions | Self::Mixed | Self::RegionLoss
        )
    }

    /// True if nothing fails, but processes and disks stall.
    pub fn only_stalls(self) -> bool {
        matches!(self, Self::Busy | Self::Stalls)
    }

    /// True if gateways, instances and disks have lasting faults.
    pub fn breaks_parts(self) -> bool {
        matches!(self, Self::Parts | Self::Mixed)
    }

    /// True if the store is replaced by a backup.
    pub fn restores(self) -> bool {
        self == Self::Restored
    }

    /// True if clocks run at different rates.
    pub fn drifts(self) -> bool {
        self.has_faults() || self.only_stalls()
    }

    /// True if some units are asynchronous.
    pub fn has_async_units(self) -> bool {
        self != Self::Calm
    }
}

/// A bug injected around the state machine, for mutation testing of the invariants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum InjectedBug {
    /// The control plane omits the lease margin.
    SkipMargin,
    /// An election does not wait for the read leases after the standbys have detached.
    SkipReadLease,
    /// A primary stops waiting for a lost standby before the record says so.
    RelaxBeforeRecording,
    /// Replicas report their replay position as their flush position.
    ReplayPosition,
    /// Agents report a replica as detached while its WAL receiver runs.
    KeepReceivers,
    /// Unreachable replicas are treated as stopped.
    UnknownIsAbsent,
    /// A restarted control plane ignores earlier leases.
    ForgetGrants,
    /// A sync set is confirmed from `pg_stat_replication` alone.
    ConfirmByStatistics,
    /// An application treats a cancelled replication wait as success.
    TrustCancelled,
    /// An application acknowledges a retried key without waiting for replication.
    ReplayAtOnce,
    /// An agent promotes twice in one epoch.
    LeadTwice,
    /// Elections wait for unreachable data centers.
    WaitForAll,
    /// An agent does not detach a replica from a home it cannot reach.
    DetachIfReached,
    /// Elections use a shorter timing profile as soon as it is configured.
    ShortenAtOnce,
    /// A primary counts as unhealthy as soon as its disk stalls for longer than a report stays fresh.
    ImpatientProbe,
    /// The control plane judges health only by the databases, and ignores gateways, instances and disk space.
    IgnoreParts,
    /// The control plane assumes that the other data centers do not have the same fault as the unit's home.
    TrustTargets,
}

/// Options of a run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The class of faults.
    pub scenario: Scenario,
    /// Keep a trace.
    pub trace: bool,
    /// The injected bug, if any.
    pub injected_bug: Option<InjectedBug>,
    /// Whether guards may be frozen too. With a frozen guard, only the quorum is left to prevent a split brain.
    pub freezes_guards: bool,
    /// Check liveness only after healing.
    pub liveness_at_end_only: bool,
}

impl Options {
    /// A scenario without injected bugs.
    pub fn new(scenario: Scenario) -> Self {
        Self {
            scenario,
            trace: false,
            injected_bug: None,
            freezes_guards: scenario == Scenario::Everything,
            // After a restore a unit waits for all of its replicas, which is known to take long.
            // Several lasting faults can leave no data center that is able to serve.
            liveness_at_end_only: matches!(scenario, Scenario::Restored | Scenario::Mixed),
        }
    }

    /// Injects a bug.
    #[must_use]
    pub fn with(self, bug: InjectedBug) -> Self {
        Self {
            injected_bug: Some(bug),
            ..self
        }
    }

    /// Whether `bug` is injected in this run.
    pub fn has_bug(&self, bug: InjectedBug) -> bool {
        self.injected_bug == Some(bug)
    }

    /// The run's timeouts under a profile.
    pub fn timing(&self, profile: TimingProfile) -> Timing {
        let timing = Timing::of(profile);
        let margin_ms = if self.has_bug(InjectedBug::SkipMargin) {
            0
        } else {
            timing.margin_ms
        };
        let probe_ms_max = if self.has_bug(InjectedBug::ImpatientProbe) {
            timing.fresh_ms
        } else {
            timing.probe_ms_max
        };

        let read_lease_wait_ms = if self.has_bug(InjectedBug::SkipReadLease) {
            0
        } else {
            timing.read_lease_wait_ms
        };

        Timing {
            margin_ms,
            read_lease_wait_ms,
            probe_ms_max,
            ..timing
        }
    }
}
