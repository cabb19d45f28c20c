//! State shared by all request handlers and background tasks, and their access to the store.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use axum::http::Extensions;
use dujiang_api::host::Host;
use dujiang_api::ids::check_name;
use dujiang_api::protocol::Secret;
use dujiang_api::status::StoreView;
use dujiang_api::{Code, Document, DynKind, HostId, Kind, Object, Registry, Revision, UnitId};
use dujiang_cache::{Cache, TransactionalStore};
use dujiang_pki::{AllowedPeers, CertificateAuthority, Identity, Role, TokenIssuer, http_client};
use dujiang_routing::RoutingTable;
use dujiang_service::lock;
use dujiang_store::fenced::Fenced;
use dujiang_store::{Entry, Layered, Resources, Store, Txn, TxnOutcome, resources};
use dujiang_unit::Timing;
use dujiang_unit::controller::ControllerState;
use jiff::Timestamp;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::audit::{AuditLog, Audited};
use crate::authn::limits::Limits;
use crate::authn::oidc::OidcClient;
use crate::authn::passwords::Hasher;
use crate::cache::ResourceCache;
use crate::cell::UnitCell;
use crate::clock::Clock;
use crate::codec;
use crate::error::{ApiError, ApiResult, Error};
use crate::events::Events;
use crate::leader::{Leader, ms_between};
use crate::metrics::Metrics;
use crate::observed::Observed;
use crate::policies::PolicyLoader;
use crate::routing::{next_table, routing_table};

/// Maximum number of concurrent event streams.
const STREAMS_MAX: usize = 256;
/// Concurrent event streams of platform processes: two for each of 2,000 hosts.
const MACHINE_STREAMS_MAX: usize = 4_096;
/// Longest wait for the next bytes of an agent's response.
const AGENT_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request forwarded to the leader; longer than the leader's own.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);
/// Connect timeout for collectors and gateways; short, because each data center has one.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A server's credentials and access configuration.
#[derive(Debug, Clone)]
pub struct Trust {
    /// The server's own certificate and key.
    pub identity: Identity,
    /// The CA of platform processes and operators.
    pub ca: Arc<CertificateAuthority>,
    /// The CA of etcd members and clients.
    pub store_ca: Arc<CertificateAuthority>,
    /// Signs access tokens for applications.
    pub token_issuer: Arc<TokenIssuer>,
    /// The secret from which database passwords are derived (ADR 0007).
    pub secret: Secret,
    /// The keys and settings that a joining control host receives, by path within the data directory.
    pub control_files: BTreeMap<String, Secret>,
    /// JSON file with an `OidcConfig`; it need not exist.
    pub oidc_file: PathBuf,
    /// JSON file with an `AccessSpec`; it need not exist.
    pub access_file: PathBuf,
}

impl Trust {
    /// The server's identity as an etcd client.
    pub fn store_identity(&self) -> Result<Identity, Error> {
        Ok(Identity::from_ca(
            Arc::clone(&self.store_ca),
            self.identity.name(),
            &[],
        )?)
    }
}

/// The handle that handlers and tasks receive.
pub type App = Arc<ServerState>;

/// The part of the state that controllers use.
pub type Cluster = ServerState;

/// State of a running server.
#[derive(Debug)]
pub struct ServerState {
    /// Typed access to the store. Writes are fenced by the leader's term, and audited within a request.
    pub resources: Resources,
    /// The registered kinds.
    pub kinds: Registry,
    /// Credentials and access configuration.
    pub trust: Trust,
    /// Wakes controllers.
    pub events: Events,
    /// The time source.
    pub clock: Clock,
    /// The indexed cache of all resources.
    pub cache: Cache,
    /// Process metrics.
    pub metrics: Metrics,
    /// Leader election.
    pub leader: Arc<Leader>,
    /// Authorization policies and access settings.
    pub policies: PolicyLoader,
    pub(crate) address: SocketAddr,
    /// The runtime of everything that must stay off the lease thread.
    pub(crate) workers: Handle,
    pub(crate) table: watch::Sender<Arc<RoutingTable>>,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) machine_streams: Arc<Semaphore>,
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) size: watch::Sender<Option<StoreView>>,
    pub(crate) status_json: watch::Sender<Arc<str>>,
    pub(crate) audit_log: Arc<AuditLog>,
    pub(crate) hasher: Hasher,
    pub(crate) limits: Limits,
    pub(crate) oidc: OidcClient,
    pub(crate) peers: reqwest::Client,
    pub(crate) collectors: reqwest::Client,
    pub(crate) agents: reqwest::Client,
    started: Instant,
    observed: Mutex<Observed>,
    units: Mutex<BTreeMap<UnitId, Arc<UnitCell>>>,
    extensions: Extensions,
}

