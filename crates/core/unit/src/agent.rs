//! Decides what a host's agent does next with one PostgreSQL replica.
//!
//! The control plane sends no commands for a failover. It changes the unit's record, and each agent makes its replica
//! match that record. The agent observes the replica ([`LocalState`]), calls [`next`], executes the action and repeats.
//! Every action is idempotent and can be interrupted. Only the fields marked durable survive a restart of the agent.
//!
//! For example, unit-1 loses its primary in chengdu-1 under epoch 7. The agent in chengdu-2 then acts as follows:
//!
//! 1. The record says `Electing`, epoch 8. [`Action::Detach`] stops streaming, so the reported WAL position is final.
//! 2. The record says `Promoting`, home chengdu-2. The agent obtains a lease for epoch 8 and runs [`Action::Promote`].
//! 3. [`Action::SetSync`] confirms that a standby acknowledges commits, and [`Action::Open`] admits clients.
//!
//! The agent in guiyang-1 detaches too, and then runs [`Action::Follow`]. When chengdu-1 returns with diverged WAL, its
//! agent runs [`Action::Rewind`] and follows chengdu-2 as well.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::postgres::health::{ReplayMode, ReplicaHealth};
use dujiang_api::protocol::report::{DataState, ReplicaReport, ReplicaState, StandbyReport};
use dujiang_api::unit::{Phase, SyncSet, Unit};
use dujiang_types::{DcId, Epoch, Lsn, Position, Revision};
use jiff::Timestamp;

use crate::lease::{HeldLease, PROMISE_MS, Promises};
use crate::rebuild;

/// What an agent has observed about one replica on its host, such as the state of its data directory and of its
/// PostgreSQL process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalState {
    /// The highest epoch on which the agent has acted. The agent permanently ignores unit records with a lower epoch.
    /// Durable.
    pub epoch_seen: Epoch,
    /// The highest epoch under which this data directory was promoted. Durable, and written *before* the promotion.
    /// Cleared when the data is cloned or rewound.
    pub primary_epoch: Option<Epoch>,
    /// State of the data directory.
    pub data: Data,
    /// State of the PostgreSQL process.
    pub process: Process,
    /// Whether the replica's WAL has diverged from the timeline history of the primary that it should follow.
    pub diverged: bool,
    /// Whether the primary has already removed WAL that this replica needs in order to catch up.
    pub wal_removed: bool,
    /// What the agent has observed of the replica's condition, such as damaged files, WAL replay and past rebuilds.
    pub health: ReplicaHealth,
    /// Background task in progress (`init`, `clone`, `rewind`, `rebuild` or [`PROMOTE`]), if any.
    pub busy: Option<&'static str>,
}

/// The name of the background task that promotes a replica. The task lasts from before `primary_epoch` is persisted
/// until the fence is written. Meanwhile the replica is reported as starting and the agent takes no other action; the
/// guard still enforces the lease.
pub const PROMOTE: &str = "promote";

/// Whether a replica's data directory holds a usable database, as the agent has observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Data {
    /// The replica's data directory is empty or missing.
    Absent,
    /// The replica's data directory is incomplete, after an interrupted init, clone or rewind.
    Broken,
    /// The directory contains a complete database.
    Present,
}

