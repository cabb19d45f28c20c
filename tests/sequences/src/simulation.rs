//! Performs steps on the fake host's databases without an API server.
//!
//! The decisions are production code: the transitions of units, the choice of backups in the lineage, and the rules of a
//! restore. Their order, and the recording of the lineage, imitate the workflows, which only an `Operator` tests.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use dujiang_api::Kind as _;
use dujiang_api::migration::Migration;
use dujiang_api::ownership::Ownership;
use dujiang_api::unit::{
    BUFFERS_MB_DEFAULT, Closure, Durability, FailoverPolicy, FailureDomain, Phase, Unit, UnitSpec,
};
use dujiang_database::command::Publisher;
use dujiang_database::kinds::{Database, DatabaseOrigin, DatabaseSpec, DatabaseStatus};
use dujiang_database::lineage::{BackupSource, Lineage, begin_period};
use dujiang_database::reconciliation::{Peer, PeerRole, Purpose, Reconciliation, RestoreRecord};
use dujiang_database::recovery::{check_alone, common_until, missing_migrations};
use dujiang_database::series::RecoveryTarget;
use dujiang_fleet::{VERSIONS, WorldState};
use dujiang_types::shadow::SHADOW_SUFFIX;
use dujiang_types::{DcId, Secret, SlotRange, UnitId};
use dujiang_unit::controller::{activate, closure, exchange, handover};
use jiff::Timestamp;

use crate::platform::{Platform, Refusal, Workload};
use crate::step::{Fault, Step, migration, slot};

/// A defect that the sequences must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedBug {
    /// A restored unit reopens without what the other units keep.
    IgnoresLiveUnits,
    /// A restored unit forgets the identifiers and keys of the database that it replaces.
    IgnoresReplacedDatabase,
    /// Finalizing an upgrade forgets the backups of the other database.
    ForgetsRetiredBackups,
    /// The old unit of a split believes that its hooks have run.
    SkipsSplitHooks,
}

/// A platform with two units at first.
#[derive(Debug)]
pub struct Simulation {
    /// Its `units` take the place of the control store.
    world: WorldState,
    /// Each database has the name of its series.
    lineage: Lineage,
    migrations: Vec<Migration>,
    /// The number of names that units and copies have been given.
    names: u32,
    bug: Option<InjectedBug>,
}

/// The restore of some units.
struct Recovery {
    copy: String,
    sources: BTreeMap<UnitId, BackupSource>,
    /// The time up to which every copy has all commits.
    time: Timestamp,
}

impl Simulation {
    /// Creates the platform, on a clock that advances by a second with each reading.
    pub fn new(bug: Option<InjectedBug>) -> Self {
        let seconds = AtomicI64::new(1);
        let mut world = WorldState::default();
        world.set_clock(move || {
            Timestamp::from_second(seconds.fetch_add(1, Ordering::Relaxed)).unwrap()
        });
        let lineage = Lineage {
            application: "shop".parse().unwrap(),
            is_deleted: false,
            databases: Vec::new(),
            units: BTreeMap::new(),
        };

        let mut simulation = Self {
            world,
            lineage,
            migrations: Vec::new(),
            names: 0,
            bug,
        };
        for slots in ["0-3", "4-7"] {
            let id = simulation.new_name("unit-");
            simulation.create(&id, vec![slots.parse().unwrap()], None);
            let now = simulation.world.now();
            simulation.record_period(&id, DatabaseOrigin::Initial, now);
        }

        simulation
    }

    fn new_name(&mut self, prefix: &str) -> UnitId {
        self.names += 1;
        format!("{prefix}{}", self.names).parse().unwrap()
    }

    fn create(&mut self, id: &UnitId, slots: Vec<SlotRange>, version: Option<&str>) {
        let home: DcId = "a".parse().unwrap();
        let spec = UnitSpec {
            application: self.lineage.application.clone(),
            replicas: [home.clone()].into(),
            home,
            slots,
            durability: Durability::Asynchronous,
            failure_domain: FailureDomain::default(),
            failover: FailoverPolicy::default(),
            port: None,
            buffers_mb: BUFFERS_MB_DEFAULT,
            version: version.map(str::to_owned),
            parameters: BTreeMap::new(),
            backup_repository: None,
        };

        let mut status = spec.initial_status(self.world.now());
        status.ownership = spec.slots.is_empty().then(Ownership::default);
        let mut unit = Unit::new(id.as_str(), spec, status);
        unit.metadata.generation = 1;
        self.save(id, unit);
    }

