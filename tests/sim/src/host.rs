//! The simulated agent and guard: state, reports, leases and promises. Decisions come from `dujiang_unit`.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::protocol::{AgentReply, AgentReport, PromiseReply, PromiseRequest};
use dujiang_api::unit::Unit;
use dujiang_types::keys::KeyReport;
use dujiang_types::{Epoch, Revision};
use dujiang_unit::agent::{self, AgentView};
use dujiang_unit::lease::{HeldLease, PROMISE_MS};
use dujiang_unit::timing::{KILL_MS_MAX, Timing};

use crate::event::{Event, Message};
use crate::network::Channel;
use crate::state::host::{Guard, Replica, Round};
use crate::topology::{Dc, Proc, ReplicaId, dc_id, dc_index, unit_id, unit_index};
use crate::trace::{MS, Micros, SECOND};
use crate::world::World;

/// Reconciliation interval per replica.
const POLL: Micros = 100 * MS;
/// Interval of the full listing that recovers lost watch events.
const RESYNC: Micros = SECOND;
/// Maximum time for a guard to kill its database: the lease margin minus clock drift.
const KILL_MAX: Micros = KILL_MS_MAX * MS;
/// The number of recent versions of a unit's record that the agent's disk cache can hold. A restarted agent may load
/// any of these versions.
const CACHED_MAX: usize = 4;
/// The number of recent reports whose responses the agent still accepts.
const SENT_MAX: usize = 16;

impl World {
    /// Starts an agent, which loads its state files and adopts running databases with their leases.
    pub fn start_agent(&mut self, dc: Dc) {
        self.processes.start(Proc::Agent(dc));
        let session = self.fresh_id();
        let now_ms = self.clock_ms(dc);
        let agent = &mut self.agents[dc];
        agent.session = session;
        agent.sequence = 0;
        agent.sent.clear();
        agent.last_response_ms = 0;

        for (replica, guard) in agent.replicas.iter_mut().zip(&agent.guards) {
            let written = std::mem::take(&mut replica.cached);
            *replica = Replica::new((replica.epoch_seen, replica.primary_epoch), written, now_ms);
            replica.lease = guard
                .lease
                .map(|(epoch, until_ms)| HeldLease { epoch, until_ms });
        }

        for unit in 0..self.unit_count {
            let found = self.between(0, CACHED_MAX as Micros);
            let replica = &mut self.agents[dc].replicas[unit];
            replica.startup_record = usize::try_from(found)
                .ok()
                .and_then(|index| replica.cached.get(index).cloned());

            let alive = self.processes.alive(Proc::Guard(ReplicaId { dc, unit }));
            if !alive {
                self.agents[dc].replicas[unit].lease = None;
            }

            let soon = self.between(MS, POLL);
            self.after(soon, Proc::Agent(dc), Event::Poll { dc, unit });
        }

        self.after(MS, Proc::Agent(dc), Event::Resync { dc });
        self.after(5 * MS, Proc::Agent(dc), Event::Renew { dc });
    }

    /// The agent's state for a replica.
    pub fn replica(&self, at: ReplicaId) -> &Replica {
        &self.agents[at.dc].replicas[at.unit]
    }

    /// Mutable access to the agent's state for a replica.
    pub fn replica_mut(&mut self, at: ReplicaId) -> &mut Replica {
        &mut self.agents[at.dc].replicas[at.unit]
    }

    /// A replica's guard.
    pub fn guard(&self, at: ReplicaId) -> Guard {
        self.agents[at.dc].guards[at.unit]
    }

    pub(crate) fn resync(&mut self, dc: Dc) {
        self.send(Channel::AgentControl, dc, Proc::Control, &Message::List(dc));
        self.after(RESYNC, Proc::Agent(dc), Event::Resync { dc });
    }

