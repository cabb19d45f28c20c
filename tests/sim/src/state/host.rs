//! State of a simulated agent and its guards.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::protocol::report::ReplicaReport;
use dujiang_api::unit::{SyncSet, Unit};
use dujiang_types::Epoch;
use dujiang_unit::agent::Action;
use dujiang_unit::lease::{HeldLease, Promises};

use crate::postgres::{Mismatch, Setting};
use crate::topology::Dc;
use crate::trace::Micros;

/// A replica's guard, which kills the primary when its lease expires.
#[derive(Debug, Clone, Copy, Default)]
pub struct Guard {
    /// The last lease received: epoch and expiry on the local clock.
    pub lease: Option<(Epoch, u64)>,
    /// The time at which the guard's timer fires next.
    pub timer: Option<Micros>,
}

impl Guard {
    /// Clears the state, as for a new guard process.
    pub fn reset(&mut self) {
        *self = Self::default();
    }
}

/// A round of promise requests.
#[derive(Debug, Clone)]
pub(crate) struct Round {
    pub(crate) number: u64,
    pub(crate) epoch: Epoch,
    pub(crate) sent_ms: u64,
    pub(crate) missing: BTreeSet<Dc>,
}

/// An agent's state for one replica.
#[derive(Debug, Clone)]
pub struct Replica {
    // Durable: the state file.
    /// The highest epoch that the agent has acted on.
    pub epoch_seen: Epoch,
    /// The highest epoch under which this replica's data was promoted.
    pub primary_epoch: Option<Epoch>,
    /// The recently cached versions of the unit's record. A restarted agent may load any of these versions.
    pub(crate) cached: VecDeque<Unit>,

    // Volatile.
    /// The record that was loaded from the cache at startup. Promises are based on this record until a current record
    /// arrives.
    pub(crate) startup_record: Option<Unit>,
    /// The latest record seen.
    pub record: Option<Unit>,
    /// The lease held.
    pub lease: Option<HeldLease>,
    /// Promises given.
    pub promises: Promises,
    /// The state file is being written.
    pub persisting: bool,
    /// Epoch and start of a promotion. No other action starts until the fence is written.
    pub promoting: Option<(Epoch, Micros)>,
    /// The name of the background task that is running, such as `clone` or `rewind`.
    pub busy: Option<&'static str>,
    /// The reason why the database could not follow its upstream at the last attempt.
    pub mismatch: Option<Mismatch>,
    /// The sync set that is being confirmed and, once known, the number of WAL records that its members must have
    /// flushed.
    pub confirming: Option<(Setting, Option<usize>)>,
    /// The sync set that has been confirmed.
    pub confirmed: Option<SyncSet>,
    /// The write probe that is waiting for its flush: the index of its WAL record, and the time when it was written.
    pub probe: Option<(usize, Micros)>,
    /// The time at which a write probe last succeeded.
    pub probed: Micros,
    /// The last action, to deduplicate trace lines.
    pub last_action: Option<Action>,
    /// The next report.
    pub report: Option<ReplicaReport>,
    /// Injected bug: reports as detached while its WAL receiver runs.
    pub pretends_detached: bool,
    pub(crate) round: Option<Round>,
}

impl Replica {
    pub(crate) fn new(state: (Epoch, Option<Epoch>), written: VecDeque<Unit>, now_ms: u64) -> Self {
        Self {
            epoch_seen: state.0,
            primary_epoch: state.1,
            cached: written,
            startup_record: None,
            record: None,
            lease: None,
            promises: Promises::after_start(now_ms),
            persisting: false,
            promoting: None,
            busy: None,
            mismatch: None,
            confirming: None,
            confirmed: None,
            probe: None,
            probed: 0,
            last_action: None,
            report: None,
            pretends_detached: false,
            round: None,
        }
    }

    /// The timing profile as far as the agent knows it.
    pub(crate) fn timing(&self) -> TimingProfile {
        self.record
            .as_ref()
            .map_or_default(|unit| unit.status.timing)
    }

    /// The record on which promises are based.
    pub(crate) fn promise_record(&self) -> Option<&Unit> {
        self.record
            .as_ref()
            .or(self.startup_record.as_ref())
            .filter(|unit| unit.status.epoch >= self.epoch_seen)
    }
}

/// One data center's agent with the guards it has started.
#[derive(Debug)]
pub struct Agent {
    pub(crate) session: u64,
    pub(crate) sequence: u64,
    /// When recent reports were sent, by this machine's clock.
    pub(crate) sent: BTreeMap<u64, u64>,
    /// When the control plane last responded, on the local clock.
    pub(crate) last_response_ms: u64,
    /// State by unit.
    pub replicas: Vec<Replica>,
    pub(crate) guards: Vec<Guard>,
}

impl Agent {
    /// An agent that was never started.
    pub fn new(units: usize) -> Self {
        let replica = Replica::new((Epoch(0), None), VecDeque::new(), 0);
        Self {
            session: 0,
            sequence: 0,
            sent: BTreeMap::new(),
            last_response_ms: 0,
            replicas: vec![replica; units],
            guards: vec![Guard::default(); units],
        }
    }

    /// Mutable access to a unit's guard.
    pub fn guard_mut(&mut self, unit: usize) -> &mut Guard {
        &mut self.guards[unit]
    }

    /// Records why the database cannot stream from its upstream.
    pub fn set_mismatch(&mut self, unit: usize, mismatch: Option<Mismatch>) {
        self.replicas[unit].mismatch = mismatch;
    }
}
