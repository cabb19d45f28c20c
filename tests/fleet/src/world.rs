//! What lies behind all fake hosts: the databases, their backups and the Git server. Tests set and inspect it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_api::canary::CanarySample;
use dujiang_api::unit::Unit;
use dujiang_api::version::{Build, BuildInfo};
use dujiang_api::{AppId, HostId, UnitId};
use dujiang_assignment::Work;
use dujiang_database::report::DatabaseCopy;
use dujiang_database::schema::SchemaState;
use dujiang_database::series::BackupSet;
use dujiang_service::lock;

use crate::next_build::NEXT_BUILD;

/// The installed releases of PostgreSQL. The first is the default.
pub const VERSIONS: [&str; 3] = ["17.1", "17.2", "18.1"];
/// The process ID of the one client session that every database has.
pub const SESSION_PID: i32 = 7;

/// A handle of the shared state.
#[derive(Debug, Clone, Default)]
pub struct World(Arc<Mutex<WorldState>>);

impl World {
    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, WorldState> {
        lock(&self.0)
    }
}

/// The shared state.
#[derive(Debug, Default)]
pub struct WorldState {
    /// The hosts that send no reports, and whose replicas do not stream.
    pub down: BTreeSet<HostId>,
    /// The hosts on which the package of the next release is installed.
    pub with_next_build: BTreeSet<HostId>,
    /// The version of Dujiang that each host has switched to.
    pub selected_versions: BTreeMap<HostId, String>,
    /// The newest record of each unit that any host has received.
    pub units: BTreeMap<UnitId, Arc<Unit>>,
    /// The content of each unit's database.
    pub databases: BTreeMap<UnitId, Database>,
    /// The head of every pipeline's branch.
    pub commit: String,
    /// The package that every build produces.
    pub package: Vec<u8>,
    /// What every gateway reports about canaries.
    pub canaries: BTreeMap<AppId, CanarySample>,
    /// Every task that a host has started, in order.
    pub executed: Vec<(HostId, Work)>,
}

impl WorldState {
    /// The version of Dujiang that a host runs.
    pub fn version_of(&self, host: &HostId) -> String {
        self.selected_versions
            .get(host)
            .map_or(Build::RELEASE.version, String::as_str)
            .to_owned()
    }

    /// The versions that are installed on a host.
    pub(crate) fn builds_on(&self, host: &HostId) -> Vec<BuildInfo> {
        let next = self
            .with_next_build
            .contains(host)
            .then(|| NEXT_BUILD.info());
        next.into_iter().chain([Build::RELEASE.info()]).collect()
    }

    /// Records a unit that a host has received, and carries out an exchange that is new in it.
    pub(crate) fn receive(&mut self, id: &UnitId, unit: &Arc<Unit>) {
        let known = self.units.get(id);
        if known.is_some_and(|known| known.metadata.revision >= unit.metadata.revision) {
            return;
        }

        // Both records describe the exchange, and the first to arrive counts.
        if let Some(exchange) = unit.status.exchange()
            && [id, &exchange.peer].into_iter().all(|side| {
                self.units
                    .get(side)
                    .is_some_and(|known| known.status.epoch < exchange.epoch)
            })
        {
            let own = self.databases.remove(id).unwrap_or_default();
            let other = self.databases.insert(exchange.peer.clone(), own);
            self.databases.insert(id.clone(), other.unwrap_or_default());
        }

        self.units.insert(id.clone(), Arc::clone(unit));
    }
}

/// One unit's database.
#[derive(Debug, Default)]
pub struct Database {
    /// The name of its series, once it has one.
    pub series: Option<String>,
    /// The backups in its repository, oldest first.
    pub backups: Vec<BackupSet>,
    /// Its schema.
    pub schema: SchemaState,
    /// The copies beside its replicas, by host and name.
    pub copies: BTreeMap<(HostId, String), DatabaseCopy>,
    /// The release with which each replica has last started.
    pub versions: BTreeMap<HostId, String>,
    /// Whether it publishes its tables.
    pub is_published: bool,
    /// The generation of the fence under which it was last sealed.
    pub sealed: Option<u64>,
}