    fn unit(&self, id: &UnitId) -> Unit {
        Unit::clone(&self.world.units[id])
    }

    /// Gives a record to the hosts. A promotion completes at once.
    fn save(&mut self, id: &UnitId, mut unit: Unit) {
        unit.metadata.revision.0 += 1;
        unit.status.phase = Phase::Serving;
        self.world.receive(id, &Arc::new(unit));
    }

    fn update(&mut self, id: &UnitId, change: &dyn Fn(&mut Unit)) {
        let mut unit = self.unit(id);
        change(&mut unit);
        self.save(id, unit);
    }

    fn select(&self, condition: &dyn Fn(&Unit) -> bool) -> Vec<UnitId> {
        let units = self.world.units.iter();
        units
            .filter(|(_, unit)| condition(unit))
            .map(|(id, _)| id.clone())
            .collect()
    }

    fn owners(&self) -> Vec<UnitId> {
        self.select(&|unit| !unit.spec.slots.is_empty())
    }

    fn owner(&self, number: u16) -> UnitId {
        self.select(&|unit| unit.spec.owns(slot(number))).remove(0)
    }

    fn shadow(&self, id: &UnitId) -> Option<UnitId> {
        Some(self.world.units[id].status.link()?.peer.clone())
    }

    /// Records that a unit's database serves its slots from a time on.
    fn record_period(
        &mut self,
        id: &UnitId,
        origin: DatabaseOrigin,
        from: Timestamp,
    ) -> &mut Database {
        let unit = &self.world.units[id];
        let series = self.world.databases[id].series.as_str();
        let databases = &mut self.lineage.databases;

        if databases.iter().all(|database| database.name() != series) {
            let spec = DatabaseSpec {
                application: unit.spec.application.clone(),
                origin,
                parent: None,
                branched_at: None,
            };
            let status = DatabaseStatus {
                unit: Some(id.clone()),
                version: Some(unit.version().unwrap_or(VERSIONS[0]).to_owned()),
                series: Some(series.to_owned()),
                repository: Some(unit.spec.repository().to_owned()),
                ..DatabaseStatus::default()
            };
            databases.push(Database::new(series, spec, status));
        }

        let database = databases
            .iter_mut()
            .find(|database| database.name() == series)
            .unwrap();
        begin_period(database, unit, from);
        database
    }

    fn promote(&mut self, id: &UnitId) {
        self.update(id, &|unit| unit.status.epoch = unit.status.epoch.next());
    }

    /// Fences `source`, and gives all its commits to `target`.
    fn hand_over(
        &mut self,
        source: &UnitId,
        target: &UnitId,
        is_split: bool,
    ) -> Result<(), Refusal> {
        if handover::check_link(&self.world.units[source], &self.world.units[target]).is_err() {
            self.world.copy(source, target)?;
            self.world.back_up(target)?;
        }

        let now = self.world.now();
        self.update(target, &|unit| handover::link(&mut unit.status, source));
        self.update(source, &|unit| {
            handover::link(&mut unit.status, target);
            handover::hold(&mut unit.status, now);
            handover::fence(&mut unit.status);
        });

        self.world.take_over(source, target, is_split);
        Ok(())
    }

    fn split(&mut self, number: u16) -> Result<(), Refusal> {
        let source = self.owner(number);
        let target = self.new_name("unit-");
        let before = self.unit(&source);
        self.create(&target, Vec::new(), before.version());
        self.hand_over(&source, &target, true)?;

        let now = self.world.now();
        let moved = SlotRange {
            first: slot(number),
            last: before.spec.slots[0].last,
        };
        let mut old = self.unit(&source);
        let mut new = self.unit(&target);
        handover::commit(&mut old, &mut new, &[moved], now)?;

        for (id, unit) in [(&source, old), (&target, new)] {
            self.save(id, unit);
            self.record_period(id, DatabaseOrigin::Split, now);
        }
        if self.bug != Some(InjectedBug::SkipsSplitHooks) {
            self.world.clean_up(&source);
        }
        self.world.clean_up(&target);
        Ok(())
    }