/// What a replica's PostgreSQL server is doing, as the agent has observed it: for example, whether it runs as a standby
/// or as the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Process {
    /// The agent has verified that the PostgreSQL server is not running.
    Stopped {
        /// The shutdown checkpoint of a cleanly stopped primary (timeline, start of the record).
        sealed: Option<Position>,
    },
    /// The PostgreSQL server is running, but does not respond to queries.
    Starting,
    /// The PostgreSQL server runs as a standby: it is in recovery, and replays WAL.
    Standby {
        /// The data center from which the standby is configured to stream WAL; `None` if it has no upstream.
        upstream: Option<DcId>,
        /// True if a WAL receiver process exists.
        receiving: bool,
        /// True if the WAL receiver is streaming.
        streaming: bool,
        /// WAL flush position. Without a WAL receiver it is `None` until all local WAL is replayed.
        position: Option<Position>,
        /// The position up to which the standby has replayed WAL, if known.
        replayed: Option<Lsn>,
    },
    /// Running as the primary of an epoch.
    Primary {
        /// The epoch that is stored in the primary's fence.
        epoch: Epoch,
        /// Whether the primary accepts client connections.
        open: bool,
        /// The sync set that is configured in PostgreSQL's `synchronous_standby_names`. Unlike `confirmed`, it is not
        /// necessarily proven to be in force.
        applied: Option<SyncSet>,
        /// The sync set that is proven to be in force: every PostgreSQL process has loaded the setting, and a later
        /// commit has been flushed under it.
        confirmed: Option<SyncSet>,
        /// The standbys that are connected to this primary, by data center.
        standbys: BTreeMap<DcId, StandbyReport>,
        /// The position up to which the primary has flushed its WAL to disk, if known.
        position: Option<Position>,
        /// True if a recent write probe succeeded.
        healthy: bool,
    },
}

/// The next thing that an agent does to its replica, such as creating, cloning or promoting it. Every action is safe to
/// repeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Create the database, its roles and the fence in a temporary directory, then rename the directory into place.
    /// PostgreSQL is left stopped.
    Init,
    /// Preserve any diverged WAL, take a base backup of `from` into a temporary directory, then rename the directory
    /// into place.
    Clone {
        /// The data center whose database is copied.
        from: DcId,
    },
    /// Stop, preserve the diverged WAL and run `pg_rewind`. A failure marks the data as broken, which
    /// triggers a clone.
    Rewind {
        /// The data center whose history the replica is rewound to match.
        from: DcId,
    },
    /// Stop, copy the database of `from`, then set the old data directory aside and install the copy.
    Rebuild {
        /// The data center of the primary from which the fresh copy is taken.
        from: DcId,
        /// The time of the operator's rebuild request, which identifies the request. `None` for an automatic rebuild.
        request: Option<Timestamp>,
    },
    /// End a pause or a delay of WAL replay.
    ResumeReplay,
    /// Start PostgreSQL as a standby without an upstream, and closed to clients.
    Start,
    /// Make the standby stream WAL from the primary in the data center `from`.
    Follow {
        /// The data center of the primary from which the standby is to stream WAL.
        from: DcId,
    },
    /// Disconnect the standby from its primary: durably clear the upstream, and wait for the WAL receiver to exit.
    Detach,
    /// Promote the replica to be the primary of `epoch`: write the epoch durably as `primary_epoch`, set the sync set,
    /// promote PostgreSQL, and write the epoch into the fence. Clients are not admitted yet.
    ///
    /// The new timeline is `epoch + 1`, so two promotions can never create the same timeline. Placeholder history files
    /// fill the skipped timeline numbers (see the PostgreSQL driver).
    Promote {
        /// The epoch under which the replica becomes the primary.
        epoch: Epoch,
        /// The sync set with which the new primary starts: the standbys that may confirm its commits, and how many
        /// must.
        set: SyncSet,
    },
    /// Apply the sync set to the primary, and confirm that the set is in force.
    SetSync {
        /// The standbys that must acknowledge commits.
        set: SyncSet,
    },
    /// Let application clients connect to the primary. This action follows the confirmation of the sync set.
    Open,
    /// Shut the primary down cleanly for a planned move, so that its last WAL position is known. All sessions end, and
    /// a timeout leads to an immediate shutdown.
    Seal,
    /// Shut the replica's PostgreSQL server down immediately, without a clean shutdown.
    StopNow,
}

/// What an agent has decided to do next with one replica: an action or nothing, and the reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step {
    /// The action to execute; `None` if there is nothing to do now.
    pub action: Option<Action>,
    /// Why the agent takes the action, or what it is waiting for, as text for operators.
    pub reason: String,
}

fn act(action: Action, reason: impl Into<String>) -> Step {
    Step {
        action: Some(action),
        reason: reason.into(),
    }
}

