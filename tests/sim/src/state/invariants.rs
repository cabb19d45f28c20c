//! The history of acknowledgements and promotions that the safety invariants need.

use std::collections::BTreeMap;

use dujiang_types::{Epoch, Position};

use crate::state::liveness::Liveness;
use crate::topology::{Dc, ReplicaId};
use crate::trace::Micros;

#[derive(Debug, Default)]
pub(crate) struct UnitCheck {
    /// Index and id of the latest acknowledged commit. A WAL that holds it holds all earlier ones.
    pub(crate) frontier: Option<(usize, u64)>,
    /// All acknowledged keys.
    pub(crate) keys: std::collections::BTreeSet<u64>,
    /// The primary that acknowledged commits in each epoch.
    pub(crate) acknowledger: BTreeMap<u64, Dc>,
    /// Promotions in each epoch.
    pub(crate) promotions: BTreeMap<u64, u32>,
    /// Positions reported by detached replicas.
    pub(crate) final_positions: BTreeMap<Dc, (Epoch, Position)>,
    /// A WAL has changed.
    pub(crate) touched: bool,
    /// An input of elections has changed.
    pub(crate) changed: bool,
}

/// State of the invariant checks.
#[derive(Debug)]
pub struct Checker {
    pub(crate) units: Vec<UnitCheck>,
    pub(crate) excused: BTreeMap<ReplicaId, Micros>,
    /// State of the liveness check.
    pub liveness: Liveness,
}

impl Checker {
    /// The initial state.
    pub fn new(units: usize) -> Self {
        Self {
            units: (0..units).map(|_| UnitCheck::default()).collect(),
            excused: BTreeMap::new(),
            liveness: Liveness::new(units),
        }
    }

    /// A log of the unit has changed.
    pub fn touch(&mut self, unit: usize) {
        self.units[unit].touched = true;
    }

    /// A database of the unit has become primary.
    pub fn promoted(&mut self, unit: usize) {
        self.units[unit].changed = true;
    }

    /// Exempts a replica whose guard was paused and so could not stop it in time.
    pub fn exempt(&mut self, at: ReplicaId, until: Micros) {
        self.excused.insert(at, until);
    }

    /// Acknowledged writes of a unit.
    pub fn acknowledged(&self, unit: usize) -> usize {
        self.units[unit].keys.len()
    }
}
