//! The simulation's global state and event loop.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::Options;
use crate::event::{Event, Message, Queue};
use crate::network::{Channel, Network};
use crate::postgres::Postgres;
use crate::process::{Dispatch, Processes};
use crate::state::client::Clients;
use crate::state::control::Control;
use crate::state::gateway::Gateway;
use crate::state::host::Agent;
use crate::state::invariants::Checker;
use crate::state::parts::Parts;
use crate::state::plan::Plan;
use crate::topology::{CLIENT_SITE, CONTROL_SITE, DC_COUNT, Dc, Proc, ReplicaId, Site};
use crate::trace::{MS, Micros, SECOND, Trace};

/// The maximum number of events in one run. Only a livelock reaches this limit.
const EVENTS_MAX: u64 = 5_000_000;

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The virtual time of the violation.
    pub time: Micros,
    /// The name of the violated invariant.
    pub rule: &'static str,
    /// A description of the violation.
    pub detail: String,
}

/// A machine's clock, with offset and drift.
#[derive(Debug, Clone, Copy)]
struct Clock {
    offset_us: u64,
    /// The number of microseconds that the clock counts in one true second.
    rate: u64,
}

/// The global state of a run.
pub struct World {
    /// The run's options.
    pub options: Options,
    /// Virtual time.
    pub now: Micros,
    /// The only source of randomness.
    pub rng: ChaCha8Rng,
    /// Events to come.
    pub queue: Queue,
    /// Process states.
    pub processes: Processes,
    /// The network.
    pub net: Network,
    /// The trace.
    pub trace: Trace,
    /// The state of the invariant checks.
    pub checker: Checker,
    /// The first broken invariant.
    pub violation: Option<Violation>,
    /// The run's schedule of faults.
    pub plan: Plan,
    /// The number of units in this run.
    pub unit_count: usize,
    /// The control plane with its store.
    pub control: Control,
    /// Agents by data center.
    pub agents: Vec<Agent>,
    /// Gateways by data center.
    pub gateways: Vec<Gateway>,
    /// Clients and their attempts.
    pub clients: Clients,
    /// Faults of gateways, instances and disks.
    pub parts: Parts,
    /// False while a data center has no power.
    pub power: [bool; DC_COUNT],
    /// For each data center, the time at which its latest power outage ends.
    pub power_off_until: [Micros; DC_COUNT],
    /// End of each data center's disk stall.
    pub disk_until: [Micros; DC_COUNT],
    /// Until when each data center's servers seem to refuse each other data center: its processes were killed, or a
    /// firewall rejects the packets.
    pub refuses_until: [[Micros; DC_COUNT]; DC_COUNT],
    databases: Vec<Postgres>,
    clocks: [Clock; DC_COUNT + 1],
    last_id: u64,
}

impl World {
    /// Creates the cluster and schedules its startup and faults.
    pub fn new(seed: u64, options: &Options) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let net = Network::new(&mut rng);
        let unit_count = rng.random_range(1..=3);
        let clock = |rng: &mut ChaCha8Rng| Clock {
            offset_us: rng.random_range(0..1_000 * SECOND),
            rate: if options.scenario.drifts() {
                rng.random_range(990_000..=1_010_000)
            } else {
                SECOND
            },
        };

        let clocks = std::array::from_fn(|_| clock(&mut rng));
        let plan = Plan::new(&mut rng, options, unit_count);
        let control = Control::new(&mut rng, unit_count, options);
        let mut world = Self {
            options: options.clone(),
            now: 0,
            queue: Queue::default(),
            processes: Processes::default(),
            net,
            trace: Trace::new(options.trace),
            checker: Checker::new(unit_count),
            violation: None,
            plan,
            unit_count,
            control,
            agents: (0..DC_COUNT).map(|_| Agent::new(unit_count)).collect(),
            gateways: (0..DC_COUNT).map(|_| Gateway::new(unit_count)).collect(),
            clients: Clients::new(&mut rng, unit_count),
            parts: Parts::new(unit_count),
            power: [true; DC_COUNT],
            power_off_until: [0; DC_COUNT],
            disk_until: [0; DC_COUNT],
            refuses_until: [[0; DC_COUNT]; DC_COUNT],
            databases: (0..DC_COUNT * unit_count)
                .map(|_| Postgres::new())
                .collect(),
            clocks,
            last_id: 0,
            rng,
        };

