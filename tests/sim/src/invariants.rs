//! Safety invariants, checked against global state after every event.

use std::collections::BTreeMap;

use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::unit::{Durability, FailureDomain, Phase, UnitStatus};
use dujiang_types::{DcId, Epoch, Lsn, Position};
use dujiang_unit::election::{Detached, complete};

use crate::actions::setting_of;
use crate::postgres::{Content, RecordKind, Setting};
use crate::topology::{DC_COUNT, Dc, Proc, ReplicaId, dc_id, dc_index, region_id, unit_id};
use crate::trace::{MS, Micros};
use crate::world::World;

const READ_LEASE: Micros = dujiang_types::read_lease::DURATION_MS * MS;
/// Acknowledgements that each unit's clients must receive after healing.
const SERVED_MIN: u64 = 3;

/// The reason why a unit is not yet healthy after all faults have healed.
#[derive(Debug, thiserror::Error)]
enum Unhealthy {
    #[error("no client is served; {phase}: {reason}")]
    NoClientServed { phase: Phase, reason: String },
    #[error("it is {phase}: {reason}")]
    NotServing { phase: Phase, reason: String },
    #[error("the replica in {dc} does not follow")]
    NotFollowing { dc: DcId },
    #[error("the replica in {dc} is not in the sync set")]
    NotInSyncSet { dc: DcId },
    #[error("the replica in {dc} still acknowledges commits of its own region")]
    ReducedProtection { dc: DcId },
}

impl World {
    /// Checks the invariants that the last event can have affected.
    pub fn check(&mut self) {
        for unit in 0..self.unit_count {
            self.track_read_leases(unit);
            self.check_single_primary(unit);
            self.check_progress(unit);
            if std::mem::take(&mut self.checker.units[unit].touched) {
                self.check_copies(unit);
                self.check_final_positions(unit);
            }

            if std::mem::take(&mut self.checker.units[unit].changed) {
                self.check_elections(unit);
            }
        }
    }

    /// Assumes the worst client, which renews its read lease at every moment at which the sync set could confirm a commit.
    fn track_read_leases(&mut self, unit: usize) {
        for dc in 0..DC_COUNT {
            let db = self.db(ReplicaId { dc, unit });
            let confirms = |setting: Setting| {
                let streams = |standby: &Dc| {
                    let receiver = &self.db(ReplicaId { dc: *standby, unit }).receiver;
                    receiver
                        .as_ref()
                        .is_some_and(|receiver| receiver.from == dc)
                };
                setting.list().filter(streams).count() >= usize::from(setting.required_acks)
            };
            let can_renew = db.is_primary()
                && (!db.waits
                    || confirms(db.file_setting)
                    || db.senders.values().any(|sender| confirms(sender.setting)));

            let until = &mut self.checker.units[unit].read_leases_until[dc];
            *until = if can_renew {
                Micros::MAX
            } else {
                (*until).min(self.now + READ_LEASE)
            };
        }
    }

    /// Checks that at most one database of a unit can answer clients, so that no read is stale.
    fn check_single_primary(&mut self, unit: usize) {
        let open = |dc: &Dc| {
            self.db(ReplicaId { dc: *dc, unit }).is_primary()
                && self.db(ReplicaId { dc: *dc, unit }).open
        };
        if (0..DC_COUNT).filter(open).count() < 2 {
            return;
        }

        let both: Vec<String> = (0..DC_COUNT)
            .filter(|dc| self.accepts_clients(ReplicaId { dc: *dc, unit }))
            .map(|dc| dc_id(dc).to_string())
            .collect();
        if both.len() > 1 {
            self.violate("one database serves", || {
                format!("{} serves in {}", unit_id(unit), both.join(" and in "))
            });
        }
    }

    /// True if a database can answer clients while its guard is running.
    fn accepts_clients(&self, at: ReplicaId) -> bool {
        let db = self.db(at);
        let excused = self
            .checker
            .excused
            .get(&at)
            .is_some_and(|until| self.now < *until);
        let runs = self.processes.runs(Proc::Postgres(at)) && self.processes.runs(Proc::Guard(at));

        let has_read_lease = self.now < self.checker.units[at.unit].read_leases_until[at.dc];
        db.is_primary() && db.open && runs && has_read_lease && !excused
    }