fn wait(reason: impl Into<String>) -> Step {
    Step {
        action: None,
        reason: reason.into(),
    }
}

/// Everything from which [`next`] decides an agent's next action on one replica: the unit's record, the replica's
/// state, the lease, the promises and the time.
#[derive(Debug, Clone, Copy)]
pub struct AgentView<'a> {
    /// The replica's name in the unit's record: the agent's data center, unless the replica is a stand-in.
    pub dc: &'a DcId,
    /// The latest record of the unit that this agent process has seen, if any.
    pub unit: Option<&'a Unit>,
    /// The agent's latest observation of the replica's data directory and PostgreSQL process.
    pub local: &'a LocalState,
    /// The lease that the agent holds for running this replica as the primary, if any. It may have expired.
    pub lease: Option<HeldLease>,
    /// The promises that this agent has given not to promote its replica.
    pub promises: Promises,
    /// Monotonic time in milliseconds.
    pub now_ms: u64,
}

impl AgentView<'_> {
    /// The unit's record, or `None` if the record is missing or its epoch is lower than an epoch on which the agent has
    /// already acted.
    fn current(&self) -> Option<&Unit> {
        self.unit
            .filter(|unit| unit.status.epoch >= self.local.epoch_seen)
    }

    fn leased(&self, epoch: Epoch) -> bool {
        self.lease
            .is_some_and(|lease| lease.covers(epoch, self.now_ms))
    }
}

/// Decides what the agent does next to make its replica match the unit's record: one action, or a reason to wait.
/// Before executing the action, the caller must persist the record's epoch as `epoch_seen`.
pub fn next(view: &AgentView) -> Step {
    let local = view.local;
    if local.busy == Some(PROMOTE) {
        return wait("promotion in progress");
    }

    if let Process::Primary { epoch, .. } = local.process
        && !view.leased(epoch)
    {
        return act(
            Action::StopNow,
            format!("the lease of epoch {epoch} has expired"),
        );
    }

    let Some(unit) = view.current() else {
        return wait("waiting for a current unit record");
    };

    let status = &unit.status;
    if let Process::Primary { epoch, .. } = local.process
        && (epoch != status.epoch || status.home != *view.dc)
    {
        return act(
            Action::StopNow,
            format!("the home of epoch {} is {}", status.epoch, status.home),
        );
    }

    if let Some(work) = local.busy {
        return wait(format!("{work} in progress"));
    }

    if !unit.spec.replicas.contains(view.dc) {
        return match local.process {
            Process::Stopped { .. } => wait("the unit has no replica here"),
            _ => act(Action::StopNow, "this replica was removed from the unit"),
        };
    }

    if let Some(step) = repair(view.dc, unit, local) {
        return step;
    }

    let at_home = status.home == *view.dc;
    match &status.phase {
        Phase::Initializing if status.awaits_restore => wait("the unit awaits a restore"),
        Phase::Initializing | Phase::Promoting { .. } if at_home => become_primary(view, unit),
        Phase::Serving | Phase::Holding { .. } if at_home => stay_primary(unit, local),
        Phase::Sealing { .. } if at_home => match local.process {
            Process::Primary { .. } => act(Action::Seal, "the unit is moving"),
            _ => wait("stopped for the move"),
        },
        Phase::Electing => join_election(local),
        Phase::Sealing { .. } => wait("waiting for the home to be sealed"),
        Phase::Initializing | Phase::Serving | Phase::Holding { .. } | Phase::Promoting { .. } => {
            follow(
                local,
                &status.home,
                matches!(status.phase, Phase::Serving | Phase::Holding { .. }),
            )
        }
    }
}