    /// An upgrade or its rollback.
    fn exchange(&mut self, id: &UnitId) -> Result<(), Refusal> {
        let peer = self.shadow(id).unwrap_or_else(|| {
            let peer = self.new_name(&format!("{id}{SHADOW_SUFFIX}"));
            self.create(&peer, Vec::new(), Some(VERSIONS[2]));
            peer
        });
        self.hand_over(id, &peer, false)?;

        let now = self.world.now();
        let versions = [id, &peer].map(|side| self.world.databases[side].major_version.unwrap());
        let mut unit = self.unit(id);
        let mut shadow = self.unit(&peer);
        exchange::commit(&mut unit, &mut shadow, versions, now)?;

        self.save(id, unit);
        self.save(&peer, shadow);
        self.record_period(id, DatabaseOrigin::Upgrade, now);
        self.world.database(&peer).is_subscribed = true;
        Ok(())
    }

    fn finalize(&mut self, id: &UnitId) {
        let peer = self.shadow(id).unwrap();
        self.await_archived();
        self.update(id, &|unit| handover::unlink(&mut unit.status));
        self.world.units.remove(&peer);

        if self.bug == Some(InjectedBug::ForgetsRetiredBackups) {
            let series = &self.world.databases[&peer].series;
            self.lineage
                .databases
                .retain(|database| database.name() != series);
        }
    }

    fn restore_copies(
        &mut self,
        ids: Vec<UnitId>,
        time: Option<Timestamp>,
    ) -> Result<Recovery, Refusal> {
        let copy = self.new_name("restore-").to_string();
        let target = time.map_or(RecoveryTarget::Latest, RecoveryTarget::Time);
        let mut sources = BTreeMap::new();
        let mut earliest = Timestamp::MAX;

        for id in ids {
            let unit = self.unit(&id);
            let slots = &unit.spec.slots;
            let source = self.lineage.source(slots, time)?;
            let restored = self.world.restore(&id, &copy, &source, &target)?;
            earliest = earliest.min(restored.recovered_until.unwrap());

            if unit.status.awaits_restore {
                let latest = self.lineage.source(slots, None)?;
                self.world.restore(
                    &id,
                    &format!("{copy}-archived"),
                    &latest,
                    &RecoveryTarget::Latest,
                )?;
            }

            let wanted = self.world.database(&id).schema.applied.clone();
            let applied = &self.world.restored(&id, &copy)?.schema.applied;
            let missing = missing_migrations(applied, &wanted, &self.migrations)?;
            self.world.prepare_copy(&id, &copy, slots, &missing)?;
            sources.insert(id, source);
        }

        Ok(Recovery {
            copy,
            sources,
            time: earliest,
        })
    }

    fn peers(&self, recovery: &Recovery) -> Vec<Peer> {
        let mut peers = Vec::new();
        for id in self.owners() {
            let unit = &self.world.units[&id];
            let roles: &[PeerRole] = match (recovery.sources.contains_key(&id), self.bug) {
                (false, Some(InjectedBug::IgnoresLiveUnits)) => &[],
                (false, _) => &[PeerRole::Live],
                (true, Some(InjectedBug::IgnoresReplacedDatabase)) => &[PeerRole::Restored],
                (true, _) if unit.status.awaits_restore => {
                    &[PeerRole::Restored, PeerRole::Archived]
                }
                (true, _) => &[PeerRole::Restored, PeerRole::Replaced],
            };

            peers.extend(roles.iter().map(|&role| Peer {
                publisher: Publisher {
                    unit: id.clone(),
                    dc: unit.status.home.clone(),
                    address: (Ipv4Addr::LOCALHOST, 0).into(),
                    replication_password: Secret::default(),
                    maintenance_password: Secret::default(),
                },
                slots: unit.spec.slots.clone(),
                role,
            }));
        }

        peers
    }

