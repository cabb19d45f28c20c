//! Injects the faults of the [catalog](crate::catalog), checks whether the platform has dealt with them, and heals
//! them.

use std::io;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use dujiang_api::status::Status;
use dujiang_drill::faults::set_power;
use dujiang_local::DataDir;
use dujiang_local::processes::{self, Kind, Process};
use dujiang_platform::cluster::Cluster;
use dujiang_types::{DcId, UnitId};
use nix::sys::signal::Signal;

use crate::catalog::{Fault, Network, Victim};
use crate::clock::{self, Clock};
use crate::disk::{Disk, DiskFault};
use crate::link::Link;
use crate::tenant;
use crate::topology::Lab;
use crate::victims::{self, Target};

/// How long a primary is cut off from its standbys before a power cut, so that its WAL diverges. The time includes at
/// least one write probe, and is shorter than a lease.
const DIVERGENCE_DURATION: Duration = Duration::from_secs(1);
/// The largest delay that jitter adds to a packet.
pub const JITTER_US: u64 = 200_000;

/// An injected fault that has not been healed.
#[derive(Debug)]
pub struct ActiveFault {
    fault: Fault,
    target: Target,
    undo: Undo,
}

#[derive(Debug)]
enum Undo {
    /// The platform recovers without help.
    Automatic,
    Supervisor,
    Links,
    Thaw(Vec<Process>),
    PowerOn,
    Reboot,
    Disk(DiskFault),
    Clock,
    Tenant,
}

impl ActiveFault {
    /// Where the fault was injected.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Whether the platform has replaced the faulty part, or no longer depends on it. `status` is `None` if the control
    /// plane did not respond.
    ///
    /// Successful commits alone do not prove containment. For example, open sessions keep committing while their
    /// postmaster is frozen.
    pub fn is_contained(&self, status: Option<&Status>) -> bool {
        let target = &self.target;
        let have_left = |units: &[UnitId]| {
            status.is_some_and(|status| {
                units
                    .iter()
                    .all(|unit| status.units[unit].unit.status.home != target.dc)
            })
        };
        if let Undo::Thaw(frozen) = &self.undo
            && !frozen.iter().any(Process::is_alive)
        {
            return true;
        }

        match self.fault {
            Fault::Freeze(Victim::Control) => status.is_some_and(|status| {
                !status.leader.is_empty() && status.leader != target.leader.as_str()
            }),
            // The other two members form a quorum.
            Fault::Freeze(Victim::Etcd) => status.is_some(),
            Fault::Freeze(Victim::Collector | Victim::Prometheus) => false,
            Fault::Freeze(
                Victim::Bank
                | Victim::Program
                | Victim::Sidecar
                | Victim::Cache
                | Victim::Guard
                | Victim::Postmaster,
            )
            | Fault::FreezePostmasterAndKillBank => have_left(&target.units[..1]),
            Fault::Freeze(_) | Fault::DiskFull(_) | Fault::DiskReadOnly => have_left(&target.units),
            _ => true,
        }
    }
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

fn missing(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{message} was not found"))
}

impl Injector {
    /// Injects a fault. Fails if the fault's target does not exist, or if the fault has no effect.
    pub fn inject(&self, fault: Fault, target: &Target) -> io::Result<ActiveFault> {
        let undo = match fault {
            Fault::Kill(victim) => {
                self.signal(victim, target, Signal::SIGKILL)?;
                Undo::Automatic
            }
            Fault::Freeze(victim) => Undo::Thaw(self.signal(victim, target, Signal::SIGSTOP)?),
            Fault::FreezePostmasterAndKillBank => {
                let bank = victims::find(&self.cluster, Victim::Bank, target)?;
                let frozen = self.signal(Victim::Postmaster, target, Signal::SIGSTOP)?;
                signal_all(&bank, Signal::SIGKILL)?;
                Undo::Thaw(frozen)
            }
            Fault::KillSupervisor => {
                let supervisors = self.cluster.processes(&Kind::Supervisor, None);
                let supervisor = supervisors.map_err(io::Error::other)?.pop();
                supervisor
                    .ok_or_else(|| missing("the supervisor"))?
                    .signal(Signal::SIGKILL)?;
                Undo::Supervisor
            }
            Fault::PowerCut | Fault::PowerCutAfterWrites => {
                let data = DataDir::open(self.cluster.data()).map_err(io::Error::other)?;
                if data.power_off_marker(&target.dc).exists() {
                    return Err(missing("a powered-on data center"));
                }

                // Without its links, a primary writes WAL that no standby has, and then needs a rewind. The links stay down
                // after the power cut, because the kernel would still deliver what the killed processes have sent.
                if fault == Fault::PowerCutAfterWrites {
                    self.lab.isolate(Lab::network_of(target.dc.as_str()));
                    thread::sleep(DIVERGENCE_DURATION);
                }

                self.power_off(&target.dc)?;
                Undo::PowerOn
            }
            Fault::Network(fault) => {
                apply(fault, &self.lab, Lab::network_of(target.dc.as_str()));
                Undo::Links
            }
            Fault::DiskFull(duration) => Undo::Disk(self.disk()?.fill(duration)?),
            Fault::DiskReadOnly => {
                self.disk()?.turn_read_only()?;
                Undo::Reboot
            }
            Fault::DiskSlow => Undo::Disk(self.disk()?.slow()?),
            Fault::DiskStall(duration) => Undo::Disk(self.disk()?.stall(duration)?),
            Fault::ClockJump(offset_s) => {
                self.jump(target, offset_s)?;
                Undo::Clock
            }
            Fault::HostileTenant => {
                tenant::attack(&self.cluster, &target.dc)?;
                Undo::Tenant
            }
        };

        Ok(ActiveFault {
            fault,
            target: target.clone(),
            undo,
        })
    }

