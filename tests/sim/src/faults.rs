//! Injects the scheduled faults and heals them.

use rand::RngExt;

use crate::event::Event;
use crate::network::Channel;
use crate::state::faults::Fault;
use crate::state::plan::{isolation, random_duration};
use crate::topology::{DC_COUNT, Dc, Proc, ReplicaId, dc_index};
use crate::trace::{MS, Micros, SECOND};
use crate::world::World;

/// Time that a resumed guard may take to stop its database.
const GUARD_GRACE: Micros = 500 * MS;

impl World {
    /// Schedules the plan's faults, moves and final healing in the event queue, and applies the plan's network noise.
    pub fn schedule_plan(&mut self) {
        (self.net.loss, self.net.duplication, self.net.straggling) = self.plan.noise;
        for (time, fault) in self.plan.faults.clone() {
            self.later(time, Event::Fault(fault));
        }
        for time in self.plan.moves.clone() {
            self.later(time, Event::RequestMove);
        }

        self.later(self.plan.heal, Event::Heal);
    }

    /// True once all faults are healed.
    pub fn healed(&self) -> bool {
        self.now >= self.plan.heal
    }

    pub(crate) fn fault(&mut self, fault: Fault) {
        if self.healed() {
            return;
        }

        let fault = self.aim(fault);
        self.log("FAULT", || format!("{fault:?}"));
        match fault {
            Fault::Crash(proc) => self.crash(proc),
            Fault::Freeze(proc, duration) => {
                if self.processes.alive(proc) {
                    self.processes.freeze(proc);
                    self.later(duration, Event::Fault(Fault::Thaw(proc)));
                }
            }
            Fault::Thaw(proc) => self.thaw(proc),
            Fault::Pause(dc, duration) => self.pause(dc, duration),
            Fault::PauseAll(duration) => {
                self.fault(Fault::Freeze(Proc::Control, duration));
                for dc in 0..DC_COUNT {
                    self.pause(dc, duration);
                }
            }
            Fault::SetTiming(profile) => self.plan.timing = profile,
            Fault::Part(fault) => self.break_part(fault),
            Fault::SampleGateway(dc) => self.sample_gateway(dc),
            Fault::Resume(dc) => {
                for proc in self.live_processes(dc) {
                    self.thaw(proc);
                }
            }
            Fault::PowerOff(dc, duration) => {
                self.power_off_until[dc] = self.power_off_until[dc].max(self.now + duration);
                if self.rng.random_bool(0.5) {
                    (0..DC_COUNT).for_each(|standby| self.reset(dc, standby, duration));
                }
                self.power_off(dc);
                self.later(duration, Event::Fault(Fault::PowerOn(dc)));
            }
            // A longer outage may have begun meanwhile.
            Fault::PowerOn(dc) if self.now < self.power_off_until[dc] => {}
            Fault::PowerOn(dc) => self.power_on(dc),
            Fault::Cut(cut, duration) => {
                self.net.cut(&cut);
                if cut.channels.contains(&Channel::Replication) && self.rng.random_bool(0.5) {
                    let between = cut
                        .links
                        .iter()
                        .filter(|(from, to)| from.max(to) < &DC_COUNT);
                    between.for_each(|&(from, to)| self.reset(from, to, duration));
                }
                self.later(duration, Event::Fault(Fault::Reconnect(cut)));
            }
            Fault::Reconnect(cut) => self.net.reconnect(&cut),
            Fault::Stall(dc, duration) => {
                self.disk_until[dc] = self.disk_until[dc].max(self.now + duration);
            }
            Fault::Backup => self.control.back_up(),
            Fault::Restore => {
                self.crash(Proc::Control);
                self.control.restore();
            }
            Fault::Cancel(at) => self.cancel_one(at),
            Fault::LoseSlot(at) => {
                let db = self.db_mut(at);
                db.removed = db.flushed;
                self.checker.liveness.restart(at.unit);
            }
        }
    }

    fn pause(&mut self, dc: Dc, duration: Micros) {
        for proc in self.live_processes(dc) {
            self.processes.freeze(proc);
        }
        self.later(duration, Event::Fault(Fault::Resume(dc)));
    }

    /// Redirects half of the faults to a unit's home.
    fn aim(&mut self, fault: Fault) -> Fault {
        let unit = self.rng.random_range(0..self.unit_count);
        let home = dc_index(&self.control.unit(unit).status.home);
        let Some(dc) = home else {
            return fault;
        };
        if self.options.scenario == crate::Scenario::RegionLoss || !self.rng.random_bool(0.5) {
            return fault;
        }

        let at = ReplicaId { dc, unit };
        let aimed = |proc| match proc {
            Proc::Agent(_) => Proc::Agent(dc),
            Proc::Guard(_) => Proc::Guard(at),
            Proc::Postgres(_) => Proc::Postgres(at),
            other => other,
        };

        match fault {
            Fault::Crash(proc) => Fault::Crash(aimed(proc)),
            Fault::Freeze(proc, duration) => Fault::Freeze(aimed(proc), duration),
            Fault::Pause(_, duration) => Fault::Pause(dc, duration),
            Fault::PowerOff(_, duration) => Fault::PowerOff(dc, duration),
            Fault::Stall(_, duration) => Fault::Stall(dc, duration),
            Fault::Cancel(_) => Fault::Cancel(at),
            Fault::LoseSlot(_) => Fault::LoseSlot(at),
            Fault::Cut(cut, duration) if cut.channels.len() > 1 => {
                Fault::Cut(isolation(dc), duration)
            }
            other => other,
        }
    }

