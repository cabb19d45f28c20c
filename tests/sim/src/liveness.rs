//! The liveness check: a unit that can make progress serves within a bound, even while faults persist
//! elsewhere.
//!
//! **A unit can make progress** if the control plane runs, every data center is *healthy* or *down*, at least
//! two are healthy (including the home of an initializing unit), and their data proves the record's claims.
//! If the unit's failure domain is the region, one whole region is enough, even if its link to the other region is cut.
//!
//! *Healthy*: the agent runs and is connected to the control plane, the database and guard are not paused,
//! the disk responds, WAL flows to and from the other healthy data centers, and slow replay has caught up.
//!
//! *Down*: unreachable from the control plane and, for the home, unable to obtain promises. The home of a
//! strict unit is not down after an earlier failover, because that policy then waits for its return.
//!
//! Any other state is *degraded* and requires no progress: a reporting primary keeps its lease even if its
//! standbys are unreachable.
//!
//! The timer restarts whenever one of these facts changes, a process restarts, or a fault hits one of the
//! unit's databases.
//!
//! **A unit serves** if its primary is open under the record's epoch with enough standbys, or has just
//! acknowledged a commit.

use std::collections::BTreeMap;

use dujiang_api::unit::{FailoverPolicy, FailureDomain, Phase};
use dujiang_unit::election::complete;

use crate::network::Channel;
use crate::postgres::Process;
use crate::state::liveness::{Availability, Situation};
use crate::topology::{
    CONTROL_SITE, DC_COUNT, Dc, Proc, ReplicaId, dc_id, dc_index, region_id, unit_id,
};
use crate::trace::{Micros, SECOND};
use crate::world::World;

/// The name under which a violation of the liveness bound is reported.
pub const RULE: &str = "a unit that can make progress serves in time";
/// The name of the rule that [`crate::Scenario::Busy`] checks: tolerable stalls must not cause a failover.
pub const STALL_RULE: &str = "a stall within the profile's limits raises no epoch";

impl World {
    /// Checks a unit against the liveness bound.
    pub fn check_progress(&mut self, unit: usize) {
        if self.options.liveness_at_end_only {
            return;
        }

        let situation = if self.serves(unit) {
            None
        } else {
            self.can_progress(unit)
        };
        let Some(situation) = situation else {
            self.checker.liveness.restart(unit);
            return;
        };

        let now = self.now;
        let wait = &mut self.checker.liveness.waits[unit];
        let since = match wait {
            Some((before, since)) if *before == situation => *since,
            _ => {
                *wait = Some((situation, now));
                return;
            }
        };

        let liveness = &mut self.checker.liveness;
        liveness.longest = liveness.longest.max(now - since);
        if now - since > self.plan.bound {
            self.violate_progress(unit, since);
        }
    }

    fn violate_progress(&mut self, unit: usize, since: Micros) {
        let status = &self.control.unit(unit).status;
        let phase = status.phase.clone();
        let home = status.home.clone();
        let reason = status.reason.clone();
        let claims: Vec<String> = status
            .claims
            .iter()
            .map(crate::control::show_claim)
            .collect();

        let availability = self.availability(unit);
        let notes: Vec<String> = (0..DC_COUNT)
            .map(|dc| {
                format!(
                    "{} ({:?})",
                    self.describe(ReplicaId { dc, unit }),
                    availability[dc]
                )
            })
            .collect();

        let seconds = (self.now - since) / SECOND;
        self.violate(RULE, || {
            format!(
                "{} could have served for {seconds} s and is {phase} at {home}: {reason}; claims [{}]. {}",
                unit_id(unit),
                claims.join("; "),
                notes.join("; ")
            )
        });
    }

    /// True if the unit's primary can acknowledge now.
    fn serves(&self, unit: usize) -> bool {
        let status = &self.control.unit(unit).status;
        if status.phase != Phase::Serving {
            return false;
        }
        let Some(dc) = dc_index(&status.home) else {
            return false;
        };

        let at = ReplicaId { dc, unit };
        let db = self.db(at);
        let leads = db.is_primary() && db.open && db.fence == status.epoch.0;
        if !leads || !self.processes.runs(Proc::Postgres(at)) || self.stalled_for(dc) > 0 {
            return false;
        }

        let confirms = |standby: &Dc| {
            let peer = ReplicaId { dc: *standby, unit };
            let sender = &db.senders[standby];
            let connected = self
                .db(peer)
                .receiver
                .as_ref()
                .is_some_and(|receiver| receiver.conn == sender.conn);

            connected
                && sender.setting.names(*standby)
                && self.processes.runs(Proc::Postgres(peer))
                && self.stalled_for(*standby) == 0
                && self.linked(Channel::Replication, dc, *standby)
        };

        let need = usize::from(db.file_setting.required_acks);
        if need == 0 {
            !db.waits
        } else {
            db.senders.keys().filter(|dc| confirms(dc)).count() >= need
        }
    }

