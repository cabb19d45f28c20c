//! Simulates the cutover of upgrades, rollbacks and splits between two units.
//!
//! The records change only through `handover` and `exchange` of `dujiang_unit`. Agents, gateways and commands act on records of
//! any age, transactions stay open across steps, and primaries fail or the workflow stalls at any time.

use std::collections::BTreeSet;

use dujiang_api::Kind as _;
use dujiang_api::unit::ownership::expand;
use dujiang_api::unit::{Durability, FailoverPolicy, Phase, Unit, UnitSpec};
use dujiang_types::{Epoch, Slot, SlotRange, UnitId};
use dujiang_unit::controller::{exchange, handover};
use jiff::{SignedDuration, Timestamp};
use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

const EVENTS: u32 = 3_000;
const SLOTS: u16 = 4;
const MAJOR_VERSIONS: [u64; 2] = [15, 18];

/// An invariant of the slot handover that a schedule broke.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum TransferViolation {
    #[error("the fence does not reopen")]
    FenceClosed,
    #[error("a slot has no owner")]
    UnownedSlot,
    #[error("{unit} can write to a slot that it does not own")]
    ForeignWrite { unit: String },
    #[error("{unit} lacks an acknowledged commit")]
    LostCommit { unit: String },
}

/// A deviation from the protocol, which the invariants must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferBug {
    /// The seal lets open transactions commit.
    KeepSessions,
    /// An agent applies a record that is older than its fence.
    IgnoreGeneration,
    /// The fence compares only the epoch.
    IgnoreSlots,
    /// The switch commits although the handover was cancelled, or a primary has changed.
    IgnoreInterruption,
    /// The target takes over without the last commits.
    SkipCatchUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Link,
    Hold,
    Fence,
    Seal,
    TakeOver,
    Switch,
}

#[derive(Debug, Clone, Default)]
struct Database {
    /// The generation and the slots of the fence.
    fence: Option<(u64, Vec<SlotRange>)>,
    /// The state of the fence on the synchronous standbys. A failover reverts the fence to this state.
    replicated_fence: Option<(u64, Vec<SlotRange>)>,
    /// Committed writes with their slots.
    rows: BTreeSet<(Slot, u32)>,
    /// The open transactions: writes that have passed the fence but are not committed yet.
    open: Vec<(Slot, u32)>,
}

struct World {
    rng: ChaCha8Rng,
    bug: Option<TransferBug>,
    now: Timestamp,
    /// Every version of the two units' records, oldest first. A record has the same index as its database in
    /// `databases`.
    history: Vec<[Unit; 2]>,
    databases: [Database; 2],
    acknowledged: BTreeSet<(Slot, u32)>,
    source: usize,
    moving: Vec<SlotRange>,
    step: Step,
    switches: u32,
}

/// Runs one seed, and returns the number of completed cutovers.
///
/// # Errors
/// The violated invariant.
pub fn run(seed: u64, bug: Option<TransferBug>) -> Result<u32, TransferViolation> {
    let mut world = World::new(seed, bug);
    for number in 0..EVENTS {
        world.now += SignedDuration::from_millis(20);
        let side = world.rng.random_range(0..2);
        match world.rng.random_range(0..200) {
            0 => world.fail_over(side),
            1 => world.now += handover::HANDOVER_TIMEOUT,
            2 => world.abort(),
            3..40 => world.advance(),
            40..50 => world.expire(side),
            50..90 => world.apply_old_record(side),
            90..150 => world.begin(number),
            _ => world.commit(side),
        }

        world.check()?;
    }

    world.abort();
    for side in 0..2 {
        world.apply(side, &world.records()[side]);
        let slots = &world.records()[side].spec.slots;
        if world.databases[side]
            .fence
            .as_ref()
            .is_some_and(|(_, admitted)| admitted != slots)
        {
            return Err(TransferViolation::FenceClosed);
        }
    }

    Ok(world.switches)
}

fn range(first: u16, last: u16) -> Vec<SlotRange> {
    format!("{first}-{last}").parse().into_iter().collect()
}

impl World {
    fn new(seed: u64, bug: Option<TransferBug>) -> Self {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let now = Timestamp::UNIX_EPOCH;
        let unit = |name: &str, slots| {
            let spec = UnitSpec {
                application: "app".parse().expect("a valid name"),
                home: "a".parse().expect("a valid name"),
                replicas: BTreeSet::new(),
                slots,
                durability: Durability::Synchronous,
                failure_domain: None,
                failover: FailoverPolicy::Automatic,
                port: None,
                buffers_mb: 0,
                memory_mib: None,
                version: None,
                parameters: [].into(),
                backup_repository: None,
            };

            let mut unit = Unit::new(name, spec.clone(), spec.initial_status(now));
            unit.status.phase = Phase::Serving;
            unit
        };

        Self {
            history: vec![[unit("old", range(0, SLOTS - 1)), unit("new", Vec::new())]],
            moving: range(if rng.random() { 0 } else { SLOTS / 2 }, SLOTS - 1),
            databases: Default::default(),
            acknowledged: BTreeSet::new(),
            step: Step::Link,
            source: 0,
            switches: 0,
            rng,
            bug,
            now,
        }
    }

    fn records(&self) -> [Unit; 2] {
        self.history[self.history.len() - 1].clone()
    }

    /// The records as a lagging watch sees them.
    fn old_records(&mut self) -> &[Unit; 2] {
        let lag = self.rng.random_range(0..8);
        &self.history[(self.history.len() - 1).saturating_sub(lag)]
    }

    fn apply(&mut self, side: usize, record: &Unit) {
        let fence = &mut self.databases[side].fence;
        if let Some((generation, slots)) = record.fenced_slots()
            && (fence.as_ref().is_none_or(|(old, _)| *old < generation)
                || self.bug == Some(TransferBug::IgnoreGeneration))
        {
            *fence = Some((generation, slots.to_vec()));
        }
    }

