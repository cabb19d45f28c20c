//! What lies behind all fake hosts: the databases, their backups and the Git server. Tests set and inspect it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_api::canary::CanarySample;
use dujiang_api::dependency::{DataDependency, DependencyKind};
use dujiang_api::parameters::major_version;
use dujiang_api::unit::Unit;
use dujiang_assignment::Work;
use dujiang_client::tasks::TaskError;
use dujiang_database::fence::FenceState;
use dujiang_database::report::DatabaseCopy;
use dujiang_database::schema::SchemaState;
use dujiang_database::series::{BackupSet, WalGap};
use dujiang_service::lock;
use dujiang_types::shadow::principal_id;
use dujiang_types::version::{Build, BuildInfo};
use dujiang_types::{AppId, HostId, SlotRange, UnitId};
use jiff::Timestamp;

use super::content::{Content, contains};
use super::injected_bug::InjectedBug;
use super::next_build::NEXT_BUILD;

/// The installed releases of PostgreSQL. The first is the default.
pub const VERSIONS: [&str; 3] = ["17.1", "17.2", "18.1"];
/// The process ID of the one client session that every database has.
pub const SESSION_PID: i32 = 7;

pub(super) fn require(condition: bool, cause: &str) -> Result<(), TaskError> {
    if condition { Ok(()) } else { Err(cause.into()) }
}

/// The time source of all hosts.
#[derive(Clone)]
struct Clock(Arc<dyn Fn() -> Timestamp + Send + Sync>);

impl Default for Clock {
    fn default() -> Self {
        Self(Arc::new(Timestamp::now))
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Clock")
    }
}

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
    /// Whether the hosts lack the space for another copy of a database.
    pub is_disk_full: bool,
    /// Whether the repository accepts no backup and no WAL.
    pub is_repository_full: bool,
    /// The version of ICU that each release of PostgreSQL is built with. While it is empty, no database uses ICU.
    pub icu_versions: BTreeMap<String, String>,
    /// The block size in bytes with which a release is built. The data has 8192.
    pub block_sizes: BTreeMap<String, u32>,
    /// The version of ICU by which the indexes of all databases are sorted.
    pub indexed_with: String,
    /// Whether a unique index has duplicate keys, so that it cannot be rebuilt.
    pub has_duplicates: bool,
    /// What `pg_amcheck` finds in every database.
    pub corrupt_relations: Vec<String>,
    /// A defect that all hosts have.
    pub bug: Option<InjectedBug>,
    /// The databases of which only the backups remain.
    pub(super) retired: Vec<Database>,
    clock: Clock,
}

impl WorldState {
    /// Replaces the system clock.
    pub fn set_clock(&mut self, now: impl Fn() -> Timestamp + Send + Sync + 'static) {
        self.clock = Clock(Arc::new(now));
    }

    /// The hosts' time.
    pub fn now(&self) -> Timestamp {
        (self.clock.0)()
    }

    /// Takes the repository into a world with empty hosts.
    #[must_use]
    pub fn rebuild(&mut self) -> Self {
        let mut retired = take(&mut self.retired);
        retired.extend(take(&mut self.databases).into_values());

        Self {
            bug: self.bug,
            retired,
            clock: self.clock.clone(),
            ..Self::default()
        }
    }

    /// A unit's database, which is created empty.
    pub fn database(&mut self, id: &UnitId) -> &mut Database {
        let number = self.retired.len();
        self.databases
            .entry(id.clone())
            .or_insert_with(|| Database {
                directory: principal_id(id.as_str()),
                series: format!("{id}-{number}"),
                ..Database::default()
            })
    }

    /// Writes the state of a unit's database to its WAL.
    pub(super) fn commit(&mut self, id: &UnitId) {
        let at = self.now();
        let database = self.database(id);
        database.wal.push(Snapshot {
            at,
            content: database.content.clone(),
            schema: database.schema.clone(),
            major_version: database.major_version,
        });
    }

    /// The dependencies of a database on a server of this release.
    pub(super) fn dependencies(&self, release: &str) -> Vec<DataDependency> {
        let collation = self.icu_versions.get(release).map(|icu| DataDependency {
            kind: DependencyKind::Collation,
            name: "default".to_owned(),
            recorded: self.indexed_with.clone(),
            provided: icu.clone(),
        });
        let build = self.block_sizes.get(release).map(|size| DataDependency {
            kind: DependencyKind::Build,
            name: "options".to_owned(),
            recorded: "8192".to_owned(),
            provided: size.to_string(),
        });
        build.into_iter().chain(collation).collect()
    }