    pub(crate) fn agent_record(&mut self, dc: Dc, record: Unit) {
        let Some(unit) = dujiang_types::UnitId::new(record.metadata.name.clone())
            .ok()
            .and_then(|id| unit_index(&id))
        else {
            return;
        };

        let at = ReplicaId { dc, unit };
        if self
            .replica(at)
            .record
            .as_ref()
            .is_some_and(|known| known.metadata.revision >= record.metadata.revision)
        {
            return;
        }

        let replica = self.replica_mut(at);
        replica.cached.push_back(record.clone());
        if replica.cached.len() > CACHED_MAX {
            replica.cached.pop_front();
        }

        replica.record = Some(record);
        self.reconcile(at);
    }

    /// Reconciles a replica and schedules the next poll.
    pub(crate) fn poll(&mut self, at: ReplicaId) {
        self.reconcile(at);
        let pause = if self.plan.fast { POLL / 5 } else { POLL };
        let next = self.between(pause / 2, pause);
        self.after(
            next,
            Proc::Agent(at.dc),
            Event::Poll {
                dc: at.dc,
                unit: at.unit,
            },
        );
    }

    /// Observes a replica and starts its next action.
    pub fn reconcile(&mut self, at: ReplicaId) {
        if !self.processes.runs(Proc::Agent(at.dc)) {
            return;
        }

        self.probe(at);
        let local = self.observe(at);
        let now_ms = self.clock_ms(at.dc);
        let dc = dc_id(at.dc);
        let replica = self.replica(at);
        let view = AgentView {
            dc: &dc,
            unit: replica.record.as_ref(),
            local: &local,
            lease: replica.lease,
            promises: replica.promises,
            now_ms,
        };

        let step = agent::next(&view);
        let report = agent::report(&view, &step.reason);
        let changed = replica
            .report
            .as_ref()
            .is_none_or(|old| old.state != report.state || old.revision != report.revision);
        let record = replica.record.clone();
        self.replica_mut(at).report = Some(report);
        if changed {
            self.after(MS, Proc::Agent(at.dc), Event::SendReport { dc: at.dc });
        }

        self.begin_step(at, step, record);
    }

    /// Sends the periodic report, and requests promises if the control plane is unreachable.
    pub(crate) fn renew(&mut self, dc: Dc) {
        self.send_report(dc);
        self.request_promises(dc);

        let next = if self.is_leaderless(dc) {
            Timing::FAST.renew_ms
        } else {
            self.renew_ms(dc)
        } * MS;
        self.after(next, Proc::Agent(dc), Event::Renew { dc });
    }

    /// The shortest renewal interval of the agent's units.
    fn renew_ms(&self, dc: Dc) -> u64 {
        Timing::of(
            self.agents[dc]
                .replicas
                .iter()
                .map(Replica::timing)
                .min()
                .unwrap_or_default(),
        )
        .renew_ms
    }

    fn is_leaderless(&self, dc: Dc) -> bool {
        self.clock_ms(dc)
            .saturating_sub(self.agents[dc].last_response_ms)
            >= 2 * self.renew_ms(dc)
    }

    /// Sends a report with lease renewal requests.
    pub(crate) fn send_report(&mut self, dc: Dc) {
        let now_ms = self.clock_ms(dc);
        let dc_name = dc_id(dc);
        let units = self.unit_count;
        let mut renew = BTreeMap::new();
        let mut reports = BTreeMap::new();
        for unit in 0..units {
            let local = self.observe(ReplicaId { dc, unit });
            let replica = &self.agents[dc].replicas[unit];
            let view = AgentView {
                dc: &dc_name,
                unit: replica.record.as_ref(),
                local: &local,
                lease: replica.lease,
                promises: replica.promises,
                now_ms,
            };
            if let Some(epoch) = agent::renewal(&view) {
                renew.insert(unit_id(unit), epoch);
            }

            if let Some(mut report) = replica.report.clone() {
                report.promised_ms = replica.promises.remaining_ms(now_ms);
                reports.insert(unit_id(unit), report);
            }
        }

        let agent = &mut self.agents[dc];
        agent.sequence += 1;
        agent.sent.insert(agent.sequence, now_ms);
        if agent.sent.len() > SENT_MAX {
            agent.sent.pop_first();
        }

        let report = AgentReport {
            singletons: BTreeMap::new(),
            answered_inquiries: Vec::new(),
            dc: dc_name,
            unassigned_units: Vec::new(),
            clock: None,
            disk_weights_not_enforced: None,
            member: None,
            session: agent.session.to_string(),
            sequence: agent.sequence,
            units: reports,
            instances: BTreeMap::new(),
            renew,
            caches: BTreeMap::new(),
            replica_stats: BTreeMap::new(),
            keys: KeyReport::default(),
            host: None,
            versions: BTreeMap::new(),
        };

        self.send(
            Channel::AgentControl,
            dc,
            Proc::Control,
            &Message::Report(Box::new(report)),
        );
    }