    /// Applies a possibly outdated record to a database's fence. Only the primary of the record's epoch does so.
    fn apply_old_record(&mut self, side: usize) {
        let record = self.old_records()[side].clone();
        if record.status.epoch == self.records()[side].status.epoch {
            self.apply(side, &record);
        }
    }

    /// A gateway and an instance with the same lagging view start a write.
    fn begin(&mut self, number: u32) {
        let slot = Slot::new(self.rng.random_range(0..SLOTS)).expect("a valid slot");
        let current = self.records();
        let routes = self.old_records().clone();
        let side = usize::from(routes[1].spec.owns(slot));
        let route = &routes[side];
        let database = &mut self.databases[side];
        let is_admitted = database.fence.as_ref().is_none_or(|(_, admitted)| {
            !admitted.is_empty()
                && (*admitted == route.spec.slots || self.bug == Some(TransferBug::IgnoreSlots))
        });

        if !route.status.holds() && route.status.epoch == current[side].status.epoch && is_admitted
        {
            database.open.push((slot, number));
        }
    }

    fn commit(&mut self, side: usize) {
        let database = &mut self.databases[side];
        if let Some(write) = database.open.pop() {
            database.rows.insert(write);
            database.replicated_fence.clone_from(&database.fence);
            self.acknowledged.insert(write);
        }
    }

    fn fail_over(&mut self, side: usize) {
        let mut records = self.records();
        let database = &mut self.databases[side];
        records[side].status.epoch = Epoch(records[side].status.epoch.0 + 1);
        database.open.clear();
        database.fence.clone_from(&database.replicated_fence);
        self.history.push(records);
    }

    fn expire(&mut self, side: usize) {
        let mut records = self.records();
        if let Some(status) = handover::expired(&records[side].status, self.now) {
            records[side].status = status;
            self.history.push(records);
        }
    }

    fn abort(&mut self) {
        let mut records = self.records();
        handover::cancel(&mut records[self.source].status);
        self.history.push(records);
        self.step = Step::Link;
    }

    /// Runs the workflow's next step.
    fn advance(&mut self) {
        let from = self.source;
        let to = 1 - self.source;
        let mut records = self.records();
        let Ok([source, target]) = records.get_disjoint_mut([from, to]) else {
            return;
        };
        if !target.spec.slots.is_empty() {
            return;
        }

        let name = |unit: &Unit| UnitId::new(unit.name()).expect("a valid name");
        let is_reckless =
            self.step == Step::Switch && self.bug == Some(TransferBug::IgnoreInterruption);
        if self.step == Step::Link || is_reckless {
            handover::link(&mut source.status, &name(target));
            handover::link(&mut target.status, &name(source));
        }

        if is_reckless {
            handover::hold(&mut source.status, self.now);
            handover::fence(&mut source.status);
        }

        if handover::check_link(source, target).is_err() {
            return self.abort();
        }

        self.step = match self.step {
            Step::Link => Step::Hold,
            Step::Hold => {
                handover::hold(&mut source.status, self.now);
                Step::Fence
            }
            Step::Fence => {
                handover::fence(&mut source.status);
                Step::Seal
            }
            Step::Seal => {
                self.apply(from, source);
                let database = &mut self.databases[from];
                database.replicated_fence.clone_from(&database.fence);
                database
                    .open
                    .retain(|_| self.bug == Some(TransferBug::KeepSessions));
                Step::TakeOver
            }
            Step::TakeOver => {
                self.apply(to, target);
                let rows = self.databases[from].rows.clone();
                self.databases[to].rows = rows;
                if self.bug == Some(TransferBug::SkipCatchUp) {
                    self.databases[to].rows.pop_last();
                }

                let fence = self.databases[to].fence.clone();
                self.databases[to].replicated_fence = fence;
                Step::Switch
            }
            Step::Switch => {
                let is_upgrade = self.moving == source.spec.slots;
                let switched = if is_upgrade {
                    exchange::commit(
                        source,
                        target,
                        [MAJOR_VERSIONS[from], MAJOR_VERSIONS[to]],
                        self.now,
                    )
                } else {
                    handover::commit(source, target, &self.moving, self.now)
                };
                if switched.is_err() {
                    return self.abort();
                }

                // The promotions complete. Open transactions stay, as on a host that has not seen the exchange.
                if is_upgrade {
                    std::mem::swap(source, target);
                    for status in [&mut source.status, &mut target.status] {
                        status.phase = Phase::Serving;
                        status.claims.remove(0);
                    }
                }
                self.source = to;
                self.switches += 1;
                Step::Link
            }
        };
        self.history.push(records);
    }

    fn check(&self) -> Result<(), TransferViolation> {
        let records = &self.history[self.history.len() - 1];
        if expand(&[&records[0].spec.slots[..], &records[1].spec.slots].concat()).len()
            != usize::from(SLOTS)
        {
            return Err(TransferViolation::UnownedSlot);
        }

        for (record, database) in records.iter().zip(&self.databases) {
            if database
                .open
                .iter()
                .any(|(slot, _)| !record.spec.owns(*slot))
            {
                return Err(TransferViolation::ForeignWrite {
                    unit: record.name().to_owned(),
                });
            }

            let owned = |rows: &BTreeSet<(Slot, u32)>| {
                rows.iter()
                    .filter(|(slot, _)| record.spec.owns(*slot))
                    .count()
            };
            if self.step == Step::Link && owned(&database.rows) != owned(&self.acknowledged) {
                return Err(TransferViolation::LostCommit {
                    unit: record.name().to_owned(),
                });
            }
        }

        Ok(())
    }
}
