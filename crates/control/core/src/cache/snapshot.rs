//! An immutable snapshot of all resources, with its indexes and the typed views that leases, routing and failover use.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::datacenter::{DMZ, DataCenter, DataCenterSpec, TimingProfile};
use dujiang_api::host::{Host, HostSpec};
use dujiang_api::operation::upgrade::{HostStage, UpgradeProgress};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::settings::SettingsSpec;
use dujiang_api::status::Restored;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::traffic::backend::{BackendSpec, EXTERNAL_SYSTEMS};
use dujiang_api::traffic::policy::TrafficPolicySpec;
use dujiang_api::traffic::publication::{ApiSpec, SubscriptionSpec};
use dujiang_api::traffic::tls_certificate::TlsCertificateSpec;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_api::{Document, Kind, Object, Registry};
use dujiang_routing::table::BackendRoute;
use dujiang_store::{Batch, Entry, Event, Listing, resources};
use dujiang_types::version::{PLATFORM_VERSION_KEY, PlatformVersion};
use dujiang_types::{AppId, DcId, HostId, OperationId, Revision, Scope, UnitId};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::index;
use super::record::{Change, Record, split_key};
use super::shared_map::SharedMap;

/// The store key of the [`Restored`] record, which describes the last restore of the control store. The key is outside
/// `control/`, so that backups include the record.
pub const RESTORE_KEY: &str = "restored";
/// The store key prefix, without its final slash, of the records that revoke the certificates of removed hosts.
pub const REVOKED_HOSTS: &str = "revoked-hosts";
/// Key prefix, without its slash, of the records of revoked host keys.
pub const REVOKED_HOST_KEYS: &str = "revoked-host-keys";
/// The store key of the record that carries the root keys to the control hosts, encrypted to their host keys.
pub const ROOT_KEYS_KEY: &str = "root-keys";
/// The prefix of the store keys of tasks: work that a host does once, such as a backup.
pub const TASKS_PREFIX: &str = "tasks/";
/// The prefix of the store keys of user accounts.
pub const USERS_PREFIX: &str = "users/";
/// Key prefix of the records of deleted users.
pub const DELETED_USERS_PREFIX: &str = "deleted-users/";
/// The store key of the record that says how far the audit log has been searched for deletions of users.
pub const DELETION_SCAN_KEY: &str = "user-deletion-scan";
/// Key prefix of the records of the database certificates that users hold.
pub const DATABASE_CERTIFICATES_PREFIX: &str = "database-certificates/";
/// The store key of the list of built-in standards that the platform has already created as resources.
pub const SEEDED_STANDARDS_KEY: &str = "standards-seeded";
/// Key prefix of the migrations that each unit has applied.
pub const APPLIED_MIGRATIONS_PREFIX: &str = "applied-migrations/";
/// The store key of the barrier record, whose revision every transaction checks. A leader rewrites this record so that
/// earlier transactions with an unknown outcome can no longer commit.
pub(super) const BARRIER_KEY: &str = "control/barrier";
/// Key prefixes of the cached records that are not resources.
const RECORD_PREFIXES: &[&str] = &[
    APPLIED_MIGRATIONS_PREFIX,
    DATABASE_CERTIFICATES_PREFIX,
    DELETED_USERS_PREFIX,
    DELETION_SCAN_KEY,
    PLATFORM_VERSION_KEY,
    RESTORE_KEY,
    REVOKED_HOSTS,
    REVOKED_HOST_KEYS,
    ROOT_KEYS_KEY,
    SEEDED_STANDARDS_KEY,
    TASKS_PREFIX,
    USERS_PREFIX,
];

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

/// The resources that a query has found, ascending by id. Corrupt ones are omitted.
pub type Objects<'a, K> = std::vec::IntoIter<&'a Object<K>>;
/// The untyped form of [`Objects`], ascending by store key.
pub type Documents<'a> = std::vec::IntoIter<&'a Document>;

/// Whether the cache holds all records whose keys start with `prefix`, so that a read needs no request to the store.
/// This is true for all resources and a few other records, such as users.
pub(super) fn is_cached(kinds: &Registry, prefix: &str) -> bool {
    prefix
        .split_once('/')
        .is_some_and(|(plural, _)| kinds.get(plural).is_some())
        || RECORD_PREFIXES
            .iter()
            .any(|cached| prefix.starts_with(cached))
}