/// Returns the step that rebuilds the replica or resumes its WAL replay, if either is due.
///
/// A damaged replica that must not be replaced continues to operate as far as possible. Repairing its files is then
/// enough to bring the replica back.
fn repair(dc: &DcId, unit: &Unit, local: &LocalState) -> Option<Step> {
    let health = &local.health;
    let home = &unit.status.home;
    if let Some(request) = rebuild::pending(unit, dc, health)
        && rebuild::irreplaceable(unit, dc, health).is_none()
    {
        let action = Action::Rebuild {
            from: home.clone(),
            request: Some(request.requested_at),
        };
        return Some(act(action, "an operator requested a rebuild"));
    }

    if let Some(cause) = &health.damage {
        let reason = format!("damaged: {cause}");
        if rebuild::automatic_blocker(unit, dc, health).is_none() {
            return Some(act(
                Action::Rebuild {
                    from: home.clone(),
                    request: None,
                },
                reason,
            ));
        }

        // An init or a clone would delete these files.
        if local.data == Data::Broken && matches!(local.process, Process::Stopped { .. }) {
            return Some(wait(reason));
        }
    }

    let Process::Standby {
        upstream,
        streaming,
        ..
    } = &local.process
    else {
        return None;
    };

    let steady =
        unit.status.phase == Phase::Serving && *streaming && upstream.as_ref() == Some(home);
    let held = health
        .replay
        .is_some_and(|replay| replay.mode != ReplayMode::Running);
    (held && !steady).then(|| {
        act(
            Action::ResumeReplay,
            "promotion and reconnection need WAL replay",
        )
    })
}

/// Returns the next step toward an open primary, for the home of an initializing or promoting unit. A replica is
/// promoted at most once per epoch.
fn become_primary(view: &AgentView, unit: &Unit) -> Step {
    let local = view.local;
    let epoch = unit.status.epoch;
    if matches!(local.process, Process::Primary { .. }) {
        return stay_primary(unit, local);
    }

    if local.primary_epoch >= Some(epoch) {
        return wait(format!(
            "already promoted in epoch {epoch}; an epoch's primary runs once"
        ));
    }

    match (&local.process, local.data) {
        (Process::Stopped { .. }, Data::Absent | Data::Broken)
            if unit.status.phase == Phase::Initializing && unit.status.activation.is_none() =>
        {
            act(
                Action::Init,
                "the unit is initializing and has no database yet",
            )
        }
        (Process::Stopped { .. }, Data::Absent | Data::Broken) => {
            wait("there is no data to promote")
        }
        (Process::Stopped { .. }, Data::Present) => act(Action::Start, "starting for promotion"),
        (Process::Starting, _) => wait("starting"),
        (
            Process::Standby {
                upstream,
                receiving,
                ..
            },
            _,
        ) => {
            let Some(set) = unit.status.desired_set() else {
                return wait("no sync set is recorded for this epoch");
            };

            let promised_ms = view.promises.remaining_ms(view.now_ms);
            if upstream.is_some() || *receiving {
                act(Action::Detach, "WAL streaming must stop before promotion")
            } else if promised_ms > 0 && unit.status.phase != Phase::Initializing {
                wait(format!(
                    "the promise to the former home expires in {promised_ms} ms"
                ))
            } else if view.leased(epoch) {
                act(
                    Action::Promote {
                        epoch,
                        set: set.clone(),
                    },
                    unit.status.reason.clone(),
                )
            } else {
                wait(format!(
                    "a lease for epoch {epoch} is needed before the promotion"
                ))
            }
        }
        (Process::Primary { .. }, _) => unreachable!("handled above"),
    }
}

/// Returns the next step for a running primary: apply the recorded sync set, confirm the set, and then admit clients.
fn stay_primary(unit: &Unit, local: &LocalState) -> Step {
    let Process::Primary {
        open,
        applied,
        confirmed,
        ..
    } = &local.process
    else {
        return wait(
            "the primary of this epoch is not running; an epoch's primary runs once, so an election follows",
        );
    };

    let Some(wanted) = unit.status.desired_set() else {
        return wait("no sync set is recorded for this epoch");
    };

    if applied.as_ref() != Some(wanted) {
        return act(
            Action::SetSync {
                set: wanted.clone(),
            },
            "the recorded sync set has changed",
        );
    }

    let can_acknowledge = wanted.members.len() >= usize::from(wanted.required_acks);
    if confirmed.as_ref() != Some(wanted) {
        if can_acknowledge {
            return act(
                Action::SetSync {
                    set: wanted.clone(),
                },
                "the sync set is not confirmed yet",
            );
        }

        if unit.status.phase == Phase::Initializing {
            return wait("waiting for the first standby");
        }

        return wait("the sync set has too few members; writes are blocked");
    }

    if !open {
        return act(Action::Open, "the sync set is confirmed");
    }

    wait("serving")
}

