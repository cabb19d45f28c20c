//! State shared by the agent's main loop, reporter and HTTP server.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use dujiang_api::protocol::report::InstanceReport;
use dujiang_api::storage::cache::CacheReport;
use dujiang_api::unit::rpo::HostStats;
use dujiang_assignment::StorageReport;
use dujiang_client::Client;
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_service::clock::boottime_ms;
use dujiang_service::{layout, lock};
use dujiang_types::{AppId, UnitId};
use tokio::runtime::Handle;

use crate::cache_backup::CacheAccess;
use crate::certificates::CertificateManager;
use crate::commands::Preparations;
use crate::endpoint::Endpoint;
use crate::error::AgentError;
use crate::handle::ReplicaHandle;
use crate::loaded_keys::LoadedKeys;
use crate::member::MemberHandle;
use crate::metrics::Metrics;
use crate::options::{Options, mtls_client};
use crate::outages::Outages;
use crate::runners::Builds;
use crate::singleton_leases::SingletonLeases;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) control: Client,
    /// A client for the same control servers as `control`, with separate connections that only the lease thread uses.
    reports: Client,
    /// The state of the reports to each server, by base URL.
    servers: Mutex<BTreeMap<String, Arc<Endpoint>>>,
    /// The HTTP client with which the agent asks other agents to promise not to promote their replicas.
    pub(crate) promises: reqwest::Client,
    pub(crate) certificates: Arc<CertificateManager>,
    pub(crate) loaded_keys: LoadedKeys,
    pub(crate) member: Arc<MemberHandle>,
    pub(crate) metrics: Metrics,
    pub(crate) singletons: Arc<SingletonLeases>,
    pub(crate) outages: Outages,
    pub(crate) handles: Mutex<BTreeMap<UnitId, Arc<ReplicaHandle>>>,
    /// The units that still have a data directory on this host, although they have no replica here and are not purged.
    pub(crate) unassigned_units: Mutex<Vec<UnitId>>,
    pub(crate) instances: Mutex<BTreeMap<String, InstanceReport>>,
    pub(crate) caches: Mutex<BTreeMap<AppId, CacheReport>>,
    /// How tasks reach the servers of the durable caches on this host, as the main loop has last described them.
    pub(crate) cache_access: Mutex<BTreeMap<AppId, CacheAccess>>,
    pub(crate) storage: Mutex<Option<Arc<StorageReport>>>,
    /// When the last report that the leader accepted was sent, in milliseconds of `CLOCK_BOOTTIME`. Before the first
    /// such report, the time at which the agent started.
    pub(crate) leader_seen_ms: AtomicU64,
    /// The host's latest CPU and disk statistics. The main loop collects them for the reporter, because reading them
    /// can block on the disk.
    pub(crate) host_stats: Mutex<Option<HostStats>>,
    /// Why the kernel does not divide the disk among the databases, if a tenant has a replica on the host.
    pub(crate) disk_weights_not_enforced: Mutex<Option<String>>,
    /// The Tokio runtime for all work that must not run on the lease thread.
    pub(crate) workers: Handle,
    /// Software versions by component name, such as `dujiang`. The agent reports them, so that an operation's evidence
    /// can state what was running.
    pub(crate) versions: BTreeMap<String, String>,
    /// A random ID of this run of the agent, which is sent in every report. A restarted agent has a new ID.
    pub(crate) session: String,
    /// The one-off commands of the host's tasks, as the main loop has last prepared them.
    pub(crate) commands: Mutex<Preparations>,
    pub(crate) builds: Arc<Builds>,
    /// Held by the running preflight check, until it has removed its copy.
    pub(crate) preflight: tokio::sync::Mutex<()>,
    /// True once the agent is shutting down.
    pub(crate) closing: AtomicBool,
}

impl Shared {
    pub(crate) fn new(options: Options) -> Result<Self, AgentError> {
        let client = |role| mtls_client(&options.identity, AllowedPeers::roles(&[role]));
        let control = Client::with_http(&options.control, client(Role::Control)?);

        // The lease thread has its own connections. The timeout of a report also bounds its handshake.
        let reports =
            http_client(&options.identity, AllowedPeers::roles(&[Role::Control]))?.build()?;
        Ok(Self {
            host_stats: Mutex::default(),
            disk_weights_not_enforced: Mutex::default(),
            workers: Handle::current(),
            reports: control.with_connections(reports),
            servers: Mutex::default(),
            promises: client(Role::Agent)?,
            certificates: Arc::new(CertificateManager::new(&options, control.clone())),
            loaded_keys: LoadedKeys::default(),
            member: Arc::default(),
            metrics: Metrics::default(),
            singletons: Arc::default(),
            outages: Outages::default(),
            handles: Mutex::default(),
            unassigned_units: Mutex::default(),
            instances: Mutex::default(),
            commands: Mutex::default(),
            caches: Mutex::default(),
            cache_access: Mutex::default(),
            storage: Mutex::default(),
            leader_seen_ms: AtomicU64::new(boottime_ms()),
            versions: BTreeMap::from([(
                "dujiang".to_owned(),
                dujiang_service::build::current().version.to_owned(),
            )]),
            session: uuid::Uuid::new_v4().to_string(),
            builds: Arc::new(Builds::new(
                options.dir().join("builds"),
                layout::root(&options.data).to_owned(),
                options.program.clone(),
                options.env(),
            )),
            preflight: tokio::sync::Mutex::default(),
            closing: AtomicBool::default(),
            control,
            options,
        })
    }

    /// The control servers that the agent currently knows, each with the state of the reports that are sent to it.
    pub(crate) fn servers(&self) -> Vec<Arc<Endpoint>> {
        let urls = self.control.endpoints();
        urls.into_iter().map(|url| self.server(url)).collect()
    }

    /// The state of the reports to the control server with this base URL. The state is created on first use.
    pub(crate) fn server(&self, url: String) -> Arc<Endpoint> {
        let create = |url: &String| Arc::new(Endpoint::new(self.reports.only(url.clone())));
        Arc::clone(lock(&self.servers).entry(url).or_insert_with_key(create))
    }

    pub(crate) fn handles(&self) -> BTreeMap<UnitId, Arc<ReplicaHandle>> {
        lock(&self.handles).clone()
    }

    pub(crate) fn instances(&self) -> BTreeMap<String, InstanceReport> {
        lock(&self.instances).clone()
    }

    /// Replaces the reports of the host's instances. Returns whether an instance has become ready since the previous
    /// call.
    pub(crate) fn set_instances(&self, instances: BTreeMap<String, InstanceReport>) -> bool {
        let mut current = lock(&self.instances);
        let has_become_ready = instances
            .iter()
            .any(|(name, new)| new.ready && current.get(name).is_none_or(|old| !old.ready));

        *current = instances;
        has_become_ready
    }
}
