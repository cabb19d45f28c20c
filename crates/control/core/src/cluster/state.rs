//! [`Cluster`]: the context of every controller.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use axum::http::Extensions;
use dujiang_api::host::Host;
use dujiang_api::protocol::report::GatewayReport;
use dujiang_api::{Document, DynKind, Kind, Object, Registry};
use dujiang_routing::RoutingTable;
use dujiang_service::{build, lock};
use dujiang_store::fenced::Fenced;
use dujiang_store::versioned::{RecordTypes, VersionedStore};
use dujiang_store::{Entry, Resources, Store, Txn, TxnOutcome, resources};
use dujiang_types::ids::check_name;
use dujiang_types::version::{Build, Feature};
use dujiang_types::{Code, DcId, HostId, Revision, UnitId};
use dujiang_unit::Timing;
use dujiang_unit::controller::ControllerState;
use dujiang_unit::singleton_lease::SingletonLease;
use jiff::Timestamp;
use tokio::sync::watch;

use super::cell::UnitCell;
use super::clock::Clock;
use super::events::Events;
use super::leader::{Leader, ms_between};
use super::metrics::Metrics;
use super::observed::Observed;
use super::routing::{routing_table, update_table};
use crate::cache::{Cache, ResourceCache, TransactionalStore};
use crate::codec;
use crate::error::{ApiError, ApiResult, rejected};

/// How often the version of an unchanged routing table is advanced. This bounds how long a gateway that watches another
/// server can appear to have outdated routes.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(1);

/// A function that adds a layer around the control store, for example to audit writes. The store that it receives
/// accepts writes only while this server is the leader.
type Layer<'a> = &'a (dyn Fn(Arc<dyn Store>) -> Arc<dyn Store> + Sync);

/// Direct access to the control store, without the check for leadership, transactions and auditing. Every server has
/// this value as an extension.
///
/// Records are returned exactly as stored, which suits backups. Read and write resources through `Cluster::versioned`
/// instead.
#[derive(Debug, Clone)]
pub struct UnfencedStore(pub Arc<dyn Store>);

/// Where this control server runs. Every server has it as an extension.
#[derive(Debug, Clone)]
pub struct LocalServer {
    /// The address on which this control server accepts API connections over mutual TLS.
    pub address: SocketAddr,
    /// The server's data center; `None` for the only server of an embedded store.
    pub dc: Option<DcId>,
}

/// What a control server knows about the platform, and its means to change that.
#[derive(Debug)]
pub struct Cluster {
    /// Typed reads and writes of resources in the control store. Writes succeed only while this server is the leader,
    /// and are audited within a request.
    pub resources: Resources,
    /// The lowest layer of the store behind `resources`. This layer converts records between format versions.
    pub versioned: Arc<VersionedStore>,
    /// The registry of all resource kinds that this server knows.
    pub kinds: Registry,
    /// The mailbox that wakes this server's controllers when a host reports, or when other code asks them to reconcile
    /// a key.
    pub events: Events,
    /// The source of wall-clock and monotonic time for controllers, workflows and leases. Tests can replace it with a
    /// paused clock.
    pub clock: Clock,
    /// The indexed cache of all resources.
    pub cache: Cache,
    /// The Prometheus counters and gauges of this control server.
    pub metrics: Metrics,
    /// This server's view of the leader election, which says whether this server leads and in which term.
    pub leader: Arc<Leader>,
    table: watch::Sender<Arc<RoutingTable>>,
    /// The routing table's version when it last really changed. The table's own version can be higher, because it is
    /// also advanced periodically without a change.
    routes_changed: Mutex<Revision>,
    started: Instant,
    observed: Mutex<Observed>,
    units: Mutex<BTreeMap<UnitId, Arc<UnitCell>>>,
    singleton_leases: Mutex<BTreeMap<String, SingletonLease>>,
    extensions: Extensions,
    this: Weak<Self>,
}