        world.begin();
        world
    }

    fn begin(&mut self) {
        self.start_control();
        for dc in 0..DC_COUNT {
            self.start_agent(dc);
            self.start_gateway(dc);
        }
        self.start_clients();
        self.schedule_plan();
    }

    /// Runs until the end of the plan, a broken invariant, or full recovery after the healing.
    pub fn run(&mut self) {
        let mut events = 0;
        while let Some(event) = self.queue.pop() {
            self.now = event.time;
            if self.violation.is_some() || self.now > self.plan.end || self.recovered() {
                break;
            }

            events += 1;
            if events > EVENTS_MAX {
                self.violate("the simulator itself", || {
                    "too many events: livelock".to_owned()
                });
                break;
            }

            let owner = event.owner;
            if let Dispatch::Run(event) = self.processes.dispatch(event) {
                self.handle(owner, *event.event);
                self.check();
            }
        }

        self.check_end();
    }

    fn handle(&mut self, owner: Proc, event: Event) {
        match event {
            Event::Deliver(message) => self.deliver(owner, message),
            Event::Flushed { at, upto } => self.flushed(at, upto),
            Event::SenderReload { at, standby, conn } => self.sender_reload(at, standby, conn),
            Event::CheckpointerReload { at } => self.checkpointer_reload(at),
            Event::StartupReload { at } => self.startup_reload(at),
            Event::Replay { at } => self.replay(at),
            Event::Started { at } => self.started(at),
            Event::Promoted { at, timeline } => self.promoted(at, timeline),
            Event::Housekeeping { at } => self.housekeeping(at),
            Event::Stopping { at, since } => self.stopping(at, since),
            Event::Log {
                at,
                conn,
                first,
                records,
            } => self.log_arrives(at, conn, first, records),
            Event::Confirm {
                at,
                standby,
                conn,
                flushed,
            } => self.confirmed(at, standby, conn, flushed),
            Event::Hangup { at, conn } => self.hung_up(at, conn),
            Event::Execute { at, attempt, epoch } => self.execute(at, attempt, epoch),
            Event::Poll { dc, unit } => self.poll(ReplicaId { dc, unit }),
            Event::Reconcile { at } => self.reconcile(at),
            Event::Act { at, step, record } => self.act(at, step, &record),
            Event::Persisted { at, epoch, then } => self.on_persisted(at, epoch, then),
            Event::WorkDone { at, source } => self.work_done(at, source),
            Event::Renew { dc } => self.renew(dc),
            Event::SendReport { dc } => self.send_report(dc),
            Event::Resync { dc } => self.resync(dc),
            Event::Arm {
                at,
                epoch,
                until_ms,
            } => self.armed(at, epoch, until_ms),
            Event::Deadline { at } => self.deadline(at),
            Event::Killed {
                at,
                life: incarnation,
            } => self.killed(at, incarnation),
            Event::ControlTick => self.control_tick(),
            Event::Write(intent) => self.store_write(*intent),
            Event::Publish => self.publish_routes(),
            Event::GatewayTick { dc } => self.gateway_tick(dc),
            Event::Retry { dc, attempt } => self.gateway_retry(dc, attempt),
            Event::UpstreamTimeout { dc, attempt } => self.gateway_timeout(dc, attempt),
            Event::ClientSend { client } => self.client_send(client),
            Event::ClientTimeout { client, attempt } => self.client_timeout(client, attempt),
            Event::Fault(fault) => self.fault(fault),
            Event::Restart(proc) => self.restart(proc),
            Event::RequestMove => self.request_move(),
            Event::Heal => self.heal(),
        }
    }

    fn deliver(&mut self, to: Proc, message: Message) {
        match (to, message) {
            (Proc::Control, Message::Report(report)) => self.control_report(*report),
            (Proc::Control, Message::List(dc)) => self.control_list(dc),
            (Proc::Control, Message::GatewayReport { dc, report }) => {
                self.control_gateway_report(dc, report);
            }
            (
                Proc::Agent(dc),
                Message::Reply {
                    session,
                    sequence,
                    reply,
                },
            ) => {
                self.agent_reply(dc, session, sequence, &reply);
            }
            (Proc::Agent(dc), Message::Record(record)) => self.agent_record(dc, *record),
            (
                Proc::Agent(dc),
                Message::PromiseRequest {
                    round,
                    from,
                    request,
                },
            ) => {
                self.on_promise_request(dc, round, from, &request);
            }
            (
                Proc::Agent(dc),
                Message::PromiseResponse {
                    round,
                    from,
                    unit,
                    reply,
                },
            ) => {
                self.on_promise_response(ReplicaId { dc, unit }, round, from, &reply);
            }
            (Proc::Gateway(dc), Message::Table { version, routes }) => {
                self.gateway_table(dc, version, routes);
            }
            (Proc::Gateway(dc), Message::Request { attempt }) => self.gateway_request(dc, attempt),
            (Proc::Gateway(dc), Message::Forward { attempt, epoch }) => {
                self.application(dc, attempt, epoch);
            }
            (Proc::Gateway(dc), Message::Result { attempt, outcome }) => {
                self.gateway_result(dc, attempt, outcome);
            }
            (Proc::Client(client), Message::Response { attempt, outcome }) => {
                self.client_response(client, attempt, outcome);
            }
            (to, message) => unreachable!("{to} never gets {message:?}"),
        }
    }

    // Shared helpers

    /// The database of a replica.
    pub fn db(&self, at: ReplicaId) -> &Postgres {
        &self.databases[at.dc * self.unit_count + at.unit]
    }

    /// Mutable access to a replica's database.
    pub fn db_mut(&mut self, at: ReplicaId) -> &mut Postgres {
        &mut self.databases[at.dc * self.unit_count + at.unit]
    }

    /// Two databases of a unit: the first to change, the second to read.
    pub fn db_pair(&mut self, change: ReplicaId, read: ReplicaId) -> (&mut Postgres, &Postgres) {
        let change_index = change.dc * self.unit_count + change.unit;
        let read_index = read.dc * self.unit_count + read.unit;
        assert_ne!(
            change_index, read_index,
            "a database does not follow itself"
        );

        if change_index < read_index {
            let (left, right) = self.databases.split_at_mut(read_index);
            (&mut left[change_index], &right[0])
        } else {
            let (left, right) = self.databases.split_at_mut(change_index);
            (&mut right[0], &left[read_index])
        }
    }

    /// A unique id.
    pub fn fresh_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// The time on a site's own clock, in milliseconds. Each data center has its own clock, and so has the control
    /// plane.
    pub fn clock_ms(&self, site: Site) -> u64 {
        let clock = self.clocks[site];
        (clock.offset_us + self.now / SECOND * clock.rate + self.now % SECOND * clock.rate / SECOND)
            / MS
    }

    /// The virtual microseconds that must pass until the clock of `site` shows at least `ms` milliseconds.
    pub fn until_clock_ms(&self, site: Site, ms: u64) -> Micros {
        let clock = self.clocks[site];
        ms.saturating_sub(self.clock_ms(site)) * MS * SECOND / clock.rate + MS
    }

    /// Schedules an event for the current incarnation of a process.
    pub fn after(&mut self, delay: Micros, owner: Proc, event: Event) {
        let incarnation = self.processes.incarnation(owner);
        self.queue
            .push(self.now + delay, owner, Some(incarnation), event);
    }

    /// Schedules an event of the world itself.
    pub fn later(&mut self, delay: Micros, event: Event) {
        self.queue.push(self.now + delay, Proc::World, None, event);
    }

    /// Sends a message that may be lost, late or doubled.
    pub fn send(&mut self, channel: Channel, from: Site, to: Proc, message: &Message) {
        let site = site_of(to);
        let copies = self.net.copies(&mut self.rng, channel, from, site);
        for delay in copies.into_iter().flatten() {
            self.queue
                .push(self.now + delay, to, None, Event::Deliver(message.clone()));
        }
    }

    /// True with the given probability, per mille.
    pub fn chance(&mut self, per_mille: u32) -> bool {
        self.rng.random_ratio(per_mille.min(1_000), 1_000)
    }

    /// Draws a random duration from `low` to `high`, inclusive.
    pub fn between(&mut self, low: Micros, high: Micros) -> Micros {
        self.rng.random_range(low..=high)
    }

    /// Adds a line to the trace.
    pub fn log(&mut self, source: impl std::fmt::Display, message: impl FnOnce() -> String) {
        self.trace.log(self.now, source, message);
    }

    /// Records a violated invariant, unless an earlier violation is already recorded.
    pub fn violate(&mut self, rule: &'static str, detail: impl FnOnce() -> String) {
        if self.violation.is_none() {
            let detail = detail();
            self.trace
                .log(self.now, "VIOLATION", || format!("{rule}: {detail}"));
            self.violation = Some(Violation {
                time: self.now,
                rule,
                detail,
            });
        }
    }
}

/// The site a process is at.
pub fn site_of(proc: Proc) -> Site {
    match proc {
        Proc::Agent(dc) | Proc::Gateway(dc) => dc,
        Proc::Guard(at) | Proc::Postgres(at) => at.dc,
        Proc::Control | Proc::World => CONTROL_SITE,
        Proc::Client(_) => CLIENT_SITE,
    }
}

/// The data center whose power failure ends the process, or `None` for processes outside the data centers.
pub fn dc_of(proc: Proc) -> Option<Dc> {
    match proc {
        Proc::Agent(dc) | Proc::Gateway(dc) => Some(dc),
        Proc::Guard(at) | Proc::Postgres(at) => Some(at.dc),
        Proc::Control | Proc::World | Proc::Client(_) => None,
    }
}