    pub(crate) fn agent_reply(&mut self, dc: Dc, session: u64, sequence: u64, reply: &AgentReply) {
        let now_ms = self.clock_ms(dc);
        let agent = &mut self.agents[dc];
        if agent.session != session {
            return;
        }

        agent.last_response_ms = now_ms;
        let Some(sent_ms) = agent.sent.get(&sequence).copied() else {
            return;
        };

        for (unit, lease) in &reply.leases {
            if let Some(unit) = unit_index(unit) {
                self.extend_lease(
                    ReplicaId { dc, unit },
                    HeldLease::from_grant(*lease, sent_ms),
                );
            }
        }

        let behind =
            (0..self.unit_count).any(|unit| self.replica(ReplicaId { dc, unit }).record.is_none());
        let newest = self.agents[dc]
            .replicas
            .iter()
            .filter_map(|replica| replica.record.as_ref())
            .map(|record| record.metadata.revision)
            .max();

        if behind || newest < Some(reply.revision) && newest != Some(Revision(0)) {
            self.send(Channel::AgentControl, dc, Proc::Control, &Message::List(dc));
        }
    }

    /// Merges a granted lease into the lease that the agent holds. If the guard is armed for the same epoch, forwards
    /// the extension to the guard.
    fn extend_lease(&mut self, at: ReplicaId, granted: HeldLease) {
        let replica = self.replica_mut(at);
        let awaited = replica.lease.is_none_or(|held| held.epoch != granted.epoch);
        let lease = replica.lease.map_or(granted, |held| held.merge(granted));
        replica.lease = Some(lease);
        if awaited {
            self.after(MS, Proc::Agent(at.dc), Event::Reconcile { at });
        }

        let armed = self.guard(at).lease;
        if armed.is_some_and(|(epoch, until_ms)| epoch == lease.epoch && until_ms < lease.until_ms)
        {
            let epoch = lease.epoch;
            let until_ms = lease.until_ms;
            let duration = self.between(50, 2 * MS);
            self.after(
                duration,
                Proc::Guard(at),
                Event::Arm {
                    at,
                    epoch,
                    until_ms,
                },
            );
        }
    }

    // Guard

    pub(crate) fn armed(&mut self, at: ReplicaId, epoch: Epoch, until_ms: u64) {
        let guard = self.agents[at.dc].guard_mut(at.unit);
        let newer = guard
            .lease
            .is_none_or(|(held_epoch, until)| (epoch, until_ms) >= (held_epoch, until));
        if newer {
            guard.lease = Some((epoch, until_ms));
        }

        self.set_timer(at);
    }

    fn set_timer(&mut self, at: ReplicaId) {
        let Some((_, until_ms)) = self.guard(at).lease else {
            return;
        };

        let due = self.now + self.until_clock_ms(at.dc, until_ms);
        if self.guard(at).timer.is_some_and(|timer| timer <= due) {
            return;
        }

        self.agents[at.dc].guard_mut(at.unit).timer = Some(due);
        self.after(due - self.now, Proc::Guard(at), Event::Deadline { at });
    }

    pub(crate) fn deadline(&mut self, at: ReplicaId) {
        self.agents[at.dc].guard_mut(at.unit).timer = None;
        let now_ms = self.clock_ms(at.dc);
        if self
            .guard(at)
            .lease
            .is_none_or(|(_, until_ms)| now_ms < until_ms)
        {
            self.set_timer(at);
            return;
        }

        self.log(Proc::Guard(at), || {
            "the lease has expired; killing the database".to_owned()
        });
        self.begin_kill(at);
    }

