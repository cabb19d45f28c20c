//! Tracks the period in which a move explains why an application is slow, so that its policies do not blame it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_types::{AppId, UnitId};

use crate::decision::CompiledTable;
use crate::table::Mode;

/// The longest pause for one hold, which is also the longest time that a gateway holds a request. A unit that is held
/// for longer has an outage, and its callers need their timeouts and breakers.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a pause outlasts its hold, while sidecars reconnect and the held requests are served.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Lists, for each application, the held units that can delay its responses: its own units, and the units of every
/// application that it may call, directly or through other applications.
pub fn held_dependencies(table: &CompiledTable) -> BTreeMap<AppId, BTreeSet<UnitId>> {
    let source = &table.source;
    let mut held = BTreeMap::<AppId, BTreeSet<UnitId>>::new();

    for route in source.units.iter().filter(|route| route.mode == Mode::Hold) {
        for caller in source.transitive_callers(&route.application) {
            held.entry(caller).or_default().insert(route.unit.clone());
        }
    }

    held
}

#[derive(Debug, Default)]
pub(super) struct Pause {
    /// For each unit that is held now, the latest end of its pause.
    holds: BTreeMap<UnitId, Duration>,
    /// The end of the pause for the hold that has ended last.
    caught_up_at: Duration,
}

impl Pause {
    pub(super) fn update(&mut self, held: &BTreeSet<UnitId>, now: Duration) {
        if self.holds.keys().any(|unit| !held.contains(unit)) {
            self.caught_up_at = now + CATCH_UP;
            self.holds.retain(|unit, _| held.contains(unit));
        }

        for unit in held {
            self.holds.entry(unit.clone()).or_insert(now + PAUSE_MAX);
        }
    }

    /// The end of the current or the last pause; zero if there was none.
    pub(super) fn end(&self) -> Duration {
        self.holds
            .values()
            .copied()
            .fold(self.caught_up_at, Duration::max)
    }
}
