//! State of the simulated control plane: its durable store and its volatile caches.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::Kind as _;
use dujiang_api::operation::Operation;
use dujiang_api::protocol::report::{GatewayReport, ReplicaReport};
use dujiang_api::unit::{
    BUFFERS_MB_DEFAULT, Durability, FailoverPolicy, FailureDomain, Placement, Unit, UnitSpec,
};
use dujiang_types::{AppId, DcId, HostId, Revision, SlotRange};
use dujiang_unit::controller::{Change, ControllerState, Observation, mark_stale};
use jiff::Timestamp;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;

use crate::topology::{DC_COUNT, Dc, dc_id, region_id, unit_id};
use crate::{Options, Scenario};

/// The amount by which a restore raises the store's revision, so that the revision exceeds every revision issued
/// before.
const RESTORE_GAP: u64 = 1_000;

/// A store write in flight.
#[derive(Debug, Clone)]
pub struct PendingWrite {
    pub(crate) unit: usize,
    pub(crate) based_on: Revision,
    pub(crate) change: Change,
}

/// The store: durable and linearizable.
#[derive(Debug)]
pub struct Store {
    /// Revision of the last write.
    pub revision: Revision,
    /// Records by unit.
    pub units: Vec<Unit>,
    /// Requested moves, oldest first.
    pub operations: Vec<Operation>,
}

#[derive(Debug)]
pub(crate) struct UnitState {
    pub(crate) memory: ControllerState,
    pub(crate) reports: BTreeMap<DcId, Observation<ReplicaReport>>,
    pub(crate) arrived_ms: BTreeMap<DcId, u64>,
}

/// The control plane: the store and one process's memory.
#[derive(Debug)]
pub struct Control {
    /// The control store, which survives crashes of the control plane.
    pub store: Store,
    pub(crate) units: Vec<UnitState>,
    pub(crate) gateways: BTreeMap<DcId, Observation<GatewayReport>>,
    pub(crate) gateways_ms: BTreeMap<DcId, u64>,
    /// Per agent: current session, highest sequence number and past sessions.
    pub(crate) sessions: BTreeMap<Dc, (String, u64, BTreeSet<String>)>,
    /// Records at the time of the last backup.
    pub(crate) backup: Option<Vec<Unit>>,
}

fn record(rng: &mut ChaCha8Rng, unit: usize, options: &Options) -> Unit {
    let home = dc_id(rng.random_range(0..DC_COUNT));
    let durability = if options.scenario.has_async_units() && rng.random_bool(0.2) {
        Durability::Asynchronous
    } else {
        Durability::Synchronous
    };
    let slots: SlotRange = format!("{unit}-{unit}")
        .parse()
        .unwrap_or_else(|_| unreachable!("a slot number"));
    let is_regional = durability == Durability::Synchronous
        && (matches!(options.scenario, Scenario::Regions | Scenario::RegionLoss)
            || rng.random_bool(0.5));
    let is_strict = options.scenario == Scenario::Stalls && rng.random_bool(0.5);

    let spec = UnitSpec {
        application: AppId::new("app").unwrap_or_else(|_| unreachable!("a name")),
        home,
        replicas: (0..DC_COUNT).map(dc_id).collect(),
        slots: vec![slots],
        durability,
        failure_domain: is_regional.then_some(FailureDomain::Region),
        port: None,
        failover: if is_strict {
            FailoverPolicy::Strict
        } else {
            FailoverPolicy::Automatic
        },
        buffers_mb: BUFFERS_MB_DEFAULT,
        memory_mib: None,
        version: None,
        parameters: [].into(),
        backup_repository: None,
    };

    let placement = |dc| {
        let host = HostId::new(dc_id(dc).as_str()).unwrap_or_else(|_| unreachable!("a name"));
        (
            dc_id(dc),
            Placement {
                host,
                port: 5_401,
                region: region_id(dc),
                evicting: false,
                stands_in_at: None,
            },
        )
    };

    let mut status = spec.initial_status(Timestamp::UNIX_EPOCH);
    status.placement = (0..DC_COUNT).map(placement).collect();
    Unit::new(unit_id(unit).to_string(), spec, status).with_revision(Revision(unit as u64 + 1))
}

impl Control {
    /// A store with the records of new units.
    pub fn new(rng: &mut ChaCha8Rng, unit_count: usize, options: &Options) -> Self {
        let units: Vec<Unit> = (0..unit_count)
            .map(|unit| record(rng, unit, options))
            .collect();
        Self {
            store: Store {
                revision: Revision(unit_count as u64),
                units,
                operations: Vec::new(),
            },
            units: Vec::new(),
            gateways: BTreeMap::new(),
            gateways_ms: BTreeMap::new(),
            sessions: BTreeMap::new(),
            backup: None,
        }
    }

    /// Writes the records to a backup.
    pub fn back_up(&mut self) {
        self.backup = Some(self.store.units.clone());
    }

    /// Replaces the records by those of the backup, as a restore does.
    pub fn restore(&mut self) {
        let Some(backup) = self.backup.clone() else {
            return;
        };

        // Exceed every revision issued so far.
        self.store.revision.0 += RESTORE_GAP;
        self.store.operations.clear();

        let revision = self.store.revision;
        let reason = "the store was restored".to_owned();
        let restored = |unit: Unit| {
            let status = mark_stale(
                &unit.spec,
                &unit.status,
                reason.clone(),
                Timestamp::UNIX_EPOCH,
            );
            Unit { status, ..unit }.with_revision(revision)
        };
        self.store.units = backup.into_iter().map(restored).collect();
    }

    /// The committed record of a unit.
    pub fn unit(&self, unit: usize) -> &Unit {
        &self.store.units[unit]
    }
}
