//! State shared by the agent's main loop, reporter and HTTP server.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

use dujiang_api::protocol::report::InstanceReport;
use dujiang_api::unit::rpo::HostStats;
use dujiang_assignment::StorageReport;
use dujiang_client::Client;
use dujiang_pki::{AllowedPeers, Role, http_client};
use dujiang_service::clock::boottime_ms;
use dujiang_service::{layout, lock};
use dujiang_types::UnitId;
use hyper::upgrade::OnUpgrade;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use crate::control_plane::endpoint::ControlServers;
use crate::drill::outages::Outages;
use crate::error::AgentError;
use crate::etcd_member::MemberHandle;
use crate::instances::cache::driver::DurableCaches;
use crate::instances::commands::Preparations;
use crate::keys::certificates::CertificateManager;
use crate::keys::loaded::LoadedKeys;
use crate::metrics::Metrics;
use crate::options::{Options, mtls_client};
use crate::replica::handle::ReplicaHandle;
use crate::runners::Builds;
use crate::singleton::leases::SingletonLeases;

/// The handles through which the agent's concurrent loops reach each other.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) control: Client,
    pub(crate) servers: ControlServers,
    /// The HTTP client with which the agent asks other agents to promise not to promote their replicas.
    pub(crate) promises: reqwest::Client,
    pub(crate) certificates: Arc<CertificateManager>,
    pub(crate) loaded_keys: Arc<LoadedKeys>,
    pub(crate) member: Arc<MemberHandle>,
    pub(crate) metrics: Metrics,
    pub(crate) singletons: Arc<SingletonLeases>,
    pub(crate) outages: Outages,
    pub(crate) handles: Mutex<BTreeMap<UnitId, Arc<ReplicaHandle>>>,
    pub(crate) observed: Observed,
    pub(crate) caches: Arc<DurableCaches>,
    /// When the last report that the leader accepted was sent, in milliseconds of `CLOCK_BOOTTIME`. Before the first
    /// such report, the time at which the agent started.
    pub(crate) leader_seen_ms: Arc<AtomicU64>,
    /// The Tokio runtime for all work that must not run on the lease thread.
    pub(crate) workers: Handle,
    /// Software versions by component name, such as `dujiang`. The agent reports them, so that an operation's evidence
    /// can state what was running.
    pub(crate) versions: BTreeMap<String, String>,
    /// A random ID of this run of the agent, which is sent in every report. A restarted agent has a new ID.
    pub(crate) session: String,
    /// The one-off commands of the host's tasks, as the main loop has last prepared them.
    pub(crate) commands: Mutex<Preparations>,
    /// Where each running session takes its connections, by the ID of its task.
    pub(crate) sessions: Mutex<BTreeMap<String, mpsc::Sender<OnUpgrade>>>,
    pub(crate) builds: Arc<Builds>,
    /// Held by the running preflight check, until it has removed its copy.
    pub(crate) preflight: tokio::sync::Mutex<()>,
    /// True once the agent is shutting down.
    pub(crate) closing: AtomicBool,
}

/// What the main loop and the purge have last observed on the host. The reporters send these values, and never collect
/// them, because reading them can block on the disk.
#[derive(Debug, Default)]
pub(crate) struct Observed {
    instances: Mutex<BTreeMap<String, InstanceReport>>,
    pub(crate) storage: Mutex<Option<Arc<StorageReport>>>,
    pub(crate) host_stats: Mutex<Option<HostStats>>,
    /// Why the kernel does not divide the disk among the databases, if a tenant has a replica on the host.
    pub(crate) disk_weights_not_enforced: Mutex<Option<String>>,
    /// The units that still have a data directory on this host, although they have no replica here and are not purged.
    pub(crate) unassigned_units: Mutex<Vec<UnitId>>,
}

impl Shared {
    pub(crate) fn new(options: Options) -> Result<Self, AgentError> {
        let client = |role| mtls_client(&options.identity, AllowedPeers::roles(&[role]));
        let control = Client::with_http(&options.control, client(Role::Control)?);

        // The lease thread has its own connections. The timeout of a report also bounds its handshake.
        let reports =
            http_client(&options.identity, AllowedPeers::roles(&[Role::Control]))?.build()?;
        Ok(Self {
            workers: Handle::current(),
            servers: ControlServers::new(&control, reports),
            observed: Observed::default(),
            promises: client(Role::Agent)?,
            certificates: Arc::new(CertificateManager::new(&options, control.clone())),
            loaded_keys: Arc::default(),
            member: Arc::default(),
            metrics: Metrics::default(),
            singletons: Arc::default(),
            outages: Outages::default(),
            handles: Mutex::default(),
            commands: Mutex::default(),
            sessions: Mutex::default(),
            caches: Arc::default(),
            leader_seen_ms: Arc::new(AtomicU64::new(boottime_ms())),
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

    pub(crate) fn handles(&self) -> BTreeMap<UnitId, Arc<ReplicaHandle>> {
        lock(&self.handles).clone()
    }

    pub(crate) fn instances(&self) -> BTreeMap<String, InstanceReport> {
        lock(&self.observed.instances).clone()
    }

    /// Replaces the reports of the host's instances. Returns whether an instance has become ready since the previous
    /// call.
    pub(crate) fn set_instances(&self, instances: BTreeMap<String, InstanceReport>) -> bool {
        let mut current = lock(&self.observed.instances);
        let has_become_ready = instances
            .iter()
            .any(|(name, new)| new.ready && current.get(name).is_none_or(|old| !old.ready));

        *current = instances;
        has_become_ready
    }
}