impl ServerState {
    /// Fills the cache before anything is served.
    pub(crate) async fn load(
        store: Arc<dyn Store>,
        election_store: Arc<dyn Store>,
        name: String,
        address: SocketAddr,
        trust: Trust,
        kinds: Registry,
        extensions: Extensions,
    ) -> Result<App, Error> {
        let clock = extensions.get::<Clock>().cloned().unwrap_or_default();
        let started = clock.instant();
        let leader = Leader::new(election_store, name, started);
        let audit_log = Arc::new(AuditLog::new(Arc::clone(&store)));
        let election = Arc::clone(&leader);
        let fenced = Arc::new(Fenced::new(store, move || election.fencing_token()));

        let election = Arc::clone(&leader);
        let term = Box::new(move || election.term());
        let cache = Cache::load(fenced.clone(), kinds.clone(), term).await?;
        let audited = Arc::new(Layered(Audited {
            store: fenced,
            audit_log: Arc::clone(&audit_log),
        }));
        let client = |role| http_client(&trust.identity, AllowedPeers::roles(&[role]));

        Ok(Arc::new(Self {
            resources: Resources::new(Arc::new(TransactionalStore::new(audited, cache.clone()))),
            peers: client(Role::Control)?
                .timeout(FORWARD_TIMEOUT)
                .build()
                .map_err(Error::Client)?,
            collectors: client(Role::Telemetry)?
                .connect_timeout(CONNECT_TIMEOUT)
                .build()
                .map_err(Error::Client)?,
            agents: client(Role::Agent)?
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(AGENT_READ_TIMEOUT)
                .pool_max_idle_per_host(0)
                .build()
                .map_err(Error::Client)?,
            machine_streams: Arc::new(Semaphore::new(MACHINE_STREAMS_MAX)),
            oidc: OidcClient::new(trust.oidc_file.clone(), trust.identity.clone()),
            policies: PolicyLoader::new(trust.access_file.clone()),
            table: watch::Sender::new(Arc::new(routing_table(&cache.snapshot()))),
            cache,
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            closing: watch::Sender::new(false),
            size: watch::Sender::new(None),
            status_json: watch::Sender::new(Arc::from("")),
            events: Events::default(),
            clock,
            metrics: Metrics::default(),
            hasher: Hasher::default(),
            limits: Limits::default(),
            observed: Mutex::default(),
            units: Mutex::default(),
            kinds,
            workers: Handle::current(),
            trust,
            leader,
            address,
            audit_log,
            started,
            extensions,
        }))
    }

