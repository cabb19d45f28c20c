//! Simulation events, network messages and the event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dujiang_api::protocol::{AgentReply, AgentReport, PromiseReply, PromiseRequest};
use dujiang_api::report::GatewayReport;
use dujiang_api::unit::Unit;
use dujiang_types::{Epoch, Revision};
use dujiang_unit::agent::Step;

use crate::postgres::Record;
use crate::state::faults::Fault;
use crate::state::gateway::Route;
use crate::topology::{Dc, Proc, ReplicaId};
use crate::trace::Micros;

/// How an attempt to write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Committed durably.
    Acknowledged,
    /// Definitely not executed.
    NotExecuted,
    /// Not known.
    Unknown,
}

/// A network message. It may be lost, delayed, duplicated or reordered.
#[derive(Debug, Clone)]
pub enum Message {
    /// Agent to control.
    Report(Box<AgentReport>),
    /// Control to agent: the response to a report.
    Reply {
        /// The report's session.
        session: u64,
        /// The report's sequence number.
        sequence: u64,
        /// The response.
        reply: AgentReply,
    },
    /// Control to agent: the record of a unit.
    Record(Box<Unit>),
    /// Agent to control: a request for all records.
    List(Dc),
    /// Agent to agent.
    PromiseRequest {
        /// Correlates responses with the request.
        round: u64,
        /// The requester.
        from: Dc,
        /// The request.
        request: PromiseRequest,
    },
    /// Agent to agent.
    PromiseResponse {
        /// The request's round.
        round: u64,
        /// The responder.
        from: Dc,
        /// The index of the unit.
        unit: usize,
        /// The response.
        reply: PromiseReply,
    },
    /// Control to gateway: the routing table.
    Table {
        /// Its version.
        version: Revision,
        /// Routes by unit.
        routes: Vec<Route>,
    },
    /// Gateway to control.
    GatewayReport {
        /// Which gateway.
        dc: Dc,
        /// The report.
        report: GatewayReport,
    },
    /// Client to gateway.
    Request {
        /// Pairs a response with its request.
        attempt: u64,
    },
    /// Gateway to the gateway of the unit's home.
    Forward {
        /// Pairs a response with its request.
        attempt: u64,
        /// The epoch it was routed under.
        epoch: Epoch,
    },
    /// Home's application to the gateway the client spoke to.
    Result {
        /// Pairs a response with its request.
        attempt: u64,
        /// What the client is told.
        outcome: Outcome,
    },
    /// Gateway to client.
    Response {
        /// Pairs a response with its request.
        attempt: u64,
        /// What the client is told.
        outcome: Outcome,
    },
}

/// A simulation event.
#[derive(Debug, Clone)]
#[expect(
    missing_docs,
    reason = "the fields only identify a replica or a connection"
)]
pub enum Event {
    /// A message arrives.
    Deliver(Message),

    /// A WAL flush completes.
    Flushed { at: ReplicaId, upto: usize },
    /// A walsender reads the configuration file.
    SenderReload {
        at: ReplicaId,
        standby: Dc,
        conn: u64,
    },
    /// The checkpointer reloads whether commits wait for standbys.
    CheckpointerReload { at: ReplicaId },
    /// A standby's startup process reloads its upstream.
    StartupReload { at: ReplicaId },
    /// WAL replay advances.
    Replay { at: ReplicaId },
    /// The server has replayed its WAL and accepts connections.
    Started { at: ReplicaId },
    /// The promotion is done.
    Promoted { at: ReplicaId, timeline: u32 },
    /// The server times out and retries replication connections.
    Housekeeping { at: ReplicaId },
    /// A clean shutdown polls for completion.
    Stopping { at: ReplicaId, since: Micros },
    /// WAL records arrive at a standby, starting at index `first`.
    Log {
        at: ReplicaId,
        conn: u64,
        first: usize,
        records: Vec<Record>,
    },
    /// A standby's confirmation arrives at its upstream.
    Confirm {
        at: ReplicaId,
        standby: Dc,
        conn: u64,
        flushed: usize,
    },
    /// The connection's other end is gone.
    Hangup { at: ReplicaId, conn: u64 },
    /// A session executes an attempt.
    Execute {
        at: ReplicaId,
        attempt: u64,
        epoch: Epoch,
    },

