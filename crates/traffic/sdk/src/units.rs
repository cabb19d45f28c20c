//! Tracks the agent's units file and maintains a connection pool per local replica.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock};

use dujiang_pki::Keyring;
use dujiang_pki::postgres::Tls;
use dujiang_service::files::FileVersion;
use dujiang_service::lock;
use dujiang_types::ids::multirange;
use dujiang_types::units_file::{LocalUnit, UnitsFile};
use dujiang_types::{Slot, UnitId};
use tokio::sync::{Notify, watch};

use crate::bearer::Verifier;
use crate::destinations::Destinations;
use crate::files::Files;
use crate::pool::Pool;

/// One unit of the application that has a replica here: its slots, as the units file lists them, and the pool of
/// sessions to that replica.
pub struct Unit {
    entry: LocalUnit,
    pub(crate) pool: Pool,
    files: Files,
    /// Wakes the unit's background task after a missing schema or a move to this data center.
    pub(crate) wake: Arc<Notify>,
    /// The error message if an applied migration differs from this release's text of it. Once it is set, the instance
    /// refuses the unit's requests as unavailable.
    pub(crate) schema_error: OnceLock<String>,
    /// The unit's slots according to the units file, as an SQL literal. Each transaction passes it to the database's
    /// fence, which rejects the transaction if its own slots differ.
    pub(crate) slots_sql: String,
    /// Set when the database has refused a transaction, possibly because the units file was read too long ago. The next
    /// lookup of the unit then reloads the file, and clears the flag.
    pub(crate) needs_refresh: AtomicBool,
    pub(crate) destinations: Arc<Destinations>,
}

impl Unit {
    fn new(
        entry: LocalUnit,
        pool: Pool,
        files: Files,
        wake: Arc<Notify>,
        schema_error: OnceLock<String>,
    ) -> Self {
        let slots_sql = format!("'{}'", multirange(&entry.slots));
        Self {
            entry,
            pool,
            files,
            wake,
            schema_error,
            slots_sql,
            needs_refresh: AtomicBool::new(false),
            destinations: Arc::default(),
        }
    }

    /// The application's files in the backup repositories, through the agent of this unit's replica.
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// The unit's name.
    pub fn name(&self) -> &UnitId {
        &self.entry.unit
    }

    /// The unit's lowest slot, usable to address messages to it. `None` if it owns no slots.
    pub fn first_slot(&self) -> Option<Slot> {
        self.entry.slots.iter().map(|range| range.first).min()
    }

    /// Whether the unit's sessions use the application's role, rather than a read-only role.
    pub(crate) fn is_writable(&self) -> bool {
        self.entry.role == self.entry.application
    }

    /// Whether this data center runs the unit's primary, according to the units file.
    pub(crate) fn is_at_home(&self) -> bool {
        self.entry.home
    }

    /// Whether the unit is being moved to this data center.
    pub(crate) fn is_incoming(&self) -> bool {
        self.entry.incoming
    }

    /// Whether so many outbox messages wait for the unit that owns the slot `destination` that new messages should be
    /// refused. Always false on an instance that does not run this unit's relay.
    pub fn is_congested(&self, destination: Slot) -> bool {
        self.destinations.is_congested(destination)
    }

    /// Whether `slot`, a group of routing keys, belongs to this unit according to the units file.
    pub fn owns(&self, slot: Slot) -> bool {
        self.entry.slots.iter().any(|range| range.contains(slot))
    }
}

/// Why an instance cannot load the units file, in which the agent lists the application's units and their local
/// databases.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum UnitsError {
    /// The units file does not exist or cannot be read.
    #[error("cannot read {path}")]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    /// The units file was read, but is not JSON of the expected structure.
    #[error("{path} is not a units file")]
    Malformed {
        path: PathBuf,
        /// The JSON parser's error, which says where the units file is invalid.
        #[source]
        source: serde_json::Error,
    },
}

/// The application's units as this instance knows them, from the units file that the agent writes, with a connection
/// pool for each local replica. It is reloaded when the file changes. Cheap to clone.
#[derive(Clone)]
pub struct Units(Arc<Inner>);

struct Inner {
    path: PathBuf,
    secret: Keyring,
    tls: Tls,
    /// The HTTP client for the files that agents store.
    agents: reqwest::Client,
    role: String,
    application_name: String,
    table: RwLock<Arc<Table>>,
    // Version of the last loaded file. The lock also serializes reloads.
    loaded: Mutex<Option<FileVersion>>,
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct Table {
    mesh: String,
    is_version_final: bool,
    is_production: bool,
    units: BTreeMap<UnitId, Arc<Unit>>,
    /// Units of the application without a replica here, each with one of its slots.
    remote_units: BTreeMap<UnitId, Slot>,
    verifier: Option<Arc<Verifier>>,
}

impl Units {
    /// Reads the units file at `path`, and keeps the units of the application named `role`. No database connection is
    /// opened yet. `application_name` labels the sessions in PostgreSQL.
    pub fn open(
        path: &Path,
        secret: Keyring,
        tls: Tls,
        agents: reqwest::Client,
        role: &str,
        application_name: &str,
    ) -> Result<Self, UnitsError> {
        let units = Self(Arc::new(Inner {
            path: path.to_owned(),
            secret,
            tls,
            agents,
            role: role.to_owned(),
            application_name: application_name.to_owned(),
            table: RwLock::default(),
            loaded: Mutex::default(),
            changed: watch::Sender::new(0),
        }));
        units.refresh()?;

        Ok(units)
    }

