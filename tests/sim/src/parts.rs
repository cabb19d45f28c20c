//! Lasting faults of gateways, instances and disks, and the three rules that the platform's remedies (restart, move,
//! fail over) must keep under these faults.

use dujiang_api::unit::Phase;
use dujiang_api::unit::rpo::HostStats;
use dujiang_types::liveness::{Activity, Liveness, Probe};
use dujiang_unit::path::{HostPath, PartState};
use dujiang_unit::safety::SafetyContext;

use crate::InjectedBug;
use crate::event::{Event, Outcome};
use crate::state::faults::Fault;
use crate::state::parts::PartFault;
use crate::topology::{CONTROL_SITE, DC_COUNT, Dc, Proc, ReplicaId, dc_id, unit_id};
use crate::trace::{MS, Micros, SECOND};
use crate::world::World;

/// The name of the rule that a fault in one data center may stop a unit's commits only for a bounded time.
pub const CURE_RULE: &str = "a fault in one data center is cured";
/// The name of the rule that a unit's health verdict must agree with what the clients see.
pub const VERDICT_RULE: &str = "a unit without commits is not shown as serving";
/// The name of the rule that a unit must not move if a move cannot help, as with a hung gateway, a bad release,
/// overload, or full disks everywhere.
pub const NO_MOVE_RULE: &str = "no epoch rises unless a move is the remedy";

/// For how long a unit may be shown as serving without a commit.
const UNNOTICED_MAX: Micros = 15 * SECOND;
/// The time that clients need to commit again after the end of an outage.
const RETRY_MAX: Micros = 2 * SECOND;
/// The time for a move and for the clients' retries, in addition to `restart_ms_max`.
const MOVE_MAX: Micros = 15 * SECOND;
const SAMPLE_INTERVAL: Micros = SECOND;
const DISK_BYTES: u64 = 100 << 30;

impl World {
    pub(crate) fn break_part(&mut self, fault: PartFault) {
        self.parts.faults.push(fault);

        if let PartFault::HungGateway(dc) = fault
            && self.processes.alive(Proc::Gateway(dc))
        {
            self.processes.freeze(Proc::Gateway(dc));
            self.later(SAMPLE_INTERVAL, Event::Fault(Fault::SampleGateway(dc)));
        }
    }

    /// The supervisor's check of a gateway that has missed its probe.
    pub(crate) fn sample_gateway(&mut self, dc: Dc) {
        let gateway = Proc::Gateway(dc);
        if !self.processes.frozen(gateway) {
            self.parts.liveness[dc] = Liveness::default();
            return;
        }

        let liveness = &mut self.parts.liveness[dc];
        let is_hung = self.processes.runs(Proc::Agent(dc))
            && liveness
                .observe(Probe::TimedOut, Activity::Stopped, SAMPLE_INTERVAL / MS)
                .is_some();
        self.later(SAMPLE_INTERVAL, Event::Fault(Fault::SampleGateway(dc)));
        if !is_hung {
            return;
        }

        self.fault(Fault::Crash(gateway));

        // The kernel resets the connections of the killed gateway, so no client waits for its own timeout.
        for client in 0..self.clients.all.len() {
            if let Some(attempt) = self.clients.all[client].waiting {
                self.client_response(client, attempt, Outcome::Unknown);
            }
        }
    }

    /// Whether a request that reaches the gateway of `dc` could commit on a primary there.
    pub(crate) fn can_commit_in(&self, dc: Dc) -> bool {
        self.parts.has_instances(dc) && self.parts.has_disk_space(dc)
    }

    pub(crate) fn record_response(&mut self, unit: usize, outcome: Outcome) {
        let now_ms = self.clock_ms(CONTROL_SITE);
        let succeeded = outcome == Outcome::Acknowledged;

        self.parts.responses[unit].record(succeeded.into(), (!succeeded).into(), now_ms);
        if succeeded {
            self.parts.committed_at[unit] = self.now;
        }
    }

    /// The controller's inputs apart from the replicas' reports. Only scenarios with part faults model the parts.
    pub(crate) fn safety_context(&self, unit: usize) -> SafetyContext {
        let mut context = SafetyContext {
            timing: self.plan.timing,
            ..SafetyContext::default()
        };
        if !self.options.scenario.breaks_parts() || self.options.has_bug(InjectedBug::IgnoreParts) {
            return context;
        }

        let home = &self.control.unit(unit).status.home;
        for dc in (0..DC_COUNT).filter(|dc| self.processes.runs(Proc::Agent(*dc))) {
            let is_trusted = self.options.has_bug(InjectedBug::TrustTargets) && dc_id(dc) != *home;
            let has_space = is_trusted || self.parts.has_disk_space(dc);
            let stats = HostStats {
                cpus: 1,
                load_percent: 0,
                disk_free_bytes: if has_space { DISK_BYTES } else { 0 },
                disk_bytes: DISK_BYTES,
            };
            let path = if is_trusted {
                HostPath::default()
            } else {
                self.host_path(dc)
            };

            context.hosts.insert(dc_id(dc), stats);
            context.path.hosts.insert(dc_id(dc), path);
        }

        context.path.responses = self.parts.responses[unit];
        context
    }

    fn host_path(&self, dc: Dc) -> HostPath {
        let state = |is_running: bool, is_responding: bool| match (is_running, is_responding) {
            (false, _) => PartState::Failed("exited".to_owned()),
            (true, false) => PartState::NotReady,
            (true, true) => PartState::Ready,
        };

        let gateway = Proc::Gateway(dc);
        let is_overloaded = self.parts.has(PartFault::Overload(dc));
        HostPath {
            gateway: state(self.processes.alive(gateway), self.processes.runs(gateway)),
            instances: state(self.parts.has_instances(dc), !is_overloaded),
            ..HostPath::default()
        }
    }

    /// Checks the three rules while the one fault of [`crate::Scenario::Parts`] lasts. `is_serving` is the unit's verdict.
    pub(crate) fn check_remedies(&mut self, unit: usize, is_serving: bool) {
        let Some(fault) = self.parts.faults.first().copied() else {
            return;
        };

        if !is_serving {
            self.parts.unavailable_at[unit] = self.now;
        }

        // No remedy is faster than the replay of the WAL that the new primary has received.
        let phase = &self.control.unit(unit).status.phase;
        let is_candidate = |dc: &Dc| !matches!(phase, Phase::Sealing { to } if *to != dc_id(*dc));
        let is_replaying = (0..DC_COUNT)
            .filter(|dc| self.can_commit_in(*dc) && is_candidate(dc))
            .all(|dc| self.lags_in_replay(ReplicaId { dc, unit }));
        if is_replaying {
            self.parts.replaying_at[unit] = self.now;
        }
        let had_time_to_move = self.now - self.parts.replaying_at[unit] > MOVE_MAX;

        let status = &self.control.unit(unit).status;
        let epoch = status.epoch;
        let cure_max = self.options.timing(status.timing).restart_ms_max * MS + MOVE_MAX;
        let gap = self.now - self.parts.committed_at[unit];
        let describe = || {
            let name = unit_id(unit);
            format!(
                "{name} has epoch {epoch}, and no commit for {} s under {fault:?}",
                gap / SECOND
            )
        };

        if self.now - self.parts.unavailable_at[unit] > RETRY_MAX && gap > UNNOTICED_MAX {
            self.violate(VERDICT_RULE, describe);
        } else if fault.is_curable() && gap > cure_max && had_time_to_move {
            self.violate(CURE_RULE, describe);
        } else if !fault.needs_move() && epoch.0 > 1 {
            self.violate(NO_MOVE_RULE, describe);
        }
    }
}
