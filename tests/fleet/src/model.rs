//! The fleet's shared state, and a model of PostgreSQL that completes every step at once.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dujiang_api::health::ReplicaHealth;
use dujiang_api::report::{DataState, ReplicaReport, ReplicaState, StandbyReport};
use dujiang_api::unit::{Phase, Unit};
use dujiang_api::{DcId, Epoch, Lsn, Position, UnitId};
use dujiang_service::lock;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const DATA_CENTERS: [&str; 3] = ["a", "b", "c"];
/// The data center that is lost.
pub(crate) const VICTIM: &str = "a";
const END_OF_WAL: Lsn = Lsn(200);

#[derive(Default)]
pub(crate) struct Fleet {
    /// The newest record of each unit that any host has received.
    pub(crate) units: Mutex<BTreeMap<UnitId, Unit>>,
    pub(crate) is_victim_lost: AtomicBool,
}

impl Fleet {
    pub(crate) fn is_alive(&self, dc: &DcId) -> bool {
        dc.as_str() != VICTIM || !self.is_victim_lost.load(Ordering::Relaxed)
    }

    pub(crate) fn observe(&self, id: &UnitId, unit: &Unit) {
        if let Some(known) = lock(&self.units)
            .get_mut(id)
            .filter(|known| known.metadata.revision < unit.metadata.revision)
        {
            known.clone_from(unit);
        }
    }

    /// The report of the unit's replica in `dc`. `primary_epoch` is the last epoch in which it was promoted.
    pub(crate) fn report(
        &self,
        dc: &DcId,
        unit: &Unit,
        primary_epoch: &mut Option<Epoch>,
    ) -> ReplicaReport {
        let status = &unit.status;
        let state = if status.phase == Phase::Electing {
            ReplicaState::Detached {
                epoch: status.epoch,
            }
        } else if status.home == *dc {
            *primary_epoch = Some(status.epoch);
            let standby = StandbyReport {
                streaming: true,
                flushed: END_OF_WAL,
                lag_bytes: 0,
            };
            let others = unit
                .spec
                .replicas
                .iter()
                .filter(|other| *other != dc && self.is_alive(other));

            let standbys = others
                .map(|other| (other.clone(), standby.clone()))
                .collect();
            ReplicaState::Primary {
                epoch: status.epoch,
                open: true,
                confirmed: status.desired_set().cloned(),
                standbys,
            }
        } else {
            ReplicaState::Following {
                from: status.home.clone(),
                epoch: status.epoch,
                streaming: true,
            }
        };

        ReplicaReport {
            revision: unit.metadata.revision,
            epoch_seen: status.epoch,
            data: DataState::Present {
                primary_epoch: *primary_epoch,
            },
            health: ReplicaHealth::default(),
            state,
            position: Some(Position {
                timeline: 1,
                flushed: END_OF_WAL,
            }),
            replayed: Some(END_OF_WAL),
            promised_ms: 0,
            note: String::new(),
            error: None,
            drift: Vec::new(),
            unverified: None,
        }
    }
}