    /// A value added with `Extensions::state`. Panics if there is none.
    pub fn extension<T: Send + Sync + 'static>(&self) -> &T {
        self.extensions
            .get()
            .unwrap_or_else(|| panic!("{} is not registered", std::any::type_name::<T>()))
    }

    /// The store behind [`Self::resources`].
    pub fn store(&self) -> &Arc<dyn Store> {
        self.resources.store()
    }

    /// The kind with this plural, or a 404 error.
    pub(crate) fn kind(&self, plural: &str) -> ApiResult<&DynKind> {
        let unknown = || format!("{plural:?} is not a resource kind; see /v1/api-resources");
        self.kinds
            .get(plural)
            .ok_or_else(|| ApiError::new(Code::RouteUnknown, unknown()))
    }

    /// Reads a resource's store entry. An invalid name has none.
    pub(crate) async fn entry(&self, plural: &str, name: &str) -> ApiResult<Option<Entry>> {
        if check_name(name).is_err() {
            return Ok(None);
        }
        Ok(self.store().get(&format!("{plural}/{name}")).await?)
    }

    /// Reads a resource. A corrupt one becomes a placeholder, so that it can still be authorized and deleted.
    pub(crate) async fn document(&self, kind: &DynKind, name: &str) -> ApiResult<Option<Document>> {
        let decode = |entry: Entry| {
            codec::document(&entry)
                .unwrap_or_else(|_| kind.placeholder(name).with_revision(entry.revision))
        };
        Ok(self.entry(&kind.info.plural, name).await?.map(decode))
    }

    /// Reads all resources of some kinds, except corrupt ones and, given a `tenant`, those of other tenants.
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

    /// Commits a transaction, or fails with 412 if one of its checks fails. The cache then has the write.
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

    /// Writes a resource that is unchanged since it was read, and returns it with its new revision.
    pub async fn save<K: Kind>(&self, resource: Object<K>) -> ApiResult<Object<K>> {
        let mut txn = Txn::new();
        txn.save(&resource)?;
        Ok(resource.with_revision(self.commit(txn).await?))
    }

    /// Wall-clock time by [`Self::clock`].
    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Milliseconds since startup. The clock may stop during suspend, which only lengthens waits for lease expiry.
    pub fn now_ms(&self) -> u64 {
        ms_between(self.started, self.clock.instant())
    }

    /// Milliseconds since `at`.
    pub fn age_ms(&self, at: Instant) -> u64 {
        self.now_ms().saturating_sub(ms_between(self.started, at))
    }

    /// The cached resources. They may be stale, so writes based on them must check revisions.
    pub fn cache(&self) -> Arc<ResourceCache> {
        self.cache.snapshot()
    }

    /// The timeouts of the platform's timing profile. A unit's own are those of the profile in its status.
    pub fn timing(&self) -> Timing {
        Timing::of(self.cache().timing())
    }

    /// All hosts, starting with the reporting ones in this server's data center.
    pub fn hosts_nearest_first(&self) -> Vec<Host> {
        let cache = self.cache();
        let mut all = Vec::from_iter(&cache.hosts);
        all.sort_by_key(|(name, host)| {
            (
                !self.is_reporting(name),
                Some(&host.spec.dc) != self.trust.identity.name().dc(),
            )
        });

        all.into_iter().map(|(_, host)| host.clone()).collect()
    }

    /// Whether the latest report of a host's agent is fresh.
    pub fn is_reporting(&self, host: &HostId) -> bool {
        self.observed()
            .agents
            .get(host)
            .is_some_and(|seen| self.age_ms(seen.at) <= self.timing().fresh_ms)
    }

    /// The latest reports.
    pub fn observed(&self) -> MutexGuard<'_, Observed> {
        lock(&self.observed)
    }

    /// A unit's in-memory state. Call it only for existing units, to bound memory.
    pub fn unit(&self, unit: &UnitId) -> Arc<UnitCell> {
        let create = || Arc::new(UnitCell::new(ControllerState::new(self.now_ms())));
        Arc::clone(lock(&self.units).entry(unit.clone()).or_insert_with(create))
    }

    /// The version of the current routing table, which is at least as new as [`Self::cache`].
    pub fn routing_version(&self) -> Revision {
        self.table.borrow().version
    }

    /// Drops the state of deleted units.
    pub fn retain_units(&self, cache: &ResourceCache) {
        lock(&self.units).retain(|unit, _| cache.units.contains_key(unit));
    }

    /// Resets all unit state for a new term, accounting for the previous leader's leases.
    pub(crate) fn reset_units(&self) {
        let previous = self.leader.previous_term();
        let create = || {
            Arc::new(UnitCell::new(ControllerState::after(
                previous.clone(),
                self.now_ms(),
            )))
        };
        *lock(&self.units) = self
            .cache()
            .units
            .keys()
            .map(|unit| (unit.clone(), create()))
            .collect();
    }

    /// Updates the routing table for a snapshot that is about to be published.
    pub(crate) fn update_routes(&self, cache: &ResourceCache) {
        let current = Arc::clone(&self.table.borrow());
        if let Some(next) = next_table(&current, cache) {
            self.table.send_replace(Arc::new(next));
        }
    }
}