    /// Reloads the units file if it has changed, and closes the connection pools of databases that are no longer
    /// listed. On error, the previous units stay in use.
    pub fn refresh(&self) -> Result<(), UnitsError> {
        let inner = &*self.0;
        let mut loaded = lock(&inner.loaded);
        let unreadable = |source| UnitsError::Read {
            path: inner.path.clone(),
            source,
        };
        let current = FileVersion::of(&inner.path);
        if current.is_some() && current == *loaded {
            return Ok(());
        }

        let text = std::fs::read(&inner.path).map_err(unreadable)?;
        let mut file: UnitsFile =
            serde_json::from_slice(&text).map_err(|source| UnitsError::Malformed {
                path: inner.path.clone(),
                source,
            })?;
        file.units.retain(|entry| entry.application == inner.role);
        file.remote_units
            .retain(|entry| entry.application == inner.role);
        file.issuers
            .retain(|application, _| *application == inner.role);

        let before = self.table();
        let files_port = file.files_port;
        let after = Arc::new(before.updated(file, |entry| self.unit_of(entry, files_port)));
        let first_slots = after.first_slots();
        for unit in after.units.values() {
            unit.destinations.set_units(&first_slots);
        }

        *inner.table.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&after);
        before.close_removed_pools(&after);
        *loaded = current;
        tracing::info!(units = after.units.len(), "units file read");
        inner.changed.send_modify(|version| *version += 1);

        Ok(())
    }

    fn unit_of(&self, entry: LocalUnit, files_port: u16) -> Unit {
        let pool = Pool::new(
            &entry,
            &self.0.secret,
            self.0.tls.clone(),
            &self.0.application_name,
        );
        let files = Files::with_client(self.0.agents.clone(), &entry.host, files_port);
        Unit::new(entry, pool, files, Arc::default(), OnceLock::new())
    }

    fn table(&self) -> Arc<Table> {
        Arc::clone(&self.0.table.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Looks up a unit that has a replica here; `None` if there is no such unit. First reloads the units file if the
    /// unit is unknown, or if its database has refused a transaction.
    pub fn unit(&self, name: &UnitId) -> Option<Arc<Unit>> {
        if let Some(unit) = self.table().units.get(name)
            && !unit.needs_refresh.swap(false, Ordering::Relaxed)
        {
            return Some(Arc::clone(unit));
        }

        if let Err(error) = self.refresh() {
            tracing::warn!(
                error = &error as &dyn std::error::Error,
                "cannot reload the units file"
            );
        }

        self.table().units.get(name).cloned()
    }

    /// The unit that owns `slot`, among the units with a replica here; `None` if that unit has no local replica.
    pub fn owner(&self, slot: Slot) -> Option<Arc<Unit>> {
        self.table()
            .units
            .values()
            .find(|unit| unit.owns(slot))
            .cloned()
    }

    /// Lists the application's units that have a replica here, according to the units file.
    pub fn all(&self) -> Vec<Arc<Unit>> {
        self.table().units.values().cloned().collect()
    }

    /// One slot of each unit of the application, local or remote, for addressing messages.
    pub fn slots(&self) -> BTreeMap<UnitId, Slot> {
        self.table().first_slots()
    }

    /// The base URL of the local gateway's mutual TLS listener, through which the instance sends requests to other
    /// units.
    pub fn mesh(&self) -> String {
        self.table().mesh.clone()
    }

    /// Whether no upgrade of the platform awaits its finalization. Until then, a failover or a rollback can give a unit
    /// to the previous version of a built-in application, so the application must keep its data usable for that version.
    pub fn is_version_final(&self) -> bool {
        self.table().is_version_final
    }

    /// Whether the platform's settings have `production: true`.
    pub fn is_production(&self) -> bool {
        self.table().is_production
    }

    pub(crate) fn verifier(&self) -> Option<Arc<Verifier>> {
        self.table().verifier.clone()
    }

    pub(crate) fn secret(&self) -> &Keyring {
        &self.0.secret
    }

    /// Returns a receiver that is notified after each reload of the units file.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.0.changed.subscribe()
    }
}

impl Table {
    fn first_slots(&self) -> BTreeMap<UnitId, Slot> {
        let local = self
            .units
            .iter()
            .filter_map(|(name, unit)| Some((name.clone(), unit.first_slot()?)));
        local.chain(self.remote_units.clone()).collect()
    }

