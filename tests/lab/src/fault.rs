//! The catalog of faults, and how each is injected and healed.

use std::fmt;
use std::io;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use dujiang_api::{DcId, UnitId};
use dujiang_drill::faults::set_power;
use dujiang_drill::processes::{self, Kind, Process};
use dujiang_e2e::cluster::Cluster;
use dujiang_install::DataDir;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::clock::{self, Clock};
use crate::disk::{Disk, Throttle};
use crate::link::Link;
use crate::topology::Lab;

/// A row of the fault matrix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`Display` describes each variant")]
pub enum Fault {
    KillControl,
    KillEtcd,
    KillAgent,
    KillGuards,
    KillGateway,
    KillApplication,
    KillCollector,
    KillPrometheus,
    KillPostgres,
    KillSupervisor,
    KillDataCenter,
    FreezeControl,
    FreezeEtcd,
    FreezeAgent,
    FreezePostgres,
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
    DiskFull,
    DiskReadOnly,
    DiskSlow,
    ClockAhead,
    ClockBack,
    OutOfMemory,
    IgnoresShutdown,
    // Stalls, with their duration in seconds.
    StallAgent(u8),
    StallControl(u8),
    StallDisk(u8),
}

impl Fault {
    /// All faults, in matrix order.
    pub const ALL: [Self; 45] = [
        Self::KillControl,
        Self::KillEtcd,
        Self::KillAgent,
        Self::KillGuards,
        Self::KillGateway,
        Self::KillApplication,
        Self::KillCollector,
        Self::KillPrometheus,
        Self::KillPostgres,
        Self::KillSupervisor,
        Self::KillDataCenter,
        Self::FreezeControl,
        Self::FreezeEtcd,
        Self::FreezeAgent,
        Self::FreezePostgres,
        Self::Isolate,
        Self::DropInbound,
        Self::DropOutbound,
        Self::CutLink,
        Self::LinkDropInbound,
        Self::LinkDropOutbound,
        Self::CutControl,
        Self::ControlDropInbound,
        Self::ControlDropOutbound,
        Self::Loss,
        Self::Jitter,
        Self::DiskFull,
        Self::DiskReadOnly,
        Self::DiskSlow,
        Self::ClockAhead,
        Self::ClockBack,
        Self::OutOfMemory,
        Self::IgnoresShutdown,
        Self::StallAgent(1),
        Self::StallAgent(2),
        Self::StallAgent(4),
        Self::StallAgent(8),
        Self::StallControl(1),
        Self::StallControl(2),
        Self::StallControl(4),
        Self::StallControl(8),
        Self::StallDisk(1),
        Self::StallDisk(2),
        Self::StallDisk(4),
        Self::StallDisk(8),
    ];

    /// How long the fault lasts in the matrix.
    pub fn duration(self) -> Duration {
        match self {
            Self::StallAgent(seconds) | Self::StallControl(seconds) | Self::StallDisk(seconds) => {
                Duration::from_secs(seconds.into())
            }
            _ => FAULT_DURATION,
        }
    }

    /// Whether this is a stall that must not raise the epoch of a serving unit under the timing profile `fast`.
    pub fn is_tolerated(self) -> bool {
        matches!(
            self,
            Self::StallAgent(..=1) | Self::StallControl(_) | Self::StallDisk(..=8)
        )
    }

    /// Whether the fault needs a [`Disk`].
    pub fn needs_disk(self) -> bool {
        matches!(
            self,
            Self::DiskFull | Self::DiskReadOnly | Self::DiskSlow | Self::StallDisk(_)
        )
    }

    /// Whether the fault needs a [`Clock`].
    pub fn needs_clock(self) -> bool {
        matches!(self, Self::ClockAhead | Self::ClockBack)
    }