    /// Heals one fault and keeps the `remaining` ones in effect.
    pub fn heal(&self, active: ActiveFault, remaining: &[ActiveFault]) -> io::Result<()> {
        let dc = &active.target.dc;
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
                    if let Fault::Network(fault) = other.fault {
                        apply(fault, &self.lab, Lab::network_of(other.target.dc.as_str()));
                    }
                }
            }
            // This skips the processes that the platform has killed and replaced.
            Undo::Thaw(frozen) => signal_all(&frozen, Signal::SIGCONT)?,
            Undo::PowerOn => {
                if active.fault == Fault::PowerCutAfterWrites {
                    self.lab.heal();
                }
                set_power(self.cluster.data(), dc, true)?;
            }
            Undo::Reboot => {
                self.power_off(dc)?;
                self.disk()?.repair()?;
                set_power(self.cluster.data(), dc, true)?;
            }
            Undo::Disk(fault) => fault.end()?,
            Undo::Clock => self.clock()?.set(0)?,
            Undo::Tenant => tenant::retreat(&self.cluster)?,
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

    fn power_off(&self, dc: &DcId) -> io::Result<()> {
        set_power(self.cluster.data(), dc, false)?;
        processes::kill_all(self.cluster.data(), Some(dc)).map(drop)
    }

    /// Shifts the wall clock of the agent and its children.
    fn jump(&self, target: &Target, offset_s: i64) -> io::Result<()> {
        let clock = self.clock()?;
        let agents = victims::find(&self.cluster, Victim::Agent, target)?;
        if !agents.iter().any(|agent| clock::is_read_by(agent.pid)) {
            return Err(missing("an agent that uses the lab's clock"));
        }

        if let Err(error) = clock.set(offset_s) {
            clock.set(0)?;
            return Err(error);
        }

        Ok(())
    }

    /// Signals the processes of a victim, and returns them.
    fn signal(&self, victim: Victim, target: &Target, signal: Signal) -> io::Result<Vec<Process>> {
        let processes = victims::find(&self.cluster, victim, target)?;
        signal_all(&processes, signal)?;
        Ok(processes)
    }
}

fn signal_all(processes: &[Process], signal: Signal) -> io::Result<()> {
    processes
        .iter()
        .try_for_each(|process| process.signal(signal))
}

/// Applies a network fault to the links of one network.
fn apply(fault: Network, lab: &Lab, network: usize) {
    let cut = |link: &mut Link| link.cut = true;
    let cut_control = |link: &mut Link| link.control_cut = true;
    let other = if network == 3 { 1 } else { 3 };
    match fault {
        Network::Isolate => lab.isolate(network),
        Network::DropInbound => lab.change_in(network, cut),
        Network::DropOutbound => lab.change_out(network, cut),
        Network::CutLink => {
            lab.change(network, other, cut);
            lab.change(other, network, cut);
        }
        Network::LinkDropInbound => lab.change(other, network, cut),
        Network::LinkDropOutbound => lab.change(network, other, cut),
        Network::CutControl => {
            lab.change_in(network, cut_control);
            lab.change_out(network, cut_control);
        }
        Network::ControlDropInbound => lab.change_in(network, cut_control),
        Network::ControlDropOutbound => lab.change_out(network, cut_control),
        Network::Loss => {
            lab.change_in(network, |link| link.loss_per_mille = 200);
            lab.change_out(network, |link| link.loss_per_mille = 200);
        }
        Network::Jitter => lab.change_all(|link| {
            link.jitter_us = JITTER_US;
            link.keeps_order = true;
        }),
        Network::Reordering => lab.change_all(|link| link.jitter_us = JITTER_US),
    }
}