/// Returns the replica's next step during an election: stop a primary, start a stopped replica, or disconnect a standby
/// from its upstream. The goal is a standby that can report a final WAL position.
fn join_election(local: &LocalState) -> Step {
    match (&local.process, local.data) {
        (Process::Primary { .. }, _) => act(Action::StopNow, "election in progress"),
        (
            Process::Standby {
                upstream,
                receiving,
                ..
            },
            _,
        ) if upstream.is_some() || *receiving => act(Action::Detach, "election in progress"),
        (Process::Standby { position: None, .. }, _) => wait("replaying local WAL"),
        (Process::Standby { .. }, _) => wait("detached for the election"),
        (Process::Stopped { .. }, Data::Present) => act(Action::Start, "starting for the election"),
        (Process::Stopped { .. }, _) => wait("no data; not taking part in the election"),
        (Process::Starting, _) => wait("starting"),
    }
}

/// Returns the next step toward a standby that streams from the home.
///
/// A standby with diverged WAL is rewound only if `settled`, which means that the home's sync set is confirmed. A
/// rewind leaves the data unusable until the rewind completes, and before the confirmation this standby may hold the
/// only other copy of an acknowledged commit. Otherwise the standby is cloned, which keeps the old data until the copy
/// is complete.
fn follow(local: &LocalState, home: &DcId, settled: bool) -> Step {
    let from = || home.clone();
    match (&local.process, local.data) {
        (Process::Primary { .. }, _) => act(Action::StopNow, format!("the unit's home is {home}")),
        (Process::Stopped { .. }, Data::Absent) => {
            act(Action::Clone { from: from() }, "no data yet")
        }
        (Process::Stopped { .. }, Data::Broken) => act(
            Action::Clone { from: from() },
            "the data directory is incomplete",
        ),
        (_, Data::Present) if local.diverged && settled => act(
            Action::Rewind { from: from() },
            format!("WAL has diverged from {home}"),
        ),
        (_, Data::Present) if local.diverged => {
            let reason =
                format!("WAL has diverged from {home}, which has no other confirmed copy yet");
            act(Action::Clone { from: from() }, reason)
        }
        (_, Data::Present) if local.wal_removed => act(
            Action::Clone { from: from() },
            format!("{home} has removed the required WAL"),
        ),
        (Process::Stopped { .. }, Data::Present) => act(Action::Start, "starting as a standby"),
        (Process::Starting, _) => wait("starting"),
        (
            Process::Standby {
                upstream,
                streaming,
                ..
            },
            _,
        ) => {
            if upstream.as_ref() != Some(home) {
                act(
                    Action::Follow { from: from() },
                    format!("the unit's home is {home}"),
                )
            } else if *streaming {
                wait("following")
            } else {
                wait(format!("waiting for WAL from {home}"))
            }
        }
    }
}

/// The epoch for which the agent should request a lease now, if any. Only a healthy primary, or a home that awaits or
/// is undergoing promotion, requests a lease.
pub fn renewal(view: &AgentView) -> Option<Epoch> {
    let unit = view.current()?;
    if unit.status.home != *view.dc {
        return None;
    }

    let epoch = unit.status.epoch;
    if view.local.busy == Some(PROMOTE) {
        return match unit.status.phase {
            Phase::Initializing | Phase::Promoting { .. } => Some(epoch),
            _ => None,
        };
    }

    match (&view.local.process, &unit.status.phase) {
        (
            Process::Primary {
                epoch: own,
                healthy,
                ..
            },
            _,
        ) => (*own == epoch && *healthy).then_some(epoch),
        (Process::Standby { .. }, Phase::Initializing | Phase::Promoting { .. }) => {
            (view.local.primary_epoch < Some(epoch)).then_some(epoch)
        }
        _ => None,
    }
}