    /// Applies a network fault to the links; false for any other fault.
    fn apply(self, lab: &Lab, network: usize) -> bool {
        let cut = |link: &mut Link| link.cut = true;
        let cut_control = |link: &mut Link| link.control_cut = true;
        let other = if network == 3 { 1 } else { 3 };
        match self {
            Self::Isolate => lab.isolate(network),
            Self::DropInbound => lab.change_in(network, cut),
            Self::DropOutbound => lab.change_out(network, cut),
            Self::CutLink => {
                lab.change(network, other, cut);
                lab.change(other, network, cut);
            }
            Self::LinkDropInbound => lab.change(other, network, cut),
            Self::LinkDropOutbound => lab.change(network, other, cut),
            Self::CutControl => {
                lab.change_in(network, cut_control);
                lab.change_out(network, cut_control);
            }
            Self::ControlDropInbound => lab.change_in(network, cut_control),
            Self::ControlDropOutbound => lab.change_out(network, cut_control),
            Self::Loss => {
                lab.change_in(network, |link| link.loss_per_mille = 200);
                lab.change_out(network, |link| link.loss_per_mille = 200);
            }
            Self::Jitter => lab.change_all(|link| link.jitter_us = 200_000),
            _ => return false,
        }

        true
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillControl => "kill -9 of the control plane leader",
            Self::KillEtcd => "kill -9 of the leader's etcd member",
            Self::KillAgent => "kill -9 of the agent",
            Self::KillGuards => "kill -9 of all guards",
            Self::KillGateway => "kill -9 of the gateway",
            Self::KillApplication => "kill -9 of the applications",
            Self::KillCollector => "kill -9 of the telemetry collector",
            Self::KillPrometheus => "kill -9 of Prometheus and Alertmanager",
            Self::KillPostgres => "kill -9 of the unit's PostgreSQL",
            Self::KillSupervisor => "kill -9 of the supervisor of all data centers",
            Self::KillDataCenter => "power cut of the data center",
            Self::FreezeControl => "freeze of the control plane leader",
            Self::FreezeEtcd => "freeze of the leader's etcd member",
            Self::FreezeAgent => "freeze of the agent",
            Self::FreezePostgres => "freeze of the unit's PostgreSQL",
            Self::Isolate => "partition of the data center",
            Self::DropInbound => "one-way partition: inbound",
            Self::DropOutbound => "one-way partition: outbound",
            Self::CutLink => "partition of one link",
            Self::LinkDropInbound => "one-way partition of one link: inbound",
            Self::LinkDropOutbound => "one-way partition of one link: outbound",
            Self::CutControl => "partition of the control plane only",
            Self::ControlDropInbound => "one-way partition of the control plane only: inbound",
            Self::ControlDropOutbound => "one-way partition of the control plane only: outbound",
            Self::Loss => "20 % loss",
            Self::Jitter => "200 ms jitter everywhere",
            Self::DiskFull => "full disk",
            Self::DiskReadOnly => "disk turns read-only",
            Self::DiskSlow => "slow disk",
            Self::ClockAhead => "clock jumps 1 h ahead",
            Self::ClockBack => "clock jumps 1 h back",
            Self::OutOfMemory => "OOM kill of a PostgreSQL backend",
            Self::IgnoresShutdown => "PostgreSQL ignores a fast shutdown",
            Self::StallAgent(seconds) => return write!(f, "stall of the agent for {seconds} s"),
            Self::StallControl(seconds) => {
                return write!(f, "stall of the control plane leader for {seconds} s");
            }
            Self::StallDisk(seconds) => return write!(f, "stall of the disk for {seconds} s"),
        })
    }
}

/// Where a fault is injected.
#[derive(Debug, Clone)]
pub struct Target {
    /// The data center.
    pub dc: DcId,
    /// The units, for faults of a unit's database.
    pub units: Vec<UnitId>,
    /// The data center of the control plane leader.
    pub leader: DcId,
}

/// An injected fault that has not been healed.
#[derive(Debug)]
pub struct ActiveFault {
    fault: Fault,
    network: usize,
    undo: Undo,
}

#[derive(Debug)]
enum Undo {
    /// The platform recovers without help.
    Automatic,
    Supervisor,
    Links,
    Thaw(Vec<Process>),
    PowerOn(DcId),
    FreeSpace,
    Reboot(DcId),
    Slow(Throttle),
    Clock,
}

/// Injects faults into a platform and its network, disk and clock.
#[derive(Debug)]
pub struct Injector {
    /// The simulated network.
    pub lab: Lab,
    /// The platform.
    pub cluster: Cluster,
    /// The first data center's disk, if installed.
    pub disk: Option<Disk>,
    /// The first data center's clock, if installed.
    pub clock: Option<Clock>,
}