impl Cluster {
    /// Creates the cluster state, and fills its cache from the store. `name` identifies this server in the election.
    ///
    /// Three optional values in `extensions` are used here: a [`Clock`] replaces the system's clock, a `Build` replaces
    /// the process's own build, and `RecordTypes` lists further records that are versioned along with the resources.
    pub async fn load(
        store: Arc<dyn Store>,
        election_store: Arc<dyn Store>,
        layer: Layer<'_>,
        name: String,
        kinds: Registry,
        extensions: Extensions,
    ) -> dujiang_store::Result<Arc<Self>> {
        let clock = extensions.get::<Clock>().cloned().unwrap_or_default();
        assert!(
            !(clock.is_paused() && store.is_shared()),
            "an election needs the system clock"
        );

        let build = *extensions.get::<Build>().unwrap_or(build::current());
        let record_types = extensions.get::<RecordTypes>().cloned().unwrap_or_default();
        let versioned = Arc::new(VersionedStore::open(store, build, &kinds, record_types).await?);

        let started = clock.instant();
        let leader = Leader::new(election_store, name, started);
        let election = Arc::clone(&leader);
        let fenced: Arc<dyn Store> = Arc::new(Fenced::new(versioned.clone(), move || {
            election.fencing_token()
        }));

        let election = Arc::clone(&leader);
        let term = Box::new(move || election.term());
        let cache = Cache::load(Arc::clone(&fenced), kinds.clone(), term).await?;
        let store = TransactionalStore::new(layer(fenced), cache.clone());

        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            resources: Resources::new(Arc::new(store)),
            table: watch::Sender::new(Arc::new(routing_table(&cache.unguarded_snapshot()))),
            routes_changed: Mutex::new(cache.unguarded_snapshot().revision),
            events: Events::default(),
            metrics: Metrics::default(),
            observed: Mutex::default(),
            units: Mutex::default(),
            singleton_leases: Mutex::default(),
            versioned,
            kinds,
            clock,
            cache,
            leader,
            started,
            extensions,
        }))
    }

    /// Keeps the cache and the routing table current. Returns only after a lasting store failure.
    pub async fn follow_store(self: Arc<Self>) -> dujiang_store::Error {
        let update_routes = |old: &ResourceCache, new: &ResourceCache| {
            self.table.send_if_modified(|table| {
                let is_changed = update_table(table, old, new);
                if is_changed {
                    *lock(&self.routes_changed) = table.version;
                }
                is_changed
            });
        };

        tokio::select! {
            error = self.cache.follow(&update_routes) => error,
            never = self.send_bookmarks(), if self.store().is_shared() => match never {},
        }
    }

    /// Advances the version of an unchanged table to the cache's revision, like the bookmark of a Kubernetes watch.
    ///
    /// Servers start at different revisions and apply changes in different batches, so they give the same routes different
    /// versions. Without bookmarks, a gateway that watches one server might never reach the version that another waits for.
    async fn send_bookmarks(&self) -> ! {
        loop {
            tokio::time::sleep(BOOKMARK_INTERVAL).await;

            let revision = self.cache.unguarded_snapshot().revision;
            self.table.send_if_modified(|table| {
                let is_behind = table.version < revision;
                if is_behind {
                    Arc::make_mut(table).version = revision;
                }
                is_behind
            });
        }
    }

    /// Returns the shared value of type `T` that was registered with `Extensions::state` when the server started.
    /// Panics if there is none.
    pub fn extension<T: Send + Sync + 'static>(&self) -> &T {
        self.extensions
            .get()
            .unwrap_or_else(|| panic!("{} is not registered", std::any::type_name::<T>()))
    }

    /// An owned reference, for work that outlives the current call.
    pub fn handle(&self) -> Arc<Self> {
        self.this
            .upgrade()
            .expect("a cluster is only ever borrowed from its Arc")
    }

    /// Returns this control server's API address and data center.
    pub fn local_server(&self) -> &LocalServer {
        self.extension()
    }

    /// The control store as untyped keys and values, for records that are not resources. As with [`Self::resources`],
    /// writes succeed only on the leader, and are audited within a request.
    pub fn store(&self) -> &Arc<dyn Store> {
        self.resources.store()
    }

    /// The kind with this plural, or a 404 error.
    pub fn kind(&self, plural: &str) -> ApiResult<&DynKind> {
        let unknown = || format!("{plural:?} is not a resource kind; see /v1/api-resources");
        self.kinds
            .get(plural)
            .ok_or_else(|| ApiError::new(Code::RouteUnknown, unknown()))
    }

    /// Reads the undecoded store entry of the resource `plural/name`. Returns `None` if the resource does not exist or
    /// `name` is not a valid name.
    pub async fn entry(&self, plural: &str, name: &str) -> ApiResult<Option<Entry>> {
        if check_name(name).is_err() {
            return Ok(None);
        }
        Ok(self.store().get(&format!("{plural}/{name}")).await?)
    }

    /// Reads a resource of any kind. A corrupt record is returned as a placeholder, so that the resource can still be
    /// authorized and deleted.
    pub async fn document(&self, kind: &DynKind, name: &str) -> ApiResult<Option<Document>> {
        let decode = |entry: Entry| {
            codec::document(&entry)
                .unwrap_or_else(|_| kind.placeholder(name).with_revision(entry.revision))
        };
        Ok(self.entry(&kind.info.plural, name).await?.map(decode))
    }

    /// Reads all readable resources of the kinds in `plurals`. If `tenant` is given, the resources of other tenants are
    /// omitted.
    pub async fn documents(
        &self,
        plurals: &[&str],
        tenant: Option<&str>,
    ) -> ApiResult<Vec<Document>> {
        let reader = self.cache.read().await?;
        let is_selected = |document: &&Document| {
            tenant.is_none_or(|tenant| {
                document
                    .inner_scope()
                    .tenant()
                    .is_none_or(|owner| owner == tenant)
            })
        };

        let documents = plurals.iter().flat_map(|plural| reader.documents(plural));
        Ok(documents.filter(is_selected).cloned().collect())
    }

    /// Reads a resource, or fails with 404.
    pub async fn require<K: Kind>(&self, name: &str) -> ApiResult<Object<K>> {
        let entry = self.entry(K::PLURAL, name).await?;
        Ok(resources::decode(
            &entry.ok_or_else(|| ApiError::not_found(K::KIND, name))?,
        )?)
    }

    /// Commits a transaction and returns its revision, or fails with 412 if one of its checks fails. Before returning,
    /// waits a limited time for the cache to include the write. If the store does not answer, the error says that the
    /// outcome is unknown.
    pub async fn commit(&self, txn: Txn) -> ApiResult<Revision> {
        match self
            .store()
            .transact(txn)
            .await
            .map_err(|error| ApiError::of_write(&error))?
        {
            TxnOutcome::Committed(revision) => {
                // The write is durable even if the watch lags, and transactions wait for it themselves.
                let _ = self.cache.reach(revision).await;
                Ok(revision)
            }
            TxnOutcome::Conflict { key, .. } => Err(ApiError::new(
                Code::RevisionConflict,
                format!("{key} was modified concurrently; try again"),
            )),
        }
    }

    /// Writes a resource, and returns the resource with its new revision. Fails if the stored resource has changed
    /// since it was read.
    pub async fn save<K: Kind>(&self, resource: Object<K>) -> ApiResult<Object<K>> {
        let mut txn = Txn::new();
        txn.save(&resource)?;
        Ok(resource.with_revision(self.commit(txn).await?))
    }

    /// Returns the current wall-clock time from [`Self::clock`], which tests can replace.
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Milliseconds since startup. The clock may stop during suspend, which only lengthens waits for lease expiry.
    pub fn now_ms(&self) -> u64 {
        ms_between(self.started, self.clock.instant())
    }

    /// Returns how many milliseconds have passed since the instant `at`, such as the arrival of a report.
    pub fn age_ms(&self, at: Instant) -> u64 {
        self.now_ms().saturating_sub(ms_between(self.started, at))
    }

    /// The cached resources. They may be stale, and no transaction records what is read from them, so a write that is
    /// based on them must check revisions. [`Cache::read`] and [`Cache::reader`] give the guarded form.
    pub fn unguarded_snapshot(&self) -> Arc<ResourceCache> {
        self.cache.unguarded_snapshot()
    }

    /// Returns the timeouts of the platform's timing profile. A unit uses the profile in its own status instead.
    pub fn timing(&self) -> Timing {
        Timing::of(self.unguarded_snapshot().timing())
    }

    /// Fails with status 409 during an upgrade of the platform from a version that lacks `feature`.
    pub fn check_feature(&self, feature: Feature) -> ApiResult<()> {
        match &self.unguarded_snapshot().platform_version {
            Some(version) => version.check_feature(feature).map_err(rejected),
            None => Ok(()),
        }
    }

    /// Whether a host's agent has reported to this server recently enough for the platform's timing profile. False if
    /// the agent has never reported.
    pub fn is_reporting(&self, host: &HostId) -> bool {
        self.observed()
            .agents
            .get(host)
            .is_some_and(|seen| self.age_ms(seen.at) <= self.timing().fresh_ms)
    }

    /// Lists all hosts except witnesses in the order in which this server should try them: reporting hosts before
    /// silent ones, and within each group this server's data center first.
    pub fn hosts_nearest_first(&self) -> Vec<Host> {
        let cache = self.unguarded_snapshot();
        let mut all = Vec::from_iter(&cache.hosts);
        all.retain(|(_, host)| !host.spec.witness);
        all.sort_by_key(|(name, host)| {
            (
                !self.is_reporting(name),
                Some(&host.spec.dc) != self.local_server().dc.as_ref(),
            )
        });

        all.into_iter().map(|(_, host)| host.clone()).collect()
    }

    /// Locks and returns the latest reports of all agents and gateways. Release the guard quickly, because lease
    /// renewals need the same lock.
    pub fn observed(&self) -> MutexGuard<'_, Observed> {
        lock(&self.observed)
    }

    /// Returns the in-memory state that orders a unit's lease grants and writes, and creates that state on first use.
    /// Call this only for existing units, to bound memory.
    pub fn unit(&self, unit: &UnitId) -> Arc<UnitCell> {
        let create = || Arc::new(UnitCell::new(ControllerState::new(self.now_ms())));
        Arc::clone(lock(&self.units).entry(unit.clone()).or_insert_with(create))
    }

    /// Locks and returns the singleton leases that this server may grant, by application UID. The singleton controller
    /// adds and ends them. Release the guard quickly, because lease renewals need the same lock.
    pub fn singleton_leases(&self) -> MutexGuard<'_, BTreeMap<String, SingletonLease>> {
        lock(&self.singleton_leases)
    }

    /// Stores a gateway's report, adds its response counts to the units' health data, and wakes the controllers.
    ///
    /// The caller must have checked that `host` exists, because this method stores the report of any host.
    pub fn record_gateway_report(&self, host: &HostId, report: GatewayReport) {
        let cache = self.unguarded_snapshot();
        let mut observed = self.observed();
        observed.count_responses(host, &report, &cache, self.now_ms());
        observed.gateway(host.clone(), report, self.clock.instant());
        drop(observed);

        self.events.gateway_reported(host);
    }

    /// Returns a receiver that holds the current routing table, and signals each newer version.
    pub fn routing_tables(&self) -> watch::Receiver<Arc<RoutingTable>> {
        self.table.subscribe()
    }

    /// Returns the version of the routing table at its last real change. A gateway with this version or a later version
    /// has the routes of [`Self::unguarded_snapshot`].
    pub fn routing_version(&self) -> Revision {
        *lock(&self.routes_changed)
    }

    /// Frees the in-memory lease and controller state of the units that no longer exist in `cache`.
    pub fn retain_units(&self, cache: &ResourceCache) {
        lock(&self.units).retain(|unit, _| cache.units.contains_key(unit));
    }

    /// Replaces the in-memory state of every unit before this server campaigns to become the leader. The new state
    /// assumes that the previous leader's leases may still be valid.
    pub(crate) fn reset_units(&self) {
        let previous = self.leader.previous_term();
        let create = || {
            Arc::new(UnitCell::new(ControllerState::after(
                previous.clone(),
                self.now_ms(),
            )))
        };
        *lock(&self.units) = self
            .unguarded_snapshot()
            .units
            .keys()
            .map(|unit| (unit.clone(), create()))
            .collect();
    }
}
