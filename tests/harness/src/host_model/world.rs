//! The state that all fake hosts share: the databases, their backups and the Git server. Tests change and inspect this
//! state directly.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::mem::take;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use dujiang_api::application::canary::CanarySample;
use dujiang_api::application::member_set::MemberHealth;
use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::Unit;
use dujiang_assignment::Work;
use dujiang_client::tasks::TaskError;
use dujiang_database::fence::FenceState;
use dujiang_database::reconciliation::PeerRole;
use dujiang_database::report::DatabaseCopy;
use dujiang_database::schema::SchemaState;
use dujiang_database::series::{BackupSet, WalGap};
use dujiang_service::lock;
use dujiang_types::shadow::principal_id;
use dujiang_types::version::{Build, BuildInfo};
use dujiang_types::{AppId, DcId, HostId, SlotRange, UnitId};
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

/// A cloneable handle to the state that all fake hosts share.
#[derive(Debug, Clone, Default)]
pub struct World(Arc<Mutex<WorldState>>);

impl World {
    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, WorldState> {
        lock(&self.0)
    }
}

/// The state that all fake hosts share: databases, backups, builds and injected faults.
#[derive(Debug, Default)]
pub struct WorldState {
    /// The hosts that send no reports, and whose replicas do not stream.
    pub down: BTreeSet<HostId>,
    /// The addresses that each host reports for its interfaces.
    pub addresses: BTreeMap<HostId, BTreeSet<IpAddr>>,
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
    /// The dependency layer that every build produces.
    pub dependencies: Vec<u8>,
    /// The shared workspace of the last build, if the build had one.
    pub workspace: Option<String>,
    /// The canary statistics that every fake gateway reports, by application.
    pub canaries: BTreeMap<AppId, CanarySample>,
    /// Every task that a host has started, in order.
    pub executed: Vec<(HostId, Work)>,
    /// The hosts that accept the outage of a recovery drill, but kill no instance.
    pub ignoring_outages: BTreeSet<HostId>,
    /// Whether the hosts lack the space for another copy of a database.
    pub is_disk_full: bool,
    /// The error with which every request for a database's schema fails.
    pub schema_error: Option<String>,
    /// The reason with which the `precheck` hook refuses a restore, in the databases that have this role.
    pub restore_refusal: Option<(PeerRole, String)>,
    /// The IDs of the backups of buckets, volumes and services that restic fails to read.
    pub damaged_file_backups: BTreeSet<String>,
    /// The number of objects that the restore of a bucket finds deleted since the backup.
    pub deleted_objects: u64,
    /// The health that the members in a data center report, instead of the health that follows from the running hosts.
    pub member_health: BTreeMap<DcId, MemberHealth>,
    /// The message with which the `configure` script of every member fails, if any.
    pub configuration_error: Option<String>,
    /// Whether the repository accepts no backup and no WAL.
    pub is_repository_full: bool,
    /// The version of ICU that each release of PostgreSQL is built with. While this map is empty, no database uses ICU.
    pub icu_versions: BTreeMap<String, String>,
    /// The block size in bytes with which each release of PostgreSQL is built. The existing data always has 8192-byte
    /// blocks.
    pub block_sizes: BTreeMap<String, u32>,
    /// The version of ICU by which the indexes of all databases are sorted.
    pub indexed_with: String,
    /// Whether a unique index has duplicate keys, so that `REINDEX` fails on it.
    pub has_duplicates: bool,
    /// The corrupt relations that `pg_amcheck` reports in every database.
    pub corrupt_relations: Vec<String>,
    /// The defect that is injected into all fake hosts, if any.
    pub bug: Option<InjectedBug>,
    /// The databases of which only the backups remain.
    pub(super) retired: Vec<Database>,
    clock: Clock,
}

impl WorldState {
    /// Replaces the clock that the fake hosts read, which is the system clock by default.
    pub fn set_clock(&mut self, now: impl Fn() -> Timestamp + Send + Sync + 'static) {
        self.clock = Clock(Arc::new(now));
    }

    /// The hosts' time.
    pub fn now(&self) -> Timestamp {
        (self.clock.0)()
    }

    /// Simulates the loss of all hosts: moves the backup repository into a new state without live databases, and
    /// returns that state.
    #[must_use]
    pub fn replace_platform(&mut self) -> Self {
        let mut retired = take(&mut self.retired);
        retired.extend(take(&mut self.databases).into_values());

        Self {
            bug: self.bug,
            retired,
            clock: self.clock.clone(),
            ..Self::default()
        }
    }

    /// The database of the unit `id`. An empty database is created on first use.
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

    /// The build options and collation versions on which a database depends, as a server of the PostgreSQL `release`
    /// would report them.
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

    /// The build options and collation versions on which a unit's replica on `host` depends.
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

    /// Records a unit's record that a host has received, and updates the unit's fake database to match. A record that
    /// is not newer than the known record is ignored.
    pub(super) fn receive(&mut self, id: &UnitId, unit: &Arc<Unit>) {
        let known = self.units.get(id);
        if known.is_some_and(|known| known.metadata.revision >= unit.metadata.revision) {
            return;
        }

        // The records of both units describe the exchange. Only the first record to arrive swaps the databases.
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

        // Logical replication ends when the primary on either side changes.
        if let Some(link) = unit.status.link()
            && link.epoch != Some(unit.status.epoch)
        {
            self.database(id).is_subscribed = false;
            self.database(&link.peer).is_subscribed = false;
        }
    }

    /// Replaces a unit's database by the restored copy that the unit's record names. Does nothing if the copy was
    /// already activated.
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
    /// The state of the schema at this commit.
    pub schema: SchemaState,
    major_version: Option<u64>,
}

/// The fake database of one unit, with its backups and copies.
#[derive(Debug, Default)]
pub struct Database {
    /// The name of the database's backup series.
    pub series: String,
    /// The database's backups in the repository, oldest first.
    pub backups: Vec<BackupSet>,
    /// The state of the database's schema, including the applied migrations.
    pub schema: SchemaState,
    /// The restored copies beside the database's replicas, by host and copy name.
    pub copies: BTreeMap<(HostId, String), DatabaseCopy>,
    /// The PostgreSQL release with which the replica on each host last started.
    pub versions: BTreeMap<HostId, String>,
    /// Whether the database publishes its tables for logical replication.
    pub is_published: bool,
    /// Whether the application is locked out until a reconciliation, because of a promotion without proof.
    pub awaits_reconciliation: bool,
    /// The generation of the fence under which the database was last sealed.
    pub sealed: Option<u64>,
    /// Whether the database receives the changes of another database by logical replication.
    pub is_subscribed: bool,
    /// The application's data.
    pub content: Content,
    /// The major version of PostgreSQL that wrote the database's files.
    pub major_version: Option<u64>,
    /// The state of the database's fence. `None` until the first transfer or restore.
    pub fence: Option<FenceState>,
    /// The directory of the backup repository that holds the database's series.
    pub(super) directory: String,
    /// The database's commits, oldest first, each as a full snapshot.
    pub(super) wal: Vec<Snapshot>,
    /// The time up to which the database's commits are archived in the repository.
    pub archived_until: Option<Timestamp>,
    /// The known gaps in the database's WAL archive.
    pub gaps: Vec<WalGap>,
    /// The data of the database's restored copies, by copy name.
    pub(super) restored: BTreeMap<String, Snapshot>,
}

impl Database {
    /// Makes the fence admit the slots in the `unit` record, unless the fence already has the same or a later
    /// generation.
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