/// Role and database in the process title of an application's PostgreSQL backend.
const BACKEND_TITLES: [&str; 2] = [": bank bank ", ": lists lists "];

fn other(error: impl fmt::Display) -> io::Error {
    io::Error::other(error.to_string())
}

fn missing(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{message} was not found"))
}

impl Injector {
    /// Injects a fault. Fails if its target does not exist or it has no effect.
    pub fn inject(&self, fault: Fault, target: &Target) -> io::Result<ActiveFault> {
        let network = Lab::network_of(target.dc.as_str());
        let undo = match fault {
            Fault::KillControl => Self::kill(&self.processes(&Kind::Control, &target.leader)?)?,
            Fault::KillEtcd => Self::kill(&self.processes(&Kind::Etcd, &target.leader)?)?,
            Fault::KillAgent => Self::kill(&self.processes(&Kind::Agent, &target.dc)?)?,
            Fault::KillGuards => Self::kill(&self.processes(&Kind::Guard, &target.dc)?)?,
            Fault::KillGateway => Self::kill(&self.processes(&Kind::Gateway, &target.dc)?)?,
            Fault::KillApplication => Self::kill(&self.processes(&Kind::Application, &target.dc)?)?,
            Fault::KillCollector => Self::kill(&self.processes(&Kind::Collector, &target.dc)?)?,
            Fault::KillPrometheus => Self::kill(&self.processes(&Kind::Prometheus, &target.dc)?)?,
            Fault::KillPostgres => {
                let mut postmasters = Vec::new();
                for unit in &target.units {
                    postmasters.extend(self.cluster.postmaster(&target.dc, unit).map_err(other)?);
                }
                Self::kill(&postmasters)?
            }
            Fault::KillSupervisor => {
                signal(
                    &self
                        .cluster
                        .processes(&Kind::Supervisor, None)
                        .map_err(other)?,
                    Signal::SIGKILL,
                )?;
                Undo::Supervisor
            }
            Fault::KillDataCenter => {
                if DataDir::open(self.cluster.data())
                    .map_err(other)?
                    .power_off_marker(&target.dc)
                    .exists()
                {
                    return Err(missing("a powered-on data center"));
                }

                set_power(self.cluster.data(), &target.dc, false)?;
                processes::kill_all(self.cluster.data(), Some(&target.dc))?;
                Undo::PowerOn(target.dc.clone())
            }
            Fault::FreezeControl | Fault::StallControl(_) => {
                Self::freeze(self.processes(&Kind::Control, &target.leader)?)?
            }
            Fault::FreezeEtcd => Self::freeze(self.processes(&Kind::Etcd, &target.leader)?)?,
            Fault::FreezeAgent | Fault::StallAgent(_) => {
                Self::freeze(self.processes(&Kind::Agent, &target.dc)?)?
            }
            Fault::FreezePostgres => Self::freeze(self.databases(target, |_| true)?)?,
            Fault::OutOfMemory => {
                let session = |title: &str| BACKEND_TITLES.iter().any(|name| title.contains(name));
                let mut sessions = Vec::new();
                for unit in &target.units {
                    sessions.extend(
                        self.database(&target.dc, unit, session)?
                            .into_iter()
                            .take(1),
                    );
                }

                Self::kill(&sessions)?
            }
            Fault::IgnoresShutdown => {
                Self::freeze(self.databases(target, |title| title.contains("checkpointer"))?)?
            }
            Fault::DiskFull => {
                self.disk()?.fill()?;
                Undo::FreeSpace
            }
            Fault::DiskReadOnly => {
                self.disk()?.turn_read_only()?;
                Undo::Reboot(target.dc.clone())
            }
            Fault::DiskSlow => Undo::Slow(self.disk()?.slow()?),
            Fault::StallDisk(_) => Undo::Slow(self.disk()?.stall(fault.duration())?),
            Fault::ClockAhead => self.jump(&target.dc, 3_600)?,
            Fault::ClockBack => self.jump(&target.dc, -3_600)?,
            _ => {
                fault.apply(&self.lab, network);
                Undo::Links
            }
        };

        Ok(ActiveFault {
            fault,
            network,
            undo,
        })
    }