/// An immutable snapshot of all resources, and a few other records, at one revision of the control store. Successive
/// snapshots share the memory of the records that have not changed.
#[derive(Debug, Clone, Default)]
pub struct ResourceCache {
    /// The revision of the control store whose contents this snapshot shows.
    pub revision: Revision,
    /// All data centers of the platform, by id.
    pub datacenters: SharedMap<DcId, DataCenter>,
    /// All hosts of the platform, including witnesses, by id.
    pub hosts: SharedMap<HostId, Host>,
    /// Removed hosts, whose certificates are rejected.
    pub revoked_hosts: BTreeSet<HostId>,
    /// The applications of all scopes, by id.
    pub applications: SharedMap<AppId, Application>,
    /// The units of all applications, by id.
    pub units: SharedMap<UnitId, Unit>,
    /// The `DurableCache` resources, by the id of the application that each belongs to.
    pub caches: SharedMap<AppId, Object<DurableCacheSpec>>,
    /// The `TlsCertificate` resources, by the id of the application that each belongs to.
    pub certificates: SharedMap<AppId, Object<TlsCertificateSpec>>,
    /// The `Api` resources of all applications, by id. Their OpenAPI documents are left out.
    pub apis: SharedMap<String, Object<ApiSpec>>,
    /// The subscriptions, which each permit one consumer to call one API, by id.
    pub subscriptions: SharedMap<String, Object<SubscriptionSpec>>,
    /// The traffic policies of all applications, by id.
    pub traffic_policies: SharedMap<String, Object<TrafficPolicySpec>>,
    /// The routes of the external systems to which gateways forward requests, by the system's id. Deleted systems are
    /// omitted.
    pub backends: SharedMap<String, BackendRoute>,
    /// The operations that have not finished, by id. Finished operations are left out of this map.
    pub operations: SharedMap<OperationId, Operation>,
    /// The decoding error of each unreadable record, by store key. These records are missing from the typed maps and
    /// from all queries for resources; see [`Self::is_incomplete`].
    pub unreadable: BTreeMap<String, String>,
    /// The versions of Dujiang that hosts may run. `None` until the first leader has stored them.
    pub platform_version: Option<PlatformVersion>,
    /// The last restore of the control store from a backup; `None` if the store was never restored.
    pub restored: Option<Restored>,
    /// The store revision at which a leader last wrote the barrier record, [`BARRIER_KEY`], which every transaction
    /// checks. It is 0 if the record does not exist.
    pub(super) barrier: Revision,
    by_key: SharedMap<String, Arc<Record>>,
    by_index_key: SharedMap<String, Arc<Record>>,
}

impl ResourceCache {
    /// Builds the cache from a listing of the whole store.
    pub fn of(kinds: &Registry, listing: &Listing) -> Self {
        let mut cache = Self::default();
        cache.replace_all(kinds, listing);
        cache
    }

