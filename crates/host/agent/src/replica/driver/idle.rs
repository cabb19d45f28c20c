//! Lets a replica that nobody writes to cost almost nothing.
//!
//! A replica at rest is observed again only when its WAL file changes, when a replication connection or the server ends, or
//! when the unit's record changes. The primary's write probe is then the only WAL, and comes every five seconds.

use std::time::Duration;

use dujiang_unit::agent::Process;
use tokio::time::Instant;

use super::state::ReplicaDriver;

/// The interval of write probes while the application writes nothing.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time without an observation. Each write probe normally causes one earlier.
pub(super) const OBSERVATION_INTERVAL_MAX: Duration = Duration::from_secs(6);
/// The most WAL that one write probe and PostgreSQL's own bookkeeping write, apart from the image of a page.
const PROBE_WAL_BYTES_MAX: u64 = 512;

impl ReplicaDriver {
    /// Whether the last observation can become outdated only through an event that the driver watches.
    pub(super) fn is_at_rest(&self, now: Instant) -> bool {
        let has_caught_up = match &self.local.process {
            Process::Primary { standbys, .. } => {
                let expected = self
                    .unit()
                    .map_or(0, |unit| unit.spec.replicas.len().saturating_sub(1));
                let idle = standbys
                    .values()
                    .filter(|standby| standby.streaming && standby.lag_bytes == 0);
                idle.count() >= expected
            }
            Process::Standby {
                position, replayed, ..
            } => position.map(|position| position.flushed) == *replayed,
            _ => false,
        };
        let is_probe_overdue =
            self.probing.is_some() && now > self.probed.0 + self.renew_interval();

        has_caught_up
            && self.is_settled()
            && now > self.transition_until
            && self.local.health.stall.is_none()
            && !is_probe_overdue
    }

    /// When the next write probe is due.
    pub(super) fn probe_at(&self) -> Instant {
        self.probed.0 + self.probe_interval()
    }

    /// How much later than on a busy primary the next write probe may start.
    pub(super) fn probe_delay_ms(&self) -> u64 {
        let delay = self.probe_interval().saturating_sub(self.renew_interval());
        u64::try_from(delay.as_millis()).unwrap_or_default()
    }

    fn probe_interval(&self) -> Duration {
        let has_written = self.visible_lsn().0.abs_diff(self.probed.1.0) > PROBE_WAL_BYTES_MAX;
        let has_failed = self.probe_failures.count > 0;
        if has_written
            || has_failed
            || !self.is_settled()
            || self.probed.0 < self.transition_until
            || self.has_standby_reads()
        {
            self.renew_interval()
        } else {
            IDLE_PROBE_INTERVAL
        }
    }

    /// A sidecar tells a standby's lag from the age of the last write probe.
    fn has_standby_reads(&self) -> bool {
        let resources = self.context.resources.borrow();
        let application = resources
            .applications
            .get(&self.replica.settings().application);
        application.is_none_or(|application| application.spec.database_options.standby.is_some())
    }
}