    /// Heals one fault and keeps the `remaining` ones in effect.
    pub fn heal(&self, active: ActiveFault, remaining: &[ActiveFault]) -> io::Result<()> {
        match active.undo {
            Undo::Automatic => {}
            Undo::Supervisor => {
                // Do not wait for `up`: the caller measures the recovery time.
                let mut command = self.cluster.command(&["up", "--detach"]).into_std();
                let mut up = command
                    .stdout(Stdio::null())
                    .stderr(Stdio::null())
                    .spawn()?;
                thread::spawn(move || up.wait());
            }
            Undo::Links => {
                self.lab.heal();
                for other in remaining {
                    other.fault.apply(&self.lab, other.network);
                }
            }
            Undo::Thaw(frozen) => {
                for process in frozen {
                    process.signal(Signal::SIGCONT)?;
                }
            }
            Undo::PowerOn(dc) => set_power(self.cluster.data(), &dc, true)?,
            Undo::FreeSpace => self.disk()?.free_space()?,
            Undo::Reboot(dc) => {
                set_power(self.cluster.data(), &dc, false)?;
                processes::kill_all(self.cluster.data(), Some(&dc))?;
                self.disk()?.repair()?;
                set_power(self.cluster.data(), &dc, true)?;
            }
            Undo::Slow(slow) => slow.end()?,
            Undo::Clock => self.clock()?.set(0)?,
        }
        Ok(())
    }

    fn disk(&self) -> io::Result<&Disk> {
        self.disk.as_ref().ok_or_else(|| missing("the lab's disk"))
    }

    fn clock(&self) -> io::Result<&Clock> {
        self.clock
            .as_ref()
            .ok_or_else(|| missing("the lab's clock"))
    }

    /// Shifts the wall clock of the agent and its children.
    fn jump(&self, dc: &DcId, offset_s: i64) -> io::Result<Undo> {
        let clock = self.clock()?;
        if !self
            .processes(&Kind::Agent, dc)?
            .iter()
            .any(|agent| clock::is_read_by(agent.pid))
        {
            return Err(missing("an agent that uses the lab's clock"));
        }

        if let Err(error) = clock.set(offset_s) {
            clock.set(0)?;
            return Err(error);
        }

        Ok(Undo::Clock)
    }

    fn processes(&self, kind: &Kind, dc: &DcId) -> io::Result<Vec<Process>> {
        self.cluster.processes(kind, Some(dc)).map_err(other)
    }

    /// PostgreSQL processes of the target units, filtered by title.
    fn databases(
        &self,
        target: &Target,
        filter: impl Fn(&str) -> bool,
    ) -> io::Result<Vec<Process>> {
        let mut matches = Vec::new();
        for unit in &target.units {
            matches.extend(self.database(&target.dc, unit, &filter)?);
        }
        Ok(matches)
    }

    fn database(
        &self,
        dc: &DcId,
        unit: &UnitId,
        filter: impl Fn(&str) -> bool,
    ) -> io::Result<Vec<Process>> {
        let mut matches = processes::replica(self.cluster.data(), dc, unit)?;
        matches.retain(|process| filter(&process.title()));
        Ok(matches)
    }

    fn kill(processes: &[Process]) -> io::Result<Undo> {
        signal(processes, Signal::SIGKILL)?;
        Ok(Undo::Automatic)
    }

    fn freeze(processes: Vec<Process>) -> io::Result<Undo> {
        signal(&processes, Signal::SIGSTOP)?;
        Ok(Undo::Thaw(processes))
    }
}

/// Signals every process. An empty list is an error, because the fault would have no effect.
fn signal(processes: &[Process], signal: Signal) -> io::Result<()> {
    if processes.is_empty() {
        return Err(missing("the target process"));
    }
    processes
        .iter()
        .try_for_each(|process| process.signal(signal))
}

/// Duration of a fault in the matrix: longer than a lease plus an election.
pub const FAULT_DURATION: Duration = Duration::from_secs(9);

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn fault_names_are_unique() {
        let names: BTreeSet<_> = Fault::ALL.iter().map(ToString::to_string).collect();
        assert_eq!(names.len(), Fault::ALL.len());
    }
}