    /// Checks that no database of the unit accepts clients at the moment when an election ends.
    fn check_election_end(&mut self, unit: usize) {
        if let Some(dc) = (0..DC_COUNT).find(|dc| self.accepts_clients(ReplicaId { dc: *dc, unit }))
        {
            self.violate("an election waits for the lease", || {
                format!(
                    "{}: a winner was elected while {} still serves",
                    unit_id(unit),
                    dc_id(dc)
                )
            });
        }
    }

    /// Checks that every acknowledged commit of a synchronous unit is on as many disks as the claims say: in two data
    /// centers, and in two regions if the claims name no standby in a primary's own region.
    fn check_copies(&mut self, unit: usize) {
        let record = self.control.unit(unit);
        let claims = &record.status.claims;
        let is_regional = record.failure_domain() == FailureDomain::Region;
        // The claim of a restored record counts the primary among its members, because that primary may have committed alone.
        let commits_alone = is_regional
            && claims.iter().any(|claim| {
                claim.set.required_acks == 0 || claim.set.members.contains(&claim.primary)
            });
        if record.spec.durability != Durability::Synchronous || commits_alone {
            return;
        }

        let Some((index, id)) = self.checker.units[unit].frontier else {
            return;
        };
        let holders: Vec<Dc> = (0..DC_COUNT)
            .filter(|dc| self.db(ReplicaId { dc: *dc, unit }).holds(index, id))
            .collect();

        let region = |dc: &DcId| dc_index(dc).map(region_id);
        let spans_regions = is_regional
            && record.status.phase == Phase::Serving
            && claims.iter().all(|claim| {
                claim
                    .set
                    .members
                    .iter()
                    .all(|dc| region(dc) != region(&claim.primary))
            });
        let rule = if holders.len() < 2 {
            "no acknowledged commit depends on one data center"
        } else if spans_regions
            && holders
                .iter()
                .all(|dc| region_id(*dc) == region_id(holders[0]))
        {
            "no acknowledged commit depends on one region"
        } else {
            return;
        };
        self.violate(rule, || {
            format!(
                "{}: record {index} (id {id}) is acknowledged and on {} disks",
                unit_id(unit),
                holders.len()
            )
        });
    }

    /// Checks that a detached replica's WAL does not advance beyond its reported position during the election.
    fn check_final_positions(&mut self, unit: usize) {
        let status = &self.control.unit(unit).status;
        if status.phase != Phase::Electing {
            return;
        }

        let epoch = status.epoch;
        for (dc, (under, position)) in self.checker.units[unit].final_positions.clone() {
            let db = self.db(ReplicaId { dc, unit });
            let end = db.end_of(db.flushed);
            if under == epoch
                && end > position.flushed.0
                && !self.options.has_bug(crate::InjectedBug::ReplayPosition)
            {
                self.violate("a detached replica stays as it was reported", || {
                    format!(
                        "{} in {} reported {position} and now reaches {}",
                        unit_id(unit),
                        dc_id(dc),
                        Lsn(end)
                    )
                });
            }
        }
    }

