//! The history of acknowledgements and promotions that the safety invariants need.

use std::collections::BTreeMap;

use dujiang_types::{Epoch, Position};

use crate::state::liveness::Liveness;
use crate::topology::{DC_COUNT, Dc, ReplicaId};
use crate::trace::Micros;

#[derive(Debug, Default)]
pub(crate) struct UnitCheck {
    /// The index and id of the latest acknowledged commit. A WAL that holds this commit also holds all earlier commits.
    pub(crate) frontier: Option<(usize, u64)>,
    /// All acknowledged keys.
    pub(crate) keys: std::collections::BTreeSet<u64>,
    /// The primary that acknowledged commits in each epoch.
    pub(crate) acknowledger: BTreeMap<u64, Dc>,
    /// Promotions in each epoch.
    pub(crate) promotions: BTreeMap<u64, u32>,
    /// Positions reported by detached replicas.
    pub(crate) final_positions: BTreeMap<Dc, (Epoch, Position)>,
    /// Until when a client of each data center's server may hold a read lease. The maximum while a client can renew one.
    pub(crate) read_leases_until: [Micros; DC_COUNT],
    /// Whether a WAL of the unit has changed since the last check.
    pub(crate) touched: bool,
    /// Whether an input of elections has changed since the last check.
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

    /// Notes that a WAL of the unit has changed, so that the invariants that depend on it are checked again.
    pub fn touch(&mut self, unit: usize) {
        self.units[unit].touched = true;
    }

    /// Notes that a database of the unit has become primary, so that the election invariant is checked again.
    pub fn promoted(&mut self, unit: usize) {
        self.units[unit].changed = true;
    }

    /// Exempts a replica from the check for a single primary until the time `until`, because its guard was paused and
    /// could not stop the database in time.
    pub fn exempt(&mut self, at: ReplicaId, until: Micros) {
        self.excused.insert(at, until);
    }

    /// Acknowledged writes of a unit.
    pub fn acknowledged(&self, unit: usize) -> usize {
        self.units[unit].keys.len()
    }
}