/// The data centers whose agents must all give a promise before the primary may extend its lease without the control
/// plane. These are all other replicas.
///
/// Returns `None` if no extension is wanted: the replica is not a healthy, serving primary, or a promise would not
/// outlast the current lease.
pub fn required_promisers(view: &AgentView) -> Option<BTreeSet<DcId>> {
    let unit = view.current()?;
    let serves = matches!(unit.status.phase, Phase::Serving | Phase::Holding { .. });
    let healthy = matches!(view.local.process, Process::Primary { epoch, healthy: true, .. } if epoch == unit.status.epoch);
    let others = unit
        .spec
        .replicas
        .iter()
        .filter(|dc| *dc != view.dc)
        .cloned();

    let would_extend = view
        .lease
        .is_none_or(|lease| lease.until_ms <= view.now_ms + PROMISE_MS);
    (serves && healthy && would_extend).then(|| others.collect())
}

/// Builds the replica's report for the control plane.
pub fn report(view: &AgentView, reason: &str) -> ReplicaReport {
    let local = view.local;
    let acted_on = view
        .current()
        .filter(|unit| unit.status.epoch == local.epoch_seen);
    let data = match local.data {
        Data::Present => DataState::Present {
            primary_epoch: local.primary_epoch,
        },
        Data::Absent | Data::Broken => DataState::Absent,
    };

    let (state, position, replayed) = state_of(local);
    let remedy = match view.current() {
        Some(unit) if local.health.damage.is_some() => {
            rebuild::automatic_blocker(unit, view.dc, &local.health)
        }
        _ => None,
    };
    let lease_expired = matches!(state, ReplicaState::Stopped { .. })
        && view
            .lease
            .is_some_and(|lease| lease.until_ms <= view.now_ms);

    ReplicaReport {
        revision: acted_on.map_or(Revision(0), |unit| unit.metadata.revision),
        epoch_seen: local.epoch_seen,
        data,
        health: ReplicaHealth {
            remedy,
            lease_expired,
            ..local.health.clone()
        },
        state,
        position,
        replayed,
        promised_ms: view.promises.remaining_ms(view.now_ms),
        note: reason.to_owned(),
        error: None,
        drift: Vec::new(),
        unverified: None,
        loss_history: None,
        declined_move: None,
        unlogged_tables: Vec::new(),
    }
}

fn state_of(local: &LocalState) -> (ReplicaState, Option<Position>, Option<Lsn>) {
    if local.busy == Some(PROMOTE) {
        return (ReplicaState::Starting, None, None);
    }

    if let Some(work) = local.busy {
        return (
            ReplicaState::Preparing {
                task: work.to_owned(),
            },
            None,
            None,
        );
    }

    match &local.process {
        Process::Stopped { sealed } => (ReplicaState::Stopped { sealed: *sealed }, None, None),
        Process::Starting => (ReplicaState::Starting, None, None),
        Process::Standby {
            upstream: None,
            receiving: false,
            position,
            replayed,
            ..
        } => (
            ReplicaState::Detached {
                epoch: local.epoch_seen,
            },
            *position,
            *replayed,
        ),
        Process::Standby {
            upstream: Some(from),
            streaming,
            position,
            replayed,
            ..
        } => {
            let state = ReplicaState::Following {
                from: from.clone(),
                epoch: local.epoch_seen,
                streaming: *streaming,
            };
            (state, *position, *replayed)
        }
        // The upstream is cleared but the WAL receiver still runs: neither following nor detached.
        Process::Standby { replayed, .. } => (ReplicaState::Starting, None, *replayed),
        Process::Primary {
            epoch,
            open,
            confirmed,
            standbys,
            position,
            ..
        } => {
            let state = ReplicaState::Primary {
                epoch: *epoch,
                open: *open,
                confirmed: confirmed.clone(),
                standbys: standbys.clone(),
            };
            (state, *position, None)
        }
    }
}