    /// Whether any record is unreadable. A resource that a query does not find may then still exist, so nothing may be
    /// removed because of its absence.
    pub fn is_incomplete(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Whether an upgrade of the platform has begun, and is neither finalized nor rolled back.
    pub fn is_platform_upgrading(&self) -> bool {
        let version = self.platform_version.as_ref();
        version.is_some_and(|version| version.target.is_some())
    }

    /// The store keys of the resources of the kinds in `plurals` that exist but cannot be decoded.
    pub fn unreadable_of<'a>(&'a self, plurals: &'a [&str]) -> impl Iterator<Item = &'a String> {
        self.unreadable
            .keys()
            .filter(move |key| plurals.contains(&split_key(key).0))
    }

    /// The host whose gateway an upgrade or rollback of the platform is about to restart, so that traffic can be
    /// steered away from that host. `None` if there is no such host now.
    pub fn restarting_host(&self) -> Option<HostId> {
        let host = self
            .operations
            .values()
            .find_map(|operation| UpgradeProgress::of(operation)?.host)?;
        (host.stage <= HostStage::Switch).then_some(host.name)
    }

    /// The record with a store key, even if it is corrupt.
    pub fn record(&self, key: &str) -> Option<&Record> {
        self.by_key.get(key).map(Arc::as_ref)
    }

    pub(super) fn shared_record(&self, key: &str) -> Option<Arc<Record>> {
        self.by_key.get(key).cloned()
    }

    /// The records whose key starts with `prefix`, ascending. Corrupt ones are included.
    pub fn records<'a>(&'a self, prefix: &str) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.scan(prefix.to_owned(), "")
    }

    /// The records under a prefix of store keys or index keys, from the key `prefix + first` on.
    fn scan<'a>(
        &'a self,
        prefix: String,
        first: &str,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        let map = if index::is_index_key(&prefix) {
            &self.by_index_key
        } else {
            &self.by_key
        };

        map.iter_from(&format!("{prefix}{first}"))
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, record)| &**record)
    }

    fn objects_under<K: Kind>(&self, prefix: &str) -> Objects<'_, K> {
        let objects: Vec<_> = self
            .records(prefix)
            .filter_map(Record::object::<K>)
            .collect();
        objects.into_iter()
    }

    fn documents_under(&self, prefix: &str) -> Documents<'_> {
        let documents: Vec<_> = self.records(prefix).filter_map(Record::document).collect();
        documents.into_iter()
    }

    /// A resource of kind `K`, unless it is missing or corrupt.
    pub fn get<K: Kind>(&self, id: &str) -> Option<&Object<K>> {
        self.record(&K::key(id))?.object()
    }

    /// Returns all resources of kind `K` in this snapshot, ascending by id. Corrupt resources are omitted.
    pub fn list<K: Kind>(&self) -> Objects<'_, K> {
        self.objects_under(&K::key(""))
    }

    /// The resources of kind `K` in the subtree of `scope`, which includes the resource that defines the scope.
    pub fn list_in<K: Kind>(&self, scope: &Scope) -> Objects<'_, K> {
        self.objects_under(&index::within(scope, K::PLURAL))
    }

    /// Returns the resources of the kind `plural` in `scope` and the scopes below it, as untyped documents. See
    /// [`Self::list_in`].
    pub fn documents_in(&self, plural: &str, scope: &Scope) -> Documents<'_> {
        self.documents_under(&index::within(scope, plural))
    }

    /// Returns a kind's records in the subtree of `scope` whose id is greater than `after`, in ascending order. Corrupt
    /// records belong to the platform scope.
    pub fn records_after<'a>(
        &'a self,
        plural: &str,
        scope: &Scope,
        after: &str,
    ) -> impl Iterator<Item = &'a Record> + use<'a> {
        self.scan(index::within(scope, plural), &format!("{after}\0"))
    }

    /// Returns the resources of kind `K` that refer to, or are owned by, the resource with the store key `target`, such
    /// as the units of an application. See [`Self::dependents`].
    pub fn referring<K: Kind>(&self, target: &str) -> Objects<'_, K> {
        self.objects_under(&(index::dependents(target) + &K::key("")))
    }

    /// A resource of any kind, unless it is missing or corrupt.
    pub fn document(&self, plural: &str, id: &str) -> Option<&Document> {
        self.record(&format!("{plural}/{id}"))?.document()
    }

    /// Returns all resources of the kind `plural` as untyped documents. Corrupt resources are omitted.
    pub fn documents(&self, plural: &str) -> Documents<'_> {
        self.documents_under(&format!("{plural}/"))
    }

    /// Returns the resources that refer to, or are owned by, the resource with the store key `target`.
    pub fn dependents(&self, target: &str) -> Documents<'_> {
        self.documents_under(&index::dependents(target))
    }

    /// The records that differ from those of an earlier snapshot, ascending by key.
    pub fn changes_since(&self, older: &Self) -> Vec<Change> {
        let change = |key: &String| Change {
            key: key.clone(),
            old: older.shared_record(key),
            new: self.shared_record(key),
        };
        self.by_key
            .changed_keys(&older.by_key)
            .into_iter()
            .map(change)
            .collect()
    }

    pub(super) fn has_same_records(&self, other: &Self) -> bool {
        self.by_key.is_same(&other.by_key)
    }

    /// Whether an environment is in the DMZ. Its zone cannot change.
    pub fn is_in_dmz(&self, environment: &Scope) -> bool {
        self.is_in_zone(environment, DMZ)
    }

    /// Whether an environment is in the zone with this name. False if the environment is missing or unreadable.
    pub fn is_in_zone(&self, environment: &Scope, zone: &str) -> bool {
        let record = environment
            .key()
            .and_then(|key| self.record(&key)?.document());
        record.is_some_and(|record| record.spec["zone"] == zone)
    }

    /// The hostnames under which clients reach the gateways, for the gateways' certificates: the DNS names of
    /// applications and the hostnames of published APIs. With `is_dmz`, applications outside the DMZ are left out.
    pub fn dns_names(&self, is_dmz: bool) -> BTreeSet<String> {
        let owned = self
            .applications
            .values()
            .filter(|application| !is_dmz || self.is_in_dmz(application.scope()))
            .flat_map(|application| application.spec.dns_names());
        let published = self
            .apis
            .values()
            .filter_map(|api| api.spec.hostname.clone());

        owned.chain(published).collect()
    }

    /// The record of the platform's settings, even if it is corrupt; `None` until the first manifest is applied.
    pub fn settings_record(&self) -> Option<&Record> {
        self.records(&SettingsSpec::key("")).next()
    }

    /// Whether the settings exist but cannot be decoded, so that [`Self::settings`] is only a guess.
    pub fn has_corrupt_settings(&self) -> bool {
        self.settings_record()
            .is_some_and(|record| record.object::<SettingsSpec>().is_none())
    }

    /// Returns the platform's settings. Returns the defaults if no settings are stored, and the most cautious settings
    /// if the stored record is corrupt.
    pub fn settings(&self) -> &SettingsSpec {
        static DEFAULT: LazyLock<SettingsSpec> = LazyLock::new(SettingsSpec::default);
        static CAUTIOUS: LazyLock<SettingsSpec> = LazyLock::new(|| SettingsSpec {
            production: true,
            approve_moves: true,
            timing: TimingProfile::MAX,
            ..SettingsSpec::default()
        });

        match self.settings_record().map(Record::object::<SettingsSpec>) {
            Some(Some(settings)) => &settings.spec,
            Some(None) => &CAUTIOUS,
            None => &DEFAULT,
        }
    }

    /// Returns the timing profile in the platform's settings, which is a named set of lease durations and timeouts.
    pub fn timing(&self) -> TimingProfile {
        self.settings().timing
    }

    /// Iterates over the specs of the hosts that run a control server.
    pub fn control_hosts(&self) -> impl Iterator<Item = &HostSpec> {
        self.hosts
            .values()
            .map(|host| &host.spec)
            .filter(|host| host.control)
    }

    /// Updates the snapshot with a batch of writes and deletions from the store's watch, and advances the snapshot to
    /// the batch's revision.
    pub(super) fn apply(&mut self, kinds: &Registry, batch: &Batch) {
        for event in &batch.events {
            match event {
                Event::Put(entry) => self.update(kinds, &entry.key, Some(entry)),
                Event::Delete { key } => self.update(kinds, key, None),
            }
        }
        self.revision = batch.revision;
    }

    /// Brings the snapshot in line with a listing of the whole store, changing only the records that differ.
    pub(super) fn replace_all(&mut self, kinds: &Registry, listing: &Listing) {
        let listed: BTreeSet<&String> = listing.entries.iter().map(|entry| &entry.key).collect();
        let before = self.by_key.clone();
        for key in before.keys().filter(|key| !listed.contains(key)) {
            self.update(kinds, key, None);
        }

        self.barrier = Revision(0);
        for entry in &listing.entries {
            if before
                .get(&entry.key)
                .is_none_or(|record| record.entry != *entry)
            {
                self.update(kinds, &entry.key, Some(entry));
            }
        }
        self.revision = listing.revision;
    }

    fn update(&mut self, kinds: &Registry, key: &str, entry: Option<&Entry>) {
        if key == BARRIER_KEY {
            self.barrier = entry.map_or(Revision(0), |entry| entry.revision);
        }
        if !is_cached(kinds, key) {
            return;
        }

        if let Some(old) = self.shared_record(key) {
            self.by_key.remove(key);
            for index_key in &old.index_keys {
                self.by_index_key.remove(index_key);
            }
        }

        if let Some(entry) = entry {
            let record = Record::new(kinds, entry.clone());
            for index_key in &record.index_keys {
                self.by_index_key
                    .insert(index_key.clone(), Arc::clone(&record));
            }
            self.by_key.insert(key.to_owned(), record);
        }

        self.unreadable.remove(key);
        let view_error = self
            .update_views(key, entry)
            .err()
            .map(|error| error.to_string());
        if let Some(error) = self
            .record(key)
            .and_then(|record| record.error.clone().or(view_error))
        {
            tracing::error!(key, error, "a record is unreadable");
            self.unreadable.insert(key.to_owned(), error);
        }
    }

    fn update_views(&mut self, key: &str, entry: Option<&Entry>) -> Result {
        match key.split_once('/') {
            Some((DataCenterSpec::PLURAL, name)) => {
                replace(&mut self.datacenters, name.parse()?, entry)?;
            }
            Some((HostSpec::PLURAL, name)) => replace(&mut self.hosts, name.parse()?, entry)?,
            Some((REVOKED_HOSTS, name)) => drop(self.revoked_hosts.insert(name.parse()?)),
            Some((ApplicationSpec::PLURAL, name)) => {
                replace(&mut self.applications, name.parse()?, entry)?;
            }
            Some((UnitSpec::PLURAL, name)) => replace(&mut self.units, name.parse()?, entry)?,
            Some((DurableCacheSpec::PLURAL, name)) => {
                replace(&mut self.caches, name.parse()?, entry)?;
            }
            Some((TlsCertificateSpec::PLURAL, name)) => {
                replace(&mut self.certificates, name.parse()?, entry)?;
            }
            Some((ApiSpec::PLURAL, name)) => {
                replace(&mut self.apis, name.to_owned(), entry)?;
                if let Some(api) = self.apis.get_mut(&name.to_owned()) {
                    api.spec.openapi = None;
                }
            }
            Some((SubscriptionSpec::PLURAL, name)) => {
                replace(&mut self.subscriptions, name.to_owned(), entry)?;
            }
            Some((TrafficPolicySpec::PLURAL, name)) => {
                replace(&mut self.traffic_policies, name.to_owned(), entry)?;
            }
            Some((EXTERNAL_SYSTEMS, name)) => {
                self.backends.remove(name);
                let system = entry
                    .map(parse::<Document>)
                    .transpose()?
                    .filter(|document| document.metadata.deleted_at.is_none());
                if let Some(ExternalSystem {
                    address,
                    backend:
                        Some(BackendSpec {
                            port,
                            prefixes,
                            legacy_of,
                            ca,
                            ..
                        }),
                }) = system
                    .map(|system| serde_json::from_value(system.spec))
                    .transpose()?
                {
                    self.backends.insert(
                        name.to_owned(),
                        BackendRoute {
                            address: (address, port).into(),
                            prefixes,
                            legacy_of,
                            ca,
                        },
                    );
                }
            }
            Some((OperationSpec::PLURAL, name)) => {
                let id: OperationId = name.parse()?;
                replace(&mut self.operations, id.clone(), entry)?;
                if self
                    .operations
                    .get(&id)
                    .is_some_and(|operation| operation.status.state.is_finished())
                {
                    self.operations.remove(&id);
                }
            }
            Some(_) if key.starts_with(USERS_PREFIX) => {
                // Only to report a corrupt record as unreadable.
                entry.map(parse::<serde::de::IgnoredAny>).transpose()?;
            }
            None if key == PLATFORM_VERSION_KEY => {
                self.platform_version = entry.map(parse).transpose()?;
            }
            None if key == RESTORE_KEY => {
                self.restored = entry.map(parse).transpose()?;
            }
            _ => {}
        }
        Ok(())
    }
}

/// The part of an external system's spec that routing needs.
#[derive(Deserialize)]
struct ExternalSystem {
    address: IpAddr,
    backend: Option<BackendSpec>,
}

fn parse<T: DeserializeOwned>(entry: &Entry) -> serde_json::Result<T> {
    serde_json::from_slice(&entry.value)
}

fn replace<I: Ord, K: Kind>(
    map: &mut SharedMap<I, Object<K>>,
    id: I,
    entry: Option<&Entry>,
) -> Result {
    map.remove(&id);
    if let Some(entry) = entry {
        map.insert(id, resources::decode(entry)?);
    }
    Ok(())
}