    /// The dependencies of a unit's replica on a host.
    pub(super) fn dependencies_on(&self, id: &UnitId, host: &HostId) -> Vec<DataDependency> {
        let database = self.databases.get(id);
        let release = database.and_then(|database| database.versions.get(host));
        release.map_or_else(Vec::new, |release| self.dependencies(release))
    }

    pub(super) fn check_disk(&self) -> Result<(), TaskError> {
        require(!self.is_disk_full, "no space is left on the disk")
    }

    pub(super) fn check_repository(&self) -> Result<(), TaskError> {
        require(
            !self.is_repository_full,
            "no space is left in the repository",
        )
    }

    /// The version of Dujiang that a host runs.
    pub fn version_of(&self, host: &HostId) -> String {
        self.selected_versions
            .get(host)
            .map_or(Build::RELEASE.version, String::as_str)
            .to_owned()
    }

    /// The versions that are installed on a host.
    pub(super) fn builds_on(&self, host: &HostId) -> Vec<BuildInfo> {
        let next = self
            .with_next_build
            .contains(host)
            .then(|| NEXT_BUILD.info());
        next.into_iter().chain([Build::RELEASE.info()]).collect()
    }

    /// Records a unit that a host has received, and makes its database follow the record.
    pub(super) fn receive(&mut self, id: &UnitId, unit: &Arc<Unit>) {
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
        self.activate(id, unit);

        let database = self.database(id);
        database.apply_slots(unit);
        if database.major_version.is_none() {
            database.major_version = major_version(unit.version().unwrap_or(VERSIONS[0])).ok();
        }

        // Logical replication ends with either primary.
        if let Some(link) = unit.status.link()
            && link.epoch != Some(unit.status.epoch)
        {
            self.database(id).is_subscribed = false;
            self.database(&link.peer).is_subscribed = false;
        }
    }

    /// Replaces a unit's database by the copy that its record names, unless that has happened.
    fn activate(&mut self, id: &UnitId, unit: &Unit) {
        let Some(activation) = &unit.status.activation else {
            return;
        };
        let Some(snapshot) = self.database(id).restored.remove(&activation.copy) else {
            return;
        };

        let mut replaced = self.databases.remove(id).unwrap_or_default();
        let mut copies = take(&mut replaced.copies);
        copies.retain(|_, copy| copy.name != activation.copy);
        if self.bug == Some(InjectedBug::ForgetsRetiredBackups) {
            replaced.backups.clear();
        }
        self.retired.push(replaced);

        let database = self.database(id);
        database.copies = copies;
        database.content = snapshot.content;
        database.schema = snapshot.schema;
        database.major_version = snapshot.major_version;

        let version = unit.version().unwrap_or(VERSIONS[0]);
        for placement in unit.status.placement.values() {
            database
                .versions
                .insert(placement.host.clone(), version.to_owned());
        }
    }
}

/// The data of a database after a commit.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub(super) at: Timestamp,
    pub(super) content: Content,
    /// Its schema.
    pub schema: SchemaState,
    major_version: Option<u64>,
}

/// One unit's database.
#[derive(Debug, Default)]
pub struct Database {
    /// The name of its series.
    pub series: String,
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
    /// Whether a promotion without proof keeps the application out.
    pub awaits_reconciliation: bool,
    /// The generation of the fence under which it was last sealed.
    pub sealed: Option<u64>,
    /// Whether it follows another database.
    pub is_subscribed: bool,
    /// The application's data.
    pub content: Content,
    /// The major version that has written its files.
    pub major_version: Option<u64>,
    /// Its fence, from the first transfer or restore on.
    pub fence: Option<FenceState>,
    /// The repository's directory that has its series.
    pub(super) directory: String,
    /// Its commits, oldest first.
    pub(super) wal: Vec<Snapshot>,
    /// The time up to which the repository has them.
    pub archived_until: Option<Timestamp>,
    /// The known gaps in its archive.
    pub gaps: Vec<WalGap>,
    /// The data of its copies, by name.
    pub(super) restored: BTreeMap<String, Snapshot>,
}

impl Database {
    /// Makes the fence admit the slots of a record, unless it has seen a later one.
    fn apply_slots(&mut self, unit: &Unit) {
        let Some((generation, admitted)) = unit.fenced_slots() else {
            return;
        };
        let fence = self.fence.get_or_insert_default();
        if fence.generation >= generation {
            return;
        }

        fence.generation = generation;
        fence.import = unit.status.import().cloned().map(Box::new);
        fence.admitted = admitted.to_vec();

        // A shadow has no slots, but keeps all its data.
        let slots = &unit.spec.slots;
        if !slots.is_empty() {
            let is_kept =
                |range: &SlotRange| contains(slots, range.first) && contains(slots, range.last);
            fence.needs_cleanup |= !fence.owned.iter().all(is_kept);
            fence.owned.clone_from(slots);
        }
    }
}