    fn live_processes(&self, dc: Dc) -> Vec<Proc> {
        let mut all = vec![Proc::Agent(dc), Proc::Gateway(dc)];
        for unit in 0..self.unit_count {
            all.extend([
                Proc::Guard(ReplicaId { dc, unit }),
                Proc::Postgres(ReplicaId { dc, unit }),
            ]);
        }

        all.retain(|proc| self.processes.alive(*proc));
        all
    }

    fn thaw(&mut self, proc: Proc) {
        if !self.processes.frozen(proc) {
            return;
        }
        if let Proc::Guard(at) = proc {
            self.checker.exempt(at, self.now + GUARD_GRACE);
        }

        for event in self.processes.thaw(proc) {
            self.queue
                .push(self.now, event.owner, event.incarnation, *event.event);
        }
    }

    fn crash(&mut self, proc: Proc) {
        if !self.processes.alive(proc) {
            return;
        }
        match proc {
            // The kernel ends the database with its guard.
            Proc::Guard(at) => self.break_database(at, "its guard died"),
            Proc::Postgres(at) => self.break_database(at, "it crashed"),
            _ => {
                self.log("FAULT", || format!("{proc} dies"));
                self.processes.end(proc);
                let duration = self.between(100 * MS, 3 * SECOND);
                self.later(duration, Event::Restart(proc));
            }
        }
    }

    fn break_database(&mut self, at: ReplicaId, reason: &str) {
        self.kill_database(at, reason);
        self.checker.liveness.restart(at.unit);
    }

    pub(crate) fn restart(&mut self, proc: Proc) {
        let powered_off = crate::world::dc_of(proc).is_some_and(|dc| !self.power[dc]);
        if self.processes.alive(proc) || powered_off {
            return;
        }

        self.log(proc, || "starts".to_owned());
        match proc {
            Proc::Control => self.start_control(),
            Proc::Agent(dc) => self.start_agent(dc),
            Proc::Gateway(dc) => self.start_gateway(dc),
            _ => {}
        }
    }

    fn power_off(&mut self, dc: Dc) {
        self.power[dc] = false;
        for unit in 0..self.unit_count {
            self.lose_database(ReplicaId { dc, unit });
        }
        self.processes.end(Proc::Agent(dc));
        self.processes.end(Proc::Gateway(dc));
    }

    fn power_on(&mut self, dc: Dc) {
        if self.power[dc] {
            return;
        }

        self.power[dc] = true;
        for proc in [Proc::Agent(dc), Proc::Gateway(dc)] {
            let duration = self.between(10 * MS, SECOND);
            self.later(duration, Event::Restart(proc));
        }
    }

    /// Heals all network, process, power and disk faults.
    pub(crate) fn heal(&mut self) {
        self.log("HEAL", || "all faults are healed".to_owned());
        self.net.heal();
        self.parts.faults.clear();
        self.disk_until = [0; DC_COUNT];
        self.plan.slow_replay = [false; DC_COUNT];
        for dc in 0..DC_COUNT {
            self.power_on(dc);
        }

        for proc in self.processes.all_frozen() {
            while self.processes.frozen(proc) {
                self.thaw(proc);
            }
        }

        for proc in [
            Proc::Control,
            Proc::Agent(0),
            Proc::Agent(1),
            Proc::Agent(2),
        ] {
            self.later(SECOND, Event::Restart(proc));
        }

        for dc in 0..DC_COUNT {
            self.later(SECOND, Event::Restart(Proc::Gateway(dc)));
        }
    }

    // Faults between steps

    /// May inject a fault exactly when an agent acts.
    pub fn fault_at_action(&mut self, at: ReplicaId) {
        if self.now >= self.plan.faults_end || !self.chance(self.plan.at_step) {
            return;
        }

        let duration = random_duration(&mut self.rng);
        let fault = match self.rng.random_range(0..6) {
            0..=1 => Fault::Crash(Proc::Agent(at.dc)),
            2 => Fault::Crash(Proc::Postgres(at)),
            3 => Fault::Crash(Proc::Guard(at)),
            4 => Fault::Freeze(Proc::Agent(at.dc), duration),
            _ => Fault::PowerOff(at.dc, duration),
        };
        self.fault(fault);
    }

    /// May inject a fault exactly when the control plane decides or commits.
    pub fn fault_at_decision(&mut self) {
        if self.now >= self.plan.faults_end || !self.chance(self.plan.at_step * 2) {
            return;
        }

        let duration = random_duration(&mut self.rng);
        let crash = self.rng.random_bool(0.7);
        self.fault(if crash {
            Fault::Crash(Proc::Control)
        } else {
            Fault::Freeze(Proc::Control, duration)
        });
    }
}