    /// Checks the election rule for every subset of replicas: each replica that the claims prove to be complete must
    /// hold every acknowledged commit.
    fn check_elections(&mut self, unit: usize) {
        let Some((index, id)) = self.checker.units[unit].frontier else {
            return;
        };

        let status = &self.control.unit(unit).status;
        // A restored record elects no replica until all have reported.
        if status.epoch == dujiang_unit::controller::UNKNOWN_EPOCH {
            return;
        }

        let claims = status.claims.clone();
        let mut all = Vec::new();
        for dc in 0..DC_COUNT {
            let at = ReplicaId { dc, unit };
            if let Some(detached) = self.election_position(at) {
                all.push((dc, detached, self.db(at).holds(index, id)));
            }
        }

        for subset in 1_u32..1 << all.len() {
            let chosen = all
                .iter()
                .enumerate()
                .filter(|(index, _)| subset & (1 << index) != 0)
                .map(|(_, replica)| replica);
            let seen: BTreeMap<_, _> = chosen
                .map(|(dc, detached, _)| (dc_id(*dc), *detached))
                .collect();
            let Ok(complete) = complete(&claims, &seen) else {
                continue;
            };

            let lacking = all
                .iter()
                .find(|(dc, _, holds)| complete.contains(&dc_id(*dc)) && !holds);
            if let Some((dc, detached, _)) = lacking {
                let voters: Vec<String> = seen
                    .iter()
                    .map(|(dc, replica)| format!("{dc} at {}", replica.position))
                    .collect();
                let claims: Vec<String> = claims.iter().map(crate::control::show_claim).collect();
                self.violate("what claims prove is complete", || {
                    format!(
                        "{}: of [{}] {} (at {}) would be promoted by claims [{}] but lacks acknowledged record {index}",
                        unit_id(unit),
                        voters.join(", "),
                        dc_id(*dc),
                        detached.position,
                        claims.join("; ")
                    )
                });
                return;
            }
        }
    }

    /// The position that a replica would report to an election now.
    pub(crate) fn election_position(&self, at: ReplicaId) -> Option<Detached> {
        let db = self.db(at);
        let has_data = db.content == Content::Present && db.flushed > 0;
        let position = Position {
            timeline: db.timeline(),
            flushed: Lsn(db.end_of(db.flushed)),
        };
        has_data.then(|| Detached {
            position,
            primary_epoch: self.replica(at).primary_epoch,
        })
    }

    /// Checks the acknowledgement of a commit: only one primary may acknowledge in each epoch, that primary must have
    /// all earlier acknowledged commits, and the standbys that it waited for must satisfy a recorded claim.
    pub fn check_acknowledged(&mut self, at: ReplicaId, index: usize, setting: Option<Setting>) {
        let db = self.db(at);
        let record = db.log[index];
        let fence = db.fence;
        let lost = self.checker.units[at.unit]
            .frontier
            .is_some_and(|(frontier, id)| {
                db.log.get(frontier).is_none_or(|record| record.id != id)
            });

        // A response in flight during an epoch change is harmless if the successor has the commit.
        if self.successor_holds(at.unit, fence, index, record.id) {
            return;
        }

        if lost {
            self.violate("no split brain", || {
                format!(
                    "{at} acknowledges record {index} under epoch {fence} without commits acknowledged before"
                )
            });
        }

        // A restored record has no valid claims yet.
        if self.control.unit(at.unit).status.epoch != dujiang_unit::controller::UNKNOWN_EPOCH {
            self.check_claimed(at, fence, setting);
        }

        let unit = &mut self.checker.units[at.unit];
        let first = *unit.acknowledger.entry(fence).or_insert(at.dc);
        if let RecordKind::Write { key } | RecordKind::Retry { key } = record.kind {
            unit.keys.insert(key);
        }
        if unit.frontier.is_none_or(|(frontier, _)| index > frontier) {
            unit.frontier = Some((index, record.id));
        }

        unit.touched = true;
        unit.changed = true;
        self.checker.liveness.restart(at.unit);
        if first != at.dc {
            self.violate("one primary acknowledges in an epoch", || {
                format!("{at} and {} acknowledge in epoch {fence}", dc_id(first))
            });
        }
    }

    /// Whether the primary of a later epoch holds this commit and all earlier acknowledged commits. After a restore of
    /// the store, that primary is identified by its database's fence.
    fn successor_holds(&self, unit: usize, fence: u64, index: usize, id: u64) -> bool {
        let status = &self.control.unit(unit).status;
        let frontier = self.checker.units[unit].frontier;
        (0..DC_COUNT).any(|dc| {
            let db = self.db(ReplicaId { dc, unit });
            let led_later = db.fence > fence || status.epoch.0 > fence && dc_id(dc) == status.home;
            led_later
                && db.holds(index, id)
                && frontier.is_none_or(|(index, id)| db.holds(index, id))
        })
    }

