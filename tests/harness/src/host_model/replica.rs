//! A model of PostgreSQL under an agent, which is always in the state that the unit's record asks for.

use dujiang_api::postgres::health::ReplicaHealth;
use dujiang_api::protocol::report::{DataState, ReplicaReport, ReplicaState, StandbyReport};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{DcId, Epoch, Lsn, Position};

const SHUTDOWN_CHECKPOINT: Position = Position {
    timeline: 1,
    flushed: Lsn(100),
};
const END_OF_WAL: Position = Position {
    timeline: 1,
    flushed: Lsn(200),
};

/// The report of the unit's replica in `dc`. The function keeps in `primary_epoch` the last epoch in which the replica
/// was promoted.
pub fn replica_report(
    unit: &Unit,
    dc: &DcId,
    primary_epoch: &mut Option<Epoch>,
    is_alive: &dyn Fn(&DcId) -> bool,
) -> ReplicaReport {
    let status = &unit.status;
    let epoch = status.epoch;
    primary_epoch.take_if(|promoted| status.supersedes(*promoted));

    let is_absent = status.awaits_restore && status.phase == Phase::Initializing;
    let state = match &status.phase {
        _ if is_absent => ReplicaState::Stopped { sealed: None },
        Phase::Electing => ReplicaState::Detached { epoch },
        _ if status.home != *dc => ReplicaState::Following {
            from: status.home.clone(),
            epoch,
            streaming: true,
        },
        Phase::Sealing { .. } => ReplicaState::Stopped {
            sealed: Some(SHUTDOWN_CHECKPOINT),
        },
        _ => {
            *primary_epoch = Some(epoch);
            let standby = StandbyReport {
                streaming: true,
                flushed: END_OF_WAL.flushed,
                lag_bytes: 0,
            };
            let others = unit
                .spec
                .replicas
                .iter()
                .filter(|other| *other != dc && is_alive(other));

            ReplicaState::Primary {
                epoch,
                open: true,
                confirmed: status.desired_set().cloned(),
                standbys: others
                    .map(|other| (other.clone(), standby.clone()))
                    .collect(),
            }
        }
    };

    ReplicaReport {
        revision: unit.metadata.revision,
        epoch_seen: epoch,
        data: if is_absent {
            DataState::Absent
        } else {
            DataState::Present {
                primary_epoch: *primary_epoch,
            }
        },
        health: ReplicaHealth::default(),
        state,
        position: Some(END_OF_WAL),
        replayed: Some(END_OF_WAL.flushed),
        promised_ms: 0,
        note: String::new(),
        error: None,
        drift: Vec::new(),
        unverified: None,
        loss_history: None,
        declined_move: None,
        unlogged_tables: Vec::new(),
    }
}
