//! Gives a replica precedence on a busy CPU while its unit's requests are held.
//!
//! A change of primary is a chain of short steps. Each step would otherwise wait behind the application's other databases
//! and instances on the host, which keep serving.

use std::time::Duration;

use dujiang_api::unit::Phase;
use tokio::time::Instant;

use super::state::ReplicaDriver;

/// How long the precedence outlasts the hold, so that the new primary works off the held requests.
const BACKLOG_DURATION: Duration = Duration::from_secs(2);

impl ReplicaDriver {
    /// Begins or ends the replica's precedence. The first call also ends a precedence that an earlier agent has left.
    pub(super) fn update_urgency(&mut self) {
        let now = Instant::now();
        let is_held = self
            .unit()
            .is_some_and(|unit| !matches!(unit.status.phase, Phase::Serving | Phase::Initializing));
        if is_held {
            self.urgent_until = now + BACKLOG_DURATION;
        }

        let is_urgent = now < self.urgent_until;
        if self.is_urgent.replace(is_urgent) != Some(is_urgent) {
            let replica = self.replica.clone();
            tokio::task::spawn_blocking(move || replica.set_urgent(is_urgent));
        }
    }
}