    fn check_claimed(&mut self, at: ReplicaId, fence: u64, setting: Option<Setting>) {
        let claims = &self.control.unit(at.unit).status.claims;
        let waited = setting.unwrap_or_default();
        let implied = |claimed: Setting| {
            claimed.required_acks == 0
                || waited.required_acks >= claimed.required_acks
                    && waited.members & !claimed.members == 0
        };
        let own = claims
            .iter()
            .filter(|claim| claim.epoch.0 == fence && claim.primary == dc_id(at.dc));

        if !own.map(|claim| setting_of(&claim.set)).any(implied) {
            let waited: Vec<String> = waited.list().map(|dc| dc_id(dc).to_string()).collect();
            let claims: Vec<String> = claims.iter().map(crate::control::show_claim).collect();
            self.violate("the record claims no more than PostgreSQL does", || {
                format!(
                    "{at} acknowledges under epoch {fence} having waited for one of {{{}}}; the record claims [{}]",
                    waited.join(", "),
                    claims.join("; ")
                )
            });
        }
    }

    /// Checks a promotion that has just completed: each epoch may have only one promotion, and the new primary must
    /// hold every acknowledged commit.
    pub fn check_promotion(&mut self, at: ReplicaId, epoch: Epoch) {
        let count = self.checker.units[at.unit]
            .promotions
            .entry(epoch.0)
            .or_default();
        *count += 1;
        if *count > 1 {
            self.violate("an epoch's primary runs once", || {
                format!("{at} is promoted again under epoch {epoch}")
            });
        }

        // A paused machine may finish an obsolete promotion; the database stays closed and its guard stops
        // it. A restored record does not know the later epoch.
        let mut acknowledged = self.checker.units[at.unit].acknowledger.keys();
        if epoch < self.control.unit(at.unit).status.epoch
            || acknowledged.any(|later| *later > epoch.0)
        {
            return;
        }
        let Some((index, id)) = self.checker.units[at.unit].frontier else {
            return;
        };

        if !self.db(at).holds(index, id) {
            self.violate("no acknowledged commit is lost", || {
                format!("{at} is promoted under epoch {epoch} without acknowledged record {index}")
            });
        }
    }

    /// Notes a replica's report that has reached the control plane. A detached replica's position is remembered, so
    /// that later checks can verify that the position does not advance.
    pub fn check_report(&mut self, at: ReplicaId, report: &ReplicaReport) {
        if let (ReplicaState::Detached { epoch }, Some(position)) = (&report.state, report.position)
        {
            self.checker.units[at.unit]
                .final_positions
                .insert(at.dc, (*epoch, position));
            self.checker.units[at.unit].touched = true;
        } else {
            self.checker.units[at.unit].final_positions.remove(&at.dc);
        }
    }

    /// Checks a unit's record that has just been written against its status `before` the write, for example that the
    /// epoch never decreases.
    pub fn check_record(&mut self, unit: usize, before: &UnitStatus) {
        self.checker.units[unit].changed = true;
        self.checker.units[unit].touched = true;

        let status = &self.control.unit(unit).status;
        let epoch = status.epoch;
        let home = status.home.clone();
        let future = status.claims.iter().any(|claim| claim.epoch > epoch);
        let won =
            before.phase == Phase::Electing && matches!(status.phase, Phase::Promoting { .. });
        if won {
            self.check_election_end(unit);
        }

        if epoch < before.epoch
            || (home != before.home && epoch == before.epoch && before.phase != Phase::Electing)
        {
            self.violate("epochs only rise", || {
                format!(
                    "{}: {} at {} became {epoch} at {home}",
                    unit_id(unit),
                    before.epoch,
                    before.home
                )
            });
        }

        if self.options.scenario == crate::Scenario::Busy && epoch > before.epoch {
            self.violate(crate::liveness::STALL_RULE, || {
                format!("{} has epoch {epoch}", unit_id(unit))
            });
        }

        if future {
            self.violate("epochs only rise", || {
                format!("{}: a claim has a future epoch", unit_id(unit))
            });
        }
    }

    // Final checks