    /// Reconciles and checks the copies. The rules have admitted the restore, so neither may fail.
    fn reconcile(&mut self, recovery: &Recovery) {
        let mut requests = Vec::new();
        for id in recovery.sources.keys() {
            let mut peers = self.peers(recovery);
            peers.retain(|peer| peer.role != PeerRole::Restored || peer.publisher.unit != *id);
            let request = Reconciliation {
                copy: recovery.copy.clone(),
                operation: recovery.copy.clone(),
                to: common_until(&self.lineage, recovery.time),
                slots: self.world.units[id].spec.slots.clone(),
                purpose: Purpose::InPlace,
                peers,
            };

            self.world.reconcile(id, &request).unwrap();
            requests.push((id, request));
        }

        for (id, request) in requests {
            self.world.check_copy(id, &request).unwrap();
        }
    }

    fn restore(&mut self, ids: Vec<UnitId>, time: Option<Timestamp>) -> Result<(), Refusal> {
        self.await_archived();
        let recovery = self.restore_copies(ids, time)?;

        let now = self.world.now();
        let closed = Closure {
            reason: String::new(),
            operation: None,
            since: now,
        };
        for id in self.owners() {
            self.update(&id, &|unit| {
                closure::close(&mut unit.status, closed.clone());
            });
        }
        self.reconcile(&recovery);

        for (id, source) in &recovery.sources {
            self.update(id, &|unit| {
                unit.status.version = Some(source.version.clone());
                unit.status = activate(unit, &recovery.copy, &unit.status.home, 1, now);
            });

            let database = self.record_period(id, DatabaseOrigin::Restore, now);
            database.spec.parent = Some(source.database.clone());
            database.spec.branched_at = Some(recovery.time);
            database.status.restore = Some(RestoreRecord {
                time: recovery.time,
                switched_at: now,
                ..RestoreRecord::default()
            });

            // A failure is only a warning.
            let _ = self.world.back_up(id);
        }

        for id in self.owners() {
            self.update(&id, &|unit| closure::reopen(&mut unit.status));
        }
        Ok(())
    }

    fn rebuild(&mut self, time: Option<Timestamp>) -> Result<(), Refusal> {
        self.world = self.world.rebuild();
        for source in self.lineage.sources(None)? {
            self.create(&source.unit, source.slots, None);
            self.update(&source.unit, &|unit| unit.status.awaits_restore = true);
        }

        self.restore(self.owners(), time)
    }
}

impl Platform for Simulation {
    fn workload(&mut self) -> &mut dyn Workload {
        &mut self.world
    }

    fn perform(&mut self, step: Step) -> Result<(), Refusal> {
        match step {
            Step::Write => {}
            Step::Move(number) | Step::Failover(number) => self.promote(&self.owner(number)),
            Step::Stop => {
                for id in self.select(&|_| true) {
                    self.promote(&id);
                }
            }
            Step::Split(number) => self.split(number)?,
            Step::Upgrade(number) | Step::Rollback(number) => self.exchange(&self.owner(number))?,
            Step::Finalize(number) => self.finalize(&self.owner(number)),
            Step::Migrate(number) => {
                self.migrations.push(migration(number));
                for id in self.owners() {
                    for migration in &self.migrations {
                        self.world.migrate(&id, migration);
                    }
                }
            }
            Step::Backup => {
                for id in self.owners() {
                    self.world.back_up(&id)?;
                }
            }
            Step::Restore(point) => self.restore(self.owners(), Some(point.time))?,
            Step::RestoreUnit(number, point) => {
                let id = self.owner(number);
                check_alone(
                    &self.lineage,
                    &self.world.units[&id].spec.slots,
                    Some(point.time),
                )?;
                self.restore(vec![id], Some(point.time))?;
            }
            Step::Rebuild(point) => self.rebuild(point.map(|point| point.time))?,
        }

        for (id, unit) in &self.world.units {
            let fence = self.world.databases[id].fence.as_ref();
            assert_eq!(fence.and_then(|fence| fence.mismatch(unit)), None, "{id}");
        }
        Ok(())
    }

    fn restorable_time(&mut self) -> Timestamp {
        self.world.now()
    }

    fn await_archived(&mut self) {
        if !self.world.is_repository_full {
            for id in self.select(&|_| true) {
                self.world.archive(&id).unwrap();
            }
        }
    }

    // A simulation has no status.
    fn await_backup_failure(&mut self) {}

    fn set_fault(&mut self, fault: Option<Fault>) {
        self.world.is_disk_full = fault == Some(Fault::FullDisk);
        self.world.is_repository_full = fault == Some(Fault::FullRepository);
    }
}
