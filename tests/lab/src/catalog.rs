//! The rows of the fault matrix: which fault each row injects, how long the fault lasts, and what the row expects.

use std::time::Duration;

/// The processes that a fault kills or freezes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The control plane leader.
    Control,
    /// The etcd member beside the control plane leader.
    Etcd,
    /// The agent.
    Agent,
    /// The guards of all replicas.
    Guards,
    /// The guard of the first target unit.
    Guard,
    /// The gateway.
    Gateway,
    /// All application instances.
    Instances,
    /// The bank's instance, which has no sidecar.
    Bank,
    /// The program of the application `visits`, which runs behind a sidecar.
    Program,
    /// The sidecar of the application `visits`.
    Sidecar,
    /// The cache server of the application `visits`.
    Cache,
    /// The telemetry collector.
    Collector,
    /// All Prometheus and Alertmanager servers.
    Monitoring,
    /// The Prometheus server that scrapes the data center and evaluates the alert rules.
    Prometheus,
    /// All PostgreSQL processes of the target units.
    Postgres,
    /// The postmasters of the target units.
    Postmasters,
    /// The postmaster of the first target unit. While it is frozen, open sessions work and new connections hang.
    Postmaster,
    /// One backend of an application in each target unit.
    Backend,
    /// The checkpointers of the target units. While a checkpointer is frozen, a fast shutdown does not finish.
    Checkpointers,
    /// The WAL senders of the target units. While they are frozen, commits wait for a standby.
    WalSenders,
}

/// A fault of the links of one data center.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "`ROWS` describes each variant")]
pub enum Network {
    Isolate,
    DropInbound,
    DropOutbound,
    CutLink,
    LinkDropInbound,
    LinkDropOutbound,
    CutControl,
    ControlDropInbound,
    ControlDropOutbound,
    Loss,
    Jitter,
    Reordering,
}

/// A fault that the lab can inject into a platform.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Kills the victim's processes with SIGKILL.
    Kill(Victim),
    /// Freezes the victim's processes with SIGSTOP.
    Freeze(Victim),
    /// Freezes a postmaster and kills the bank's instance, whose successor then needs new connections.
    FreezePostmasterAndKillBank,
    /// Kills the supervisor of all data centers.
    KillSupervisor,
    /// Kills all processes of the data center, and keeps them from restarting.
    PowerCut,
    /// A power cut while a primary writes more WAL than its standbys keep.
    PowerCutAfterWrites,
    /// Drops or delays packets.
    Network(Network),
    /// Fills the disk within this time, and keeps it full.
    DiskFull(Duration),
    /// The file system turns read-only.
    DiskReadOnly,
    /// Writes stall most of the time.
    DiskSlow,
    /// Writes stall once, for this time.
    DiskStall(Duration),
    /// The wall clock jumps by this number of seconds.
    ClockJump(i64),
    /// A member of another tenant deploys an application that takes all the resources it can.
    HostileTenant,
}

/// The extra equipment that a lab platform needs for a fault, in addition to the bank and the `lists` application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Equipment {
    /// No extra equipment.
    #[default]
    None,
    /// A disk that can fail, in the first data center.
    Disk,
    /// A wall clock that can jump, in the first data center.
    Clock,
    /// The application `visits`, which has a sidecar and a cache.
    Sidecar,
    /// A tenant with a member, and a disk that the tenant may try to fill.
    Tenant,
    /// A witness, so that commits are in both regions.
    Witness,
}

impl Fault {
    /// The extra equipment that the platform needs for this fault.
    pub fn equipment(self) -> Equipment {
        match self {
            Self::DiskFull(_) | Self::DiskReadOnly | Self::DiskSlow | Self::DiskStall(_) => {
                Equipment::Disk
            }
            Self::ClockJump(_) => Equipment::Clock,
            Self::Freeze(Victim::Program | Victim::Sidecar | Victim::Cache) => Equipment::Sidecar,
            Self::HostileTenant => Equipment::Tenant,
            _ => Equipment::None,
        }
    }

    /// Whether the fault leaves so much data behind that the next cell needs a new platform.
    pub fn spoils_platform(self) -> bool {
        matches!(self, Self::PowerCutAfterWrites | Self::HostileTenant)
    }
}

/// A row of the fault matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Row {
    /// The row's title, which also identifies its results.
    pub name: &'static str,
    /// The fault that the row injects.
    pub fault: Fault,
    /// How long the fault lasts, or `None` if the fault lasts until the platform has cured it.
    pub duration: Option<Duration>,
    /// Whether the fault must not raise the epoch of a serving unit, under the timing profile `fast`.
    pub is_tolerated: bool,
    /// The target for the longest write gap of any unit, if the row has one.
    pub gap_target: Option<Duration>,
}

/// The target for the write gap after one process freezes or a disk fills, under the timing profile `fast`.
const GAP_TARGET: Duration = Duration::from_secs(15);

const fn row(name: &'static str, fault: Fault) -> Row {
    Row {
        name,
        fault,
        duration: None,
        is_tolerated: false,
        gap_target: None,
    }
}

impl Row {
    /// The row with this name, if there is one.
    pub fn named(name: &str) -> Option<Self> {
        ROWS.iter().find(|row| row.name == name).copied()
    }

    const fn lasting(mut self, seconds: u64) -> Self {
        self.duration = Some(Duration::from_secs(seconds));
        self
    }