    /// True once all faults are healed and every unit is healthy.
    pub fn recovered(&self) -> bool {
        self.healed() && (0..self.unit_count).all(|unit| self.check_healthy(unit).is_ok())
    }

    /// Whether a unit needs a forced promotion after a restore of the store. That is the case if one replica has no
    /// data and no replica was primary in the highest epoch, so that the claim cannot be proven.
    fn awaits_operator(&self, unit: usize) -> bool {
        let lacks_data = |dc| self.db(ReplicaId { dc, unit }).content == Content::Absent;
        let everywhere: Vec<usize> = (0..DC_COUNT).collect();
        self.options.scenario.restores()
            && self.control.unit(unit).status.phase == Phase::Electing
            && everywhere.iter().any(|dc| lacks_data(*dc))
            && !self.proves(unit, &everywhere)
    }

    /// Whether a unit serves with every replica following and in the sync set; if not, what is missing.
    fn check_healthy(&self, unit: usize) -> Result<(), Unhealthy> {
        let record = self.control.unit(unit);
        let status = &record.status;
        if self.awaits_operator(unit) {
            return Ok(());
        }

        if self.clients.served_since_heal[unit] < SERVED_MIN {
            return Err(Unhealthy::NoClientServed {
                phase: status.phase.clone(),
                reason: status.reason.clone(),
            });
        }

        if status.phase != Phase::Serving {
            return Err(Unhealthy::NotServing {
                phase: status.phase.clone(),
                reason: status.reason.clone(),
            });
        }

        let set = status.desired_set().map_or_default(setting_of);
        for dc in (0..DC_COUNT).filter(|dc| dc_id(*dc) != status.home) {
            let at = ReplicaId { dc, unit };
            if self.db(at).receiver.is_none() {
                return Err(Unhealthy::NotFollowing { dc: dc_id(dc) });
            }

            let shares_region = record.failure_domain() == FailureDomain::Region
                && status.placement[&status.home].region == region_id(dc);
            if record.spec.durability == Durability::Synchronous && !shares_region && !set.names(dc)
            {
                return Err(Unhealthy::NotInSyncSet { dc: dc_id(dc) });
            }
            if shares_region && set.names(dc) {
                return Err(Unhealthy::ReducedProtection { dc: dc_id(dc) });
            }
        }

        Ok(())
    }

    /// The checks after the last event: every unit must have recovered, and every acknowledged write must exist exactly
    /// once.
    pub fn check_end(&mut self) {
        for unit in 0..self.unit_count {
            if let Err(missing) = self.check_healthy(unit) {
                let notes: Vec<String> = (0..DC_COUNT)
                    .map(|dc| self.describe(ReplicaId { dc, unit }))
                    .collect();
                self.violate("a unit that can make progress does so", || {
                    format!("{}: {missing}. {}", unit_id(unit), notes.join("; "))
                });
                return;
            }
            self.audit(unit);
        }
    }

    pub(crate) fn describe(&self, at: ReplicaId) -> String {
        let note = self
            .replica(at)
            .report
            .as_ref()
            .map_or("", |report| report.note.as_str());
        let db = self.db(at);
        format!(
            "{}: {:?}, {:?}, {note}",
            dc_id(at.dc),
            db.content,
            db.process
        )
    }

    /// Checks that the home holds each acknowledged key exactly once.
    fn audit(&mut self, unit: usize) {
        let home = (0..DC_COUNT)
            .find(|dc| dc_id(*dc) == self.control.unit(unit).status.home)
            .unwrap_or(0);
        let db = self.db(ReplicaId { dc: home, unit });
        let writes = db.log[..db.flushed]
            .iter()
            .filter(|record| matches!(record.kind, RecordKind::Write { .. }))
            .count();
        let keys = db.keys_on_disk();
        let missing = self.checker.units[unit].keys.difference(&keys).count();
        let doubled = writes - keys.len();

        if missing + doubled > 0 {
            self.violate("acknowledged writes exist exactly once", || {
                format!(
                    "{}: {missing} acknowledged keys are missing, {doubled} are there twice",
                    unit_id(unit)
                )
            });
        }
    }
}
