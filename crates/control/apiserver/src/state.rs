//! State shared by all request handlers: the cluster's, plus credentials, policies and connections.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use dujiang_api::Registry;
use dujiang_api::host::Host;
use dujiang_api::status::StoreView;
use dujiang_cluster::Cluster;
use dujiang_pki::{
    AllowedPeers, CertificateAuthority, Identity, KeyName, KeyStore, Role, http_client,
};
use dujiang_store::{Layered, Store};
use dujiang_types::versioned_secret::VersionedSecret;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::audit::{AuditLog, Audited};
use crate::authn::limits::Limits;
use crate::authn::oidc::OidcClient;
use crate::authn::passwords::Hasher;
use crate::error::Error;
use crate::policies::PolicyLoader;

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
    /// The root keys, which follow rotations.
    pub keys: KeyStore,
}

impl Trust {
    /// The CA of platform processes and operators, as of now.
    pub fn ca(&self) -> Arc<CertificateAuthority> {
        self.keys.platform_ca()
    }

    /// All versions of the platform secret, as of now.
    pub fn secret(&self) -> VersionedSecret {
        self.keys.current().secret(KeyName::PlatformSecret)
    }

    /// The server's identity as an etcd client.
    pub fn store_identity(&self) -> Result<Identity, Error> {
        Ok(Identity::from_keys(
            &self.keys,
            KeyName::StoreCa,
            self.identity.name(),
            &[],
        )?)
    }
}

/// The handle that handlers and tasks receive.
pub type App = Arc<ServerState>;

/// State of a running server.
#[derive(Debug)]
pub struct ServerState {
    /// The part that controllers get. Its fields and methods are also available directly.
    pub cluster: Arc<Cluster>,
    /// Credentials and access configuration.
    pub trust: Trust,
    /// Authorization policies.
    pub policies: PolicyLoader,
    /// Address of the mTLS listener.
    pub address: SocketAddr,
    /// The runtime of everything that must stay off the lease thread.
    pub(crate) workers: Handle,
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
        let audit_log = Arc::new(AuditLog::new(Arc::clone(&store)));
        let audited = |store: Arc<dyn Store>| -> Arc<dyn Store> {
            Arc::new(Layered(Audited {
                store,
                audit_log: Arc::clone(&audit_log),
            }))
        };
        let cluster =
            Cluster::load(store, election_store, &audited, name, kinds, extensions).await?;
        let client = |role| http_client(&trust.identity, AllowedPeers::roles(&[role]));

        Ok(Arc::new(Self {
            policies: PolicyLoader::new(cluster.cache.watch()),
            cluster,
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
            oidc: OidcClient::new(trust.identity.clone()),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            closing: watch::Sender::new(false),
            size: watch::Sender::new(None),
            status_json: watch::Sender::new(Arc::from("")),
            hasher: Hasher::default(),
            limits: Limits::default(),
            workers: Handle::current(),
            trust,
            address,
            audit_log,
        }))
    }

    /// All hosts with a gateway, starting with the reporting ones in this server's data center.
    pub fn hosts_nearest_first(&self) -> Vec<Host> {
        let cache = self.cache();
        let mut all = Vec::from_iter(&cache.hosts);
        all.retain(|(_, host)| !host.spec.witness);
        all.sort_by_key(|(name, host)| {
            (
                !self.is_reporting(name),
                Some(&host.spec.dc) != self.trust.identity.name().dc(),
            )
        });

        all.into_iter().map(|(_, host)| host.clone()).collect()
    }
}

impl Deref for ServerState {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
