//! The simulated control plane: a durable store and volatile state around the production controller.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::operation::{Move, Operation, OperationSpec, OperationState, OperationStatus};
use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::report::{DataState, GatewayReport, ReplicaReport, ReplicaState};
use dujiang_api::protocol::{AgentReply, AgentReport, Lease};
use dujiang_api::unit::{Claim, Phase, Unit};
use dujiang_types::{DcId, Epoch};
use dujiang_unit::controller::{ControllerState, Decision, Observation, View, decide, verdict};
use dujiang_unit::lease::may_grant;
use jiff::Timestamp;
use rand::RngExt;

use crate::event::{Event, Message};
use crate::network::Channel;
use crate::state::control::{PendingWrite, UnitState};
use crate::state::gateway::Route;
use crate::topology::{
    CONTROL_SITE, DC_COUNT, Dc, Proc, ReplicaId, dc_id, dc_index, unit_id, unit_index,
};
use crate::trace::{MS, Micros};
use crate::world::World;
use crate::{InjectedBug, Scenario};

/// Reconciliation interval.
const TICK: Micros = 100 * MS;

impl World {
    /// Starts the control plane with empty volatile state.
    pub fn start_control(&mut self) {
        self.processes.start(Proc::Control);
        let now_ms = self.clock_ms(CONTROL_SITE);
        let forgets = self.options.has_bug(InjectedBug::ForgetGrants);
        let memory = || {
            let mut memory = ControllerState::new(now_ms);
            if forgets {
                memory.last_grant_ms = 0;
            }

            UnitState {
                memory,
                reports: BTreeMap::new(),
                arrived_ms: BTreeMap::new(),
            }
        };

        let units = (0..self.unit_count).map(|_| memory()).collect();
        let control = &mut self.control;
        control.units = units;
        control.gateways.clear();
        control.gateways_ms.clear();
        control.sessions.clear();
        self.after(MS, Proc::Control, Event::ControlTick);
        self.after(MS, Proc::Control, Event::Publish);
    }

    pub(crate) fn control_tick(&mut self) {
        for unit in 0..self.unit_count {
            self.decide_unit(unit);
        }
        let next = self.between(TICK / 2, TICK);
        self.after(next, Proc::Control, Event::ControlTick);
    }

    pub(crate) fn control_report(&mut self, report: AgentReport) {
        let Some(dc) = dc_index(&report.dc) else {
            return;
        };

        let sessions = self
            .control
            .sessions
            .entry(dc)
            .or_insert_with(|| (String::new(), 0, BTreeSet::new()));
        if sessions.2.contains(&report.session)
            || (sessions.0 == report.session && sessions.1 >= report.sequence)
        {
            return;
        }

        if sessions.0 != report.session {
            let past = std::mem::replace(&mut sessions.0, report.session.clone());
            sessions.2.insert(past);
        }

        sessions.1 = report.sequence;
        let now_ms = self.clock_ms(CONTROL_SITE);
        let mut leases = BTreeMap::new();
        for (unit, epoch) in &report.renew {
            let Some(index) = unit_index(unit) else {
                continue;
            };
            if may_grant(self.control.unit(index), &report.dc, *epoch) {
                self.control.units[index].memory.last_grant_ms = now_ms;
                let ttl_ms = self
                    .options
                    .timing(self.control.unit(index).status.timing)
                    .lease_ms;
                leases.insert(
                    unit.clone(),
                    Lease {
                        epoch: *epoch,
                        ttl_ms,
                    },
                );
            }
        }

        let reply = AgentReply {
            singletons: BTreeMap::new(),
            inquiries: Vec::new(),
            is_leader: true,
            leases,
            revision: self.control.store.revision,
            needs_work_report: false,
        };
        let session = report.session.parse().unwrap_or(0);
        let message = Message::Reply {
            session,
            sequence: report.sequence,
            reply,
        };

        self.send(
            Channel::AgentControl,
            CONTROL_SITE,
            Proc::Agent(dc),
            &message,
        );

        for (unit, replica) in report.units {
            let Some(index) = unit_index(&unit) else {
                continue;
            };

            self.check_report(ReplicaId { dc, unit: index }, &replica);
            let memory = &mut self.control.units[index];
            memory.reports.insert(
                report.dc.clone(),
                Observation {
                    report: replica,
                    age_ms: 0,
                },
            );
            memory.arrived_ms.insert(report.dc.clone(), now_ms);
            self.decide_unit(index);
        }
    }

