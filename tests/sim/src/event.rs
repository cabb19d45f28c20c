//! Simulation events, network messages and the event queue.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use dujiang_api::protocol::report::GatewayReport;
use dujiang_api::protocol::{AgentReply, AgentReport, PromiseReply, PromiseRequest};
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
    /// The write was committed durably, and the client was told so.
    Acknowledged,
    /// The write was definitely not executed.
    NotExecuted,
    /// The client cannot know whether the write was executed.
    Unknown,
}

/// A network message. It may be lost, delayed, duplicated or reordered.
#[derive(Debug, Clone)]
pub enum Message {
    /// An agent's report to the control plane.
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
    /// A primary's agent asks another agent for a promise not to promote its replica.
    PromiseRequest {
        /// Correlates responses with the request.
        round: u64,
        /// The requester.
        from: Dc,
        /// The request.
        request: PromiseRequest,
    },
    /// An agent's response to a request for a promise.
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
        /// The routing table's version.
        version: Revision,
        /// Routes by unit.
        routes: Vec<Route>,
    },
    /// A gateway's report to the control plane.
    GatewayReport {
        /// The data center of the reporting gateway.
        dc: Dc,
        /// The report.
        report: GatewayReport,
    },
    /// A client's write request to a gateway.
    Request {
        /// Pairs a response with its request.
        attempt: u64,
    },
    /// A request that a gateway forwards to the gateway of the unit's home.
    Forward {
        /// Pairs a response with its request.
        attempt: u64,
        /// The epoch under which the request was routed.
        epoch: Epoch,
    },
    /// The result of a request, sent from the application in the unit's home to the gateway that the client called.
    Result {
        /// Pairs a response with its request.
        attempt: u64,
        /// The outcome that the application reports.
        outcome: Outcome,
    },
    /// A gateway's response to a client.
    Response {
        /// Pairs a response with its request.
        attempt: u64,
        /// The outcome that the client receives.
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
    /// The server's periodic check, which ends silent replication connections and reconnects a standby.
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
    /// The other end of a replication connection has closed.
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
    /// No further step; only the epoch had to be persisted.
    Nothing,
    /// Execute the action.
    Act(Step),
    /// Promote the replica, now that `primary_epoch` is on disk.
    Promote(Step),
    /// Write the epoch into the database's fence, now that the promotion is done.
    Fence,
    /// Start the work that destroys the replica's data, now that `primary_epoch` is cleared on disk.
    Work(Step),
}

/// A queued event.
#[derive(Debug)]
pub struct Scheduled {
    /// The virtual time at which the event is due.
    pub time: Micros,
    /// The event's position in the order of scheduling, which decides between events that are due at the same time.
    pub number: u64,
    /// The process that handles the event.
    pub owner: Proc,
    /// The incarnation of the owner for which the event is meant. The event is dropped if the owner has restarted
    /// since. `None` matches any incarnation.
    pub incarnation: Option<u64>,
    /// What happens at that time. The box keeps the entries of the queue small, because the queue moves them often.
    pub event: Box<Event>,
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

/// The queue of future events, earliest first. Events that are due at the same time keep the order in which they were
/// scheduled.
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
            event: Box::new(event),
        }));
    }

    /// Removes and returns the earliest event.
    pub fn pop(&mut self) -> Option<Scheduled> {
        self.heap.pop().map(|Reverse(event)| event)
    }
}