    /// Starts an immediate shutdown of a replica's database. The database stops only after a short random delay.
    pub fn begin_kill(&mut self, at: ReplicaId) {
        let life = self.processes.incarnation(Proc::Postgres(at));
        // SIGQUIT, and SIGKILL if that is not enough.
        let duration = if self.chance(200) {
            self.between(50 * MS, KILL_MAX)
        } else {
            self.between(MS, 20 * MS)
        };
        self.after(duration, Proc::World, Event::Killed { at, life });
    }

    pub(crate) fn killed(&mut self, at: ReplicaId, life: u64) {
        if self.processes.incarnation(Proc::Postgres(at)) == life {
            self.kill_database(at, "immediate shutdown");
        }
    }

    // Promises

    /// Requests promises from the other agents after two unanswered renewals.
    fn request_promises(&mut self, dc: Dc) {
        let now_ms = self.clock_ms(dc);
        if !self.is_leaderless(dc) {
            return;
        }

        let name = dc_id(dc);
        for unit in 0..self.unit_count {
            let at = ReplicaId { dc, unit };
            let local = self.observe(at);
            let replica = self.replica(at);
            let view = AgentView {
                dc: &name,
                unit: replica.promise_record(),
                local: &local,
                lease: replica.lease,
                promises: replica.promises,
                now_ms,
            };

            let Some(promisers) = agent::required_promisers(&view) else {
                continue;
            };
            let Some(epoch) = replica.promise_record().map(|record| record.status.epoch) else {
                continue;
            };

            let missing: BTreeSet<Dc> = promisers.iter().filter_map(dc_index).collect();
            let number = self.fresh_id();
            let ttl_ms = PROMISE_MS;
            for &promiser in &missing {
                let request = PromiseRequest {
                    unit: unit_id(unit),
                    epoch,
                    dc: name.clone(),
                    ttl_ms,
                };
                self.send(
                    Channel::Promises,
                    dc,
                    Proc::Agent(promiser),
                    &Message::PromiseRequest {
                        round: number,
                        from: dc,
                        request,
                    },
                );
            }

            self.replica_mut(at).round = Some(Round {
                number,
                epoch,
                sent_ms: now_ms,
                missing,
            });
        }
    }

    pub(crate) fn on_promise_request(
        &mut self,
        dc: Dc,
        round: u64,
        from: Dc,
        request: &PromiseRequest,
    ) {
        let Some(unit) = unit_index(&request.unit) else {
            return;
        };

        let now_ms = self.clock_ms(dc);
        let replica = self.replica_mut(ReplicaId { dc, unit });
        let known = replica.promise_record().cloned();
        let reply = replica.promises.request(known.as_ref(), request, now_ms);
        self.log(Proc::Agent(dc), || {
            format!(
                "{} {from} about {}: {}",
                if reply.granted { "promises" } else { "rejects" },
                request.unit,
                reply.reason
            )
        });
        self.send(
            Channel::Promises,
            dc,
            Proc::Agent(from),
            &Message::PromiseResponse {
                round,
                from: dc,
                unit,
                reply,
            },
        );
    }

    pub(crate) fn on_promise_response(
        &mut self,
        at: ReplicaId,
        round: u64,
        from: Dc,
        reply: &PromiseReply,
    ) {
        let ttl_ms = PROMISE_MS;
        let replica = self.replica_mut(at);
        let Some(open) = replica.round.as_mut().filter(|open| open.number == round) else {
            return;
        };

        if !reply.granted {
            replica.round = None;
            return;
        }

        open.missing.remove(&from);
        if open.missing.is_empty() {
            let held = HeldLease {
                epoch: open.epoch,
                until_ms: open.sent_ms + ttl_ms,
            };
            replica.round = None;
            self.log(Proc::Agent(at.dc), || {
                format!("all promises for {} were granted", unit_id(at.unit))
            });
            self.extend_lease(at, held);
        }
    }
}