    pub(crate) fn control_list(&mut self, dc: Dc) {
        for unit in 0..self.unit_count {
            let record = Message::Record(Box::new(self.control.unit(unit).clone()));
            self.send(
                Channel::AgentControl,
                CONTROL_SITE,
                Proc::Agent(dc),
                &record,
            );
        }

        // The resync also delivers a routing table that the gateway missed.
        self.send_table(dc);
    }

    pub(crate) fn control_gateway_report(&mut self, dc: Dc, report: GatewayReport) {
        let now_ms = self.clock_ms(CONTROL_SITE);
        let behind = report.table < self.control.store.revision;
        let newer = self
            .control
            .gateways
            .get(&dc_id(dc))
            .is_none_or(|seen| seen.report.table <= report.table);

        if newer {
            self.control
                .gateways
                .insert(dc_id(dc), Observation { report, age_ms: 0 });
            self.control.gateways_ms.insert(dc_id(dc), now_ms);
        }

        if behind {
            self.send_table(dc);
        }

        for unit in 0..self.unit_count {
            if self.control.unit(unit).status.phase.holds() {
                self.decide_unit(unit);
            }
        }
    }

    /// Runs the controller for one unit and sends its change to the store.
    fn decide_unit(&mut self, unit: usize) {
        let now_ms = self.clock_ms(CONTROL_SITE);
        let around = self.safety_context(unit);
        let control = &mut self.control;
        let memory = &mut control.units[unit];
        for (dc, seen) in &mut memory.reports {
            seen.age_ms = now_ms.saturating_sub(memory.arrived_ms.get(dc).copied().unwrap_or(0));
        }
        for (dc, seen) in &mut control.gateways {
            seen.age_ms = now_ms.saturating_sub(control.gateways_ms.get(dc).copied().unwrap_or(0));
        }

        let record = &control.store.units[unit];
        let shortens = self.options.has_bug(InjectedBug::ShortenAtOnce);
        let timing = self.options.timing(if shortens {
            self.plan.timing
        } else {
            record.status.timing
        });
        let trusting = self.options.has_bug(InjectedBug::UnknownIsAbsent);
        let guesses = trusting.then(|| with_guesses(record, &memory.reports, timing.fresh_ms));

        let requested = control.store.operations.iter().find(|operation| {
            operation.status.state == OperationState::Pending
                && operation.spec.target.name == record.name()
        });
        let view = View {
            unit: record,
            reports: guesses.as_ref().unwrap_or(&memory.reports),
            gateways: &control.gateways,
            requested,
            context: &around,
            now_ms,
            wall: wall(now_ms),
            timing: &timing,
        };

        let Decision::Change(change) = decide(&view, &mut memory.memory) else {
            if self.options.scenario == Scenario::Parts {
                let is_serving = verdict(&view).is_serving();
                self.check_remedies(unit, is_serving);
            }
            return;
        };

        let elected = record.status.phase == Phase::Electing;
        let missing = record.spec.replicas.iter().any(|dc| {
            view.reports
                .get(dc)
                .is_none_or(|seen| seen.age_ms > timing.fresh_ms)
        });
        if elected && missing && self.options.has_bug(InjectedBug::WaitForAll) {
            return;
        }

        let intent = PendingWrite {
            unit,
            based_on: record.metadata.revision,
            change: *change,
        };
        let duration = self.between(200, 5 * MS);
        self.after(duration, Proc::Control, Event::Write(Box::new(intent)));
        self.fault_at_decision();
    }