    /// An agent's periodic reconciliation of a replica.
    Poll { dc: Dc, unit: usize },
    /// An extra reconciliation of a replica.
    Reconcile { at: ReplicaId },
    /// An agent executes an action.
    Act {
        at: ReplicaId,
        step: Step,
        record: Box<Unit>,
    },
    /// The agent's state file is on disk.
    Persisted {
        at: ReplicaId,
        epoch: Epoch,
        then: Continuation,
    },
    /// A background task ends.
    WorkDone { at: ReplicaId, source: Dc },
    /// An agent's regular report and renewal.
    Renew { dc: Dc },
    /// An agent reports because something changed.
    SendReport { dc: Dc },
    /// An agent lists all records, in case a watch event was lost.
    Resync { dc: Dc },
    /// A guard receives a lease.
    Arm {
        at: ReplicaId,
        epoch: Epoch,
        until_ms: u64,
    },
    /// A guard's timer fires.
    Deadline { at: ReplicaId },
    /// A guard's kill has taken effect on the database.
    Killed { at: ReplicaId, life: u64 },

    /// The control plane reconciles every unit.
    ControlTick,
    /// The control plane's write reaches the store.
    Write(Box<crate::state::control::PendingWrite>),
    /// The control plane publishes the routing table.
    Publish,

    /// A gateway reports.
    GatewayTick { dc: Dc },
    /// A gateway retries a request.
    Retry { dc: Dc, attempt: u64 },
    /// A gateway's upstream request times out.
    UpstreamTimeout { dc: Dc, attempt: u64 },
    /// A client makes its next request.
    ClientSend { client: usize },
    /// A client's request times out.
    ClientTimeout { client: usize, attempt: u64 },

    /// A fault starts or ends.
    Fault(Fault),
    /// A supervisor starts a process again.
    Restart(Proc),
    /// An operator requests a move.
    RequestMove,
    /// All faults end; the cluster must now recover.
    Heal,
}

/// An agent's next step after persisting its state file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Continuation {
    /// None; only the epoch was persisted.
    Nothing,
    /// Execute the action.
    Act(Step),
    /// Promote: `primary_epoch` is on disk now.
    Promote(Step),
    /// Write the epoch into the fence: the promotion is done.
    Fence,
    /// Start the work that destroys the data: `primary_epoch` is cleared on disk now.
    Work(Step),
}

/// A queued event.
#[derive(Debug)]
pub struct Scheduled {
    /// Virtual time.
    pub time: Micros,
    /// Order among events of the same time: the order of scheduling.
    pub number: u64,
    /// The process that handles it.
    pub owner: Proc,
    /// The owner's incarnation; events of earlier ones are dropped. `None` matches any.
    pub incarnation: Option<u64>,
    /// What happens at that time.
    pub event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.time, self.number).cmp(&(other.time, other.number))
    }
}

/// Events to come, earliest first, ties in the order of scheduling.
#[derive(Debug, Default)]
pub struct Queue {
    heap: BinaryHeap<Reverse<Scheduled>>,
    count: u64,
}

impl Queue {
    /// Adds an event.
    pub fn push(&mut self, time: Micros, owner: Proc, life: Option<u64>, event: Event) {
        self.count += 1;
        self.heap.push(Reverse(Scheduled {
            time,
            number: self.count,
            owner,
            incarnation: life,
            event,
        }));
    }

    /// The next event.
    pub fn pop(&mut self) -> Option<Scheduled> {
        self.heap.pop().map(|Reverse(event)| event)
    }
}