    const fn tolerated(mut self) -> Self {
        self.is_tolerated = true;
        self
    }

    const fn with_gap_target(mut self) -> Self {
        self.gap_target = Some(GAP_TARGET);
        self
    }
}

const fn kill(name: &'static str, victim: Victim) -> Row {
    row(name, Fault::Kill(victim))
}

const fn freeze(name: &'static str, victim: Victim) -> Row {
    row(name, Fault::Freeze(victim)).with_gap_target()
}

const fn stall(name: &'static str, victim: Victim, seconds: u64) -> Row {
    row(name, Fault::Freeze(victim)).lasting(seconds)
}

const fn stall_disk(name: &'static str, seconds: u64) -> Row {
    row(name, Fault::DiskStall(Duration::from_secs(seconds))).lasting(seconds)
}

const fn fill_disk(name: &'static str, seconds: u64) -> Row {
    row(name, Fault::DiskFull(Duration::from_secs(seconds))).with_gap_target()
}

const fn network(name: &'static str, fault: Network) -> Row {
    row(name, Fault::Network(fault))
}

/// All rows. `verify/parts.toml` must list each of them.
#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    kill("kill -9 of the control plane leader", Victim::Control),
    kill("kill -9 of the leader's etcd member", Victim::Etcd),
    kill("kill -9 of the agent", Victim::Agent),
    kill("kill -9 of all guards", Victim::Guards),
    kill("kill -9 of the gateway", Victim::Gateway),
    kill("kill -9 of the applications", Victim::Instances),
    kill("kill -9 of the telemetry collector", Victim::Collector),
    kill("kill -9 of Prometheus and Alertmanager", Victim::Monitoring),
    kill("kill -9 of the unit's PostgreSQL", Victim::Postmasters),
    kill("OOM kill of a PostgreSQL backend", Victim::Backend),
    row("kill -9 of the supervisor of all data centers", Fault::KillSupervisor),
    row("power cut of the data center", Fault::PowerCut),

    network("partition of the data center", Network::Isolate),
    network("one-way partition: inbound", Network::DropInbound),
    network("one-way partition: outbound", Network::DropOutbound),
    network("partition of one link", Network::CutLink),
    network("one-way partition of one link: inbound", Network::LinkDropInbound),
    network("one-way partition of one link: outbound", Network::LinkDropOutbound),
    network("partition of the control plane only", Network::CutControl),
    network("one-way partition of the control plane only: inbound", Network::ControlDropInbound),
    network("one-way partition of the control plane only: outbound", Network::ControlDropOutbound),
    network("20 % loss", Network::Loss),
    network("200 ms jitter everywhere", Network::Jitter),
    network("reordered packets during backups", Network::Reordering).lasting(30),

    stall("stall of the agent for 1 s", Victim::Agent, 1).tolerated(),
    stall("stall of the agent for 2 s", Victim::Agent, 2),
    stall("stall of the agent for 4 s", Victim::Agent, 4),
    stall("stall of the agent for 8 s", Victim::Agent, 8),
    stall("stall of the control plane leader for 1 s", Victim::Control, 1).tolerated(),
    stall("stall of the control plane leader for 2 s", Victim::Control, 2).tolerated(),
    stall("stall of the control plane leader for 4 s", Victim::Control, 4).tolerated(),
    stall("stall of the control plane leader for 8 s", Victim::Control, 8).tolerated(),

    freeze("freeze of the control plane leader", Victim::Control),
    freeze("freeze of the leader's etcd member", Victim::Etcd),
    freeze("freeze of the agent", Victim::Agent),
    freeze("freeze of the unit's PostgreSQL", Victim::Postgres),
    freeze("PostgreSQL ignores a fast shutdown", Victim::Checkpointers),
    freeze("freeze of the gateway", Victim::Gateway),
    freeze("freeze of an instance without a sidecar", Victim::Bank),
    freeze("freeze of a postmaster alone", Victim::Postmaster),
    row("freeze of a postmaster, then kill -9 of the instance", Fault::FreezePostmasterAndKillBank).with_gap_target(),
    freeze("freeze of the WAL senders", Victim::WalSenders),
    freeze("freeze of a guard", Victim::Guard),
    freeze("freeze of the telemetry collector", Victim::Collector),
    freeze("freeze of Prometheus", Victim::Prometheus),
    freeze("freeze of an instance with a sidecar", Victim::Program),
    freeze("freeze of a sidecar", Victim::Sidecar),
    freeze("freeze of a cache", Victim::Cache),

    fill_disk("full disk", 0),
    fill_disk("disk fills up over 30 s", 30),
    row("disk turns read-only", Fault::DiskReadOnly),
    row("slow disk", Fault::DiskSlow),
    stall_disk("stall of the disk for 1 s", 1).tolerated(),
    stall_disk("stall of the disk for 2 s", 2).tolerated(),
    stall_disk("stall of the disk for 4 s", 4).tolerated(),
    stall_disk("stall of the disk for 8 s", 8).tolerated(),

    row("clock jumps 1 h ahead", Fault::ClockJump(3_600)),
    row("clock jumps 1 h back", Fault::ClockJump(-3_600)),

    row("power cut after sustained writes", Fault::PowerCutAfterWrites),
    row("hostile tenant", Fault::HostileTenant).lasting(45).tolerated(),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn row_names_are_unique() {
        let names: BTreeSet<_> = ROWS.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), ROWS.len());
    }
}