    /// Builds the instance's table of units from a newly read units file. Reuses the unchanged units, and the
    /// connection pools of unchanged databases.
    fn updated(&self, file: UnitsFile, make: impl Fn(LocalUnit) -> Unit) -> Self {
        let units = file.units.into_iter().map(|entry| {
            let existing = self
                .units
                .get(&entry.unit)
                .filter(|unit| unit.entry.same_database(&entry));
            let unit = match existing {
                Some(unit) if unit.entry == entry => Arc::clone(unit),
                Some(unit) => Arc::new(Unit::new(
                    entry,
                    unit.pool.clone(),
                    unit.files.clone(),
                    Arc::clone(&unit.wake),
                    unit.schema_error.clone(),
                )),
                None => Arc::new(make(entry)),
            };

            (unit.entry.unit.clone(), unit)
        });

        let remote_units = file
            .remote_units
            .into_iter()
            .map(|entry| (entry.unit, entry.slot));
        let verifier = file.issuers.into_values().next().map(|entry| {
            let unchanged = self
                .verifier
                .clone()
                .filter(|verifier| verifier.entry == entry);
            unchanged.unwrap_or_else(|| Arc::new(Verifier::new(entry)))
        });

        Self {
            mesh: file.mesh,
            is_version_final: file.is_version_final,
            is_production: file.is_production,
            verifier,
            units: units.collect(),
            remote_units: remote_units.collect(),
        }
    }

    fn close_removed_pools(&self, after: &Self) {
        for (name, unit) in &self.units {
            if !after
                .units
                .get(name)
                .is_some_and(|new| new.entry.same_database(&unit.entry))
            {
                unit.pool.close();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_pki::testing::TestCa;

    use super::*;

    fn write(path: &Path, units: &[(&str, u16, &str)]) {
        let units: Vec<_> = units
            .iter()
            .map(|(unit, port, slots)| {
                serde_json::json!({"unit": unit, "application": "shop", "host": "127.0.0.1", "port": port,
                    "database": "shop", "role": "shop", "slots": [slots]})
            })
            .collect();
        let remote_units = serde_json::json!([{"unit": "unit-8", "application": "shop", "slot": 9},
            {"unit": "unit-9", "application": "lists", "slot": 0}]);
        let file = serde_json::json!({"dc": "a", "mesh": "https://127.0.0.1:1", "units": units,
            "remote_units": remote_units});
        dujiang_service::files::write_json(path, &file).unwrap();
    }

    fn name(text: &str) -> UnitId {
        UnitId::new(text).unwrap()
    }

    #[tokio::test]
    async fn reloads_changed_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("units.json");
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "s").unwrap();
        let secret = Keyring::read(&secret).unwrap();
        let identity = TestCa::default().identity("dc/a/application/shop");
        let agents = || dujiang_pki::plain_http_client().build().unwrap();
        let tls = Tls::new(&identity, &"a".parse().unwrap()).unwrap();
        assert!(
            Units::open(&path, secret.clone(), tls.clone(), agents(), "shop", "test").is_err(),
            "no file yet"
        );

        write(&path, &[("unit-1", 1, "0-8191")]);
        let other = Units::open(
            &path,
            secret.clone(),
            tls.clone(),
            agents(),
            "lists",
            "test",
        )
        .unwrap();
        assert!(
            other.all().is_empty(),
            "other applications' units are ignored"
        );
        let units = Units::open(&path, secret, tls, agents(), "shop", "test").unwrap();
        let first = units.unit(&name("unit-1")).unwrap();
        assert!(first.owns(Slot::new(0).unwrap()) && !first.owns(Slot::new(8192).unwrap()));

        write(&path, &[("unit-1", 1, "0-100"), ("unit-2", 2, "101-16383")]);
        let second = units.unit(&name("unit-2"));
        assert!(second.is_some(), "a miss triggers a reload");
        let existing = units.unit(&name("unit-1")).unwrap();
        assert!(
            Arc::ptr_eq(&existing.wake, &first.wake),
            "the same database keeps its sessions"
        );
        assert_eq!(
            units.owner(Slot::new(101).unwrap()).unwrap().name(),
            &name("unit-2")
        );
        let slots = [("unit-1", 0), ("unit-2", 101), ("unit-8", 9)];
        let slots = slots.map(|(unit, slot)| (name(unit), Slot::new(slot).unwrap()));
        assert_eq!(
            units.slots(),
            BTreeMap::from(slots),
            "messages reach every unit of the application"
        );

        write(&path, &[("unit-1", 1, "0-50"), ("unit-2", 2, "101-16383")]);
        units.refresh().unwrap();
        assert!(!Arc::ptr_eq(
            &units.unit(&name("unit-1")).unwrap(),
            &existing
        ));
        assert!(
            Arc::ptr_eq(&units.unit(&name("unit-2")).unwrap(), &second.unwrap()),
            "nothing has changed for it"
        );

        write(&path, &[("unit-1", 3, "0-100")]);
        units.refresh().unwrap();
        let moved = units.unit(&name("unit-1")).unwrap();
        assert!(
            !Arc::ptr_eq(&moved.wake, &first.wake),
            "another database has other sessions"
        );
        assert!(units.unit(&name("unit-2")).is_none());

        std::fs::write(&path, "{").unwrap();
        assert!(units.refresh().is_err());
        assert!(
            units.unit(&name("unit-1")).is_some(),
            "a broken file leaves everything as it was"
        );
    }
}