    /// Commits a change by compare-and-set on the unit's revision.
    pub(crate) fn store_write(&mut self, intent: PendingWrite) {
        let store = &mut self.control.store;
        if store.units[intent.unit].metadata.revision != intent.based_on {
            return;
        }

        store.revision.0 += 1;
        let revision = store.revision;
        let record = &mut store.units[intent.unit];
        let before = std::mem::replace(&mut record.status, intent.change.status);
        record.metadata.revision = revision;

        let record = record.clone();
        for effect in intent.change.operations {
            if let Some(operation) = store
                .operations
                .iter_mut()
                .find(|operation| operation.name() == effect.id.as_str())
            {
                effect.apply(operation);
            }
        }

        let status = &record.status;
        self.trace.log(self.now, Proc::Control, || {
            let claims: Vec<String> = status.claims.iter().map(show_claim).collect();
            let name = &record.metadata.name;
            let home = &status.home;
            let epoch = status.epoch;
            format!(
                "{name}: {} at {home} epoch {epoch} claims [{}]: {}",
                status.phase,
                claims.join("; "),
                status.reason
            )
        });
        self.check_record(intent.unit, &before);
        self.fault_at_decision();
        if !self.processes.runs(Proc::Control) {
            return;
        }

        for dc in 0..DC_COUNT {
            let message = Message::Record(Box::new(record.clone()));
            self.send(
                Channel::AgentControl,
                CONTROL_SITE,
                Proc::Agent(dc),
                &message,
            );
        }

        self.publish_routes();
    }

    pub(crate) fn publish_routes(&mut self) {
        for dc in 0..DC_COUNT {
            self.send_table(dc);
        }
    }

    fn send_table(&mut self, dc: Dc) {
        let store = &self.control.store;
        let route = |unit: &Unit| Route {
            home: unit.status.home.clone(),
            epoch: unit.status.epoch,
            hold: unit.status.phase.holds(),
        };
        let table = Message::Table {
            version: store.revision,
            routes: store.units.iter().map(route).collect(),
        };
        self.send(
            Channel::GatewayControl,
            CONTROL_SITE,
            Proc::Gateway(dc),
            &table,
        );
    }

    /// Requests a random, possibly invalid move.
    pub(crate) fn request_move(&mut self) {
        let unit = self.rng.random_range(0..self.unit_count);
        let to = dc_id(self.rng.random_range(0..DC_COUNT));
        let number = self.fresh_id();
        self.log(Proc::World, || {
            format!("an operator requests a move of {} to {to}", unit_id(unit))
        });

        let store = &mut self.control.store;
        store.revision.0 += 1;

        let spec = OperationSpec::new(&Move {
            unit: unit_id(unit),
            to,
        })
        .by("operator");
        store.operations.push(Operation::new(
            format!("move-{number}"),
            spec,
            OperationStatus::default(),
        ));
    }
}

/// Derives wall-clock time from the control plane's clock.
pub(crate) fn wall(now_ms: u64) -> Timestamp {
    i64::try_from(now_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok())
        .unwrap_or(Timestamp::MAX)
}

/// Formats a durability claim as one line for the trace, in the form `EPOCH@PRIMARY any N of {MEMBERS}`.
pub fn show_claim(claim: &Claim) -> String {
    let members: Vec<&str> = claim.set.members.iter().map(DcId::as_str).collect();
    format!(
        "{}@{} any {} of {{{}}}",
        claim.epoch,
        claim.primary,
        claim.set.required_acks,
        members.join(", ")
    )
}

/// Injected bug: treats unreachable replicas as stopped and empty.
fn with_guesses(
    unit: &Unit,
    reports: &BTreeMap<DcId, Observation<ReplicaReport>>,
    fresh_ms: u64,
) -> BTreeMap<DcId, Observation<ReplicaReport>> {
    let mut guesses = reports.clone();
    for dc in &unit.spec.replicas {
        if reports.get(dc).is_none_or(|seen| seen.age_ms > fresh_ms) {
            let report = ReplicaReport {
                revision: unit.metadata.revision,
                epoch_seen: Epoch(0),
                data: DataState::Absent,
                health: ReplicaHealth::default(),
                state: ReplicaState::Stopped { sealed: None },
                position: None,
                replayed: None,
                promised_ms: 0,
                note: "unreachable, assumed stopped".to_owned(),
                error: None,
                drift: Vec::new(),
                unverified: None,
                loss_history: None,
                declined_move: None,
                unlogged_tables: Vec::new(),
            };
            guesses.insert(dc.clone(), Observation { report, age_ms: 0 });
        }
    }

    guesses
}