    /// The conditions under which a unit can currently make progress, or `None` if progress is not guaranteed.
    fn can_progress(&self, unit: usize) -> Option<Situation> {
        if !self.processes.runs(Proc::Control) {
            return None;
        }

        let availability = self.availability(unit);
        let healthy: Vec<Dc> = (0..DC_COUNT)
            .filter(|dc| matches!(availability[*dc], Availability::Healthy(_)))
            .collect();
        let pairs = || {
            healthy
                .iter()
                .flat_map(|one| healthy.iter().map(move |other| (*one, *other)))
        };
        let is_linked = |(one, other)| self.linked(Channel::Replication, one, other);
        let is_regional = self.control.unit(unit).failure_domain() == FailureDomain::Region;
        let is_whole_region = |dc: &Dc| {
            (0..DC_COUNT)
                .all(|other| region_id(other) != region_id(*dc) || healthy.contains(&other))
        };

        // A standby that needs a new copy cannot get one across the cut.
        let is_intact = |dc: &Dc| {
            let db = self.db(ReplicaId { dc: *dc, unit });
            db.is_primary()
                || db.process == Process::Standby
                    && self.replica(ReplicaId { dc: *dc, unit }).busy.is_none()
        };
        let is_cut = !pairs().all(is_linked);
        let survives_cut = is_regional
            && healthy.iter().all(is_whole_region)
            && healthy.iter().all(is_intact)
            && pairs().all(|(one, other)| {
                is_linked((one, other)) == (region_id(one) == region_id(other))
            });
        let is_enough = healthy.len() >= 2 || is_regional && healthy.iter().any(is_whole_region);
        if !is_enough || availability.contains(&Availability::Degraded) || is_cut && !survives_cut {
            return None;
        }

        let status = &self.control.unit(unit).status;
        let homeless = !healthy.iter().any(|dc| dc_id(*dc) == status.home);
        if status.phase == Phase::Initializing && (homeless || is_cut || healthy.len() < 2)
            || !self.proves(unit, &healthy)
        {
            return None;
        }

        Some(Situation {
            control_incarnation: self.processes.incarnation(Proc::Control),
            availability,
            is_cut,
        })
    }

    /// Whether the replicas in the `healthy` data centers prove every claim of the unit, and one of these replicas
    /// holds all claimed commits.
    pub(crate) fn proves(&self, unit: usize, healthy: &[Dc]) -> bool {
        let seen: BTreeMap<_, _> = healthy
            .iter()
            .filter_map(|dc| {
                Some((
                    dc_id(*dc),
                    self.election_position(ReplicaId { dc: *dc, unit })?,
                ))
            })
            .collect();
        complete(&self.control.unit(unit).status.claims, &seen)
            .is_ok_and(|complete| !complete.is_empty())
    }

    fn availability(&self, unit: usize) -> [Availability; DC_COUNT] {
        let home = dc_index(&self.control.unit(unit).status.home);
        std::array::from_fn(|dc| {
            if self.is_down(dc, home == Some(dc)) {
                if home == Some(dc) && self.awaits_home(unit) {
                    Availability::Degraded
                } else {
                    Availability::Down
                }
            } else if self.is_healthy(ReplicaId { dc, unit }) {
                Availability::Healthy(self.processes.incarnation(Proc::Agent(dc)))
            } else {
                Availability::Degraded
            }
        })
    }

    fn is_healthy(&self, at: ReplicaId) -> bool {
        self.power[at.dc]
            && self.processes.runs(Proc::Agent(at.dc))
            && self.linked(Channel::AgentControl, at.dc, CONTROL_SITE)
            && !self.processes.frozen(Proc::Postgres(at))
            && !self.processes.frozen(Proc::Guard(at))
            && self.stalled_for(at.dc) == 0
            && !self.lags_in_replay(at)
    }

    /// Whether a standby that replays slowly has WAL left to replay. PostgreSQL cannot serve before it has caught up.
    pub(crate) fn lags_in_replay(&self, at: ReplicaId) -> bool {
        let db = self.db(at);
        let recovering = matches!(db.process, Process::Standby | Process::Promoting);
        self.plan.slow_replay[at.dc] && recovering && db.replayed < db.flushed
    }

    /// True if the unit's policy forbids another failover.
    fn awaits_home(&self, unit: usize) -> bool {
        let record = self.control.unit(unit);
        record.spec.failover == FailoverPolicy::Strict && record.status.last_failover.is_some()
    }

    fn is_down(&self, dc: Dc, is_home: bool) -> bool {
        if !self.processes.runs(Proc::Agent(dc)) {
            return true;
        }

        let reachable = self.net.passes(Channel::AgentControl, dc, CONTROL_SITE);
        // Extending the lease needs a promise from every other agent.
        let promised = || (0..DC_COUNT).all(|other| self.linked(Channel::Promises, dc, other));
        let alive = reachable || is_home && promised();
        !alive
    }

    fn linked(&self, channel: Channel, one: usize, other: usize) -> bool {
        self.net.passes(channel, one, other) && self.net.passes(channel, other, one)
    }
}
