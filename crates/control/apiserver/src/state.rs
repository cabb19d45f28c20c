//! The state of the API server's own handlers: the shared cluster state, plus the root keys and everything that signing
//! in needs.

use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use axum::http::Extensions;
use dujiang_api::Registry;
use dujiang_control_core::cluster::LocalServer;
use dujiang_control_core::keys::PublicKeySource;
use dujiang_control_core::proxy::Clients;
use dujiang_control_core::stream::Streams;
use dujiang_control_core::{Cluster, policies};
use dujiang_pki::{
    AllowedPeers, CertificateAuthority, Identity, KeyName, KeyStore, Role, http_client,
};
use dujiang_store::{Layered, Store};
use dujiang_types::versioned_secret::VersionedSecret;
use jiff::Timestamp;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::audit::{AuditLog, Audited};
use crate::authn::certificate_expiry::CertificateExpiries;
use crate::authn::deleted_users;
use crate::authn::limits::Limits;
use crate::authn::oidc::OidcClient;
use crate::authn::passwords::Hasher;
use crate::error::Error;
use crate::keys::KeyCustody;
use crate::operations::OperatorCa;
use crate::security::siem::ClientIdentity;

/// The TLS identity of an API server, and the root keys with which it issues certificates and derives passwords.
#[derive(Debug, Clone)]
pub struct Trust {
    /// The server's own certificate and key.
    pub identity: Identity,
    /// The platform's root keys. The key store always provides the current keys, also after a rotation.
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

    /// Adds the capabilities derived from the server's credentials to `extensions`: HTTP clients and public keys for
    /// all services, and key access for the built-in workflows and controllers.
    fn grant_capabilities(&self, extensions: &mut Extensions) -> Result<(), Error> {
        let client = |role| http_client(&self.identity, AllowedPeers::roles(&[role]));
        let clients = Clients::new(
            client(Role::Control)?,
            client(Role::Telemetry)?,
            client(Role::Agent)?,
        );

        extensions.insert(clients.map_err(Error::Client)?);
        extensions.insert(PublicKeySource::new(self.keys.clone()));
        extensions.insert(OperatorCa::new(self.keys.clone()));
        extensions.insert(KeyCustody::new(self.keys.clone(), Handle::current()));
        Ok(())
    }

    /// Returns the TLS identity with which this server connects to etcd. Its certificate comes from the store's own CA.
    pub fn store_identity(&self) -> Result<Identity, Error> {
        Ok(Identity::from_keys(
            &self.keys,
            KeyName::StoreCa,
            self.identity.name(),
            &[],
        )?)
    }
}

/// The handle that the API server's own handlers receive. Services, workflows and controllers get only the [`Cluster`].
pub type App = Arc<ServerState>;

/// Everything that a running API server's own handlers need: the shared cluster state, the root keys, the audit log and
/// the means to sign users in.
#[derive(Debug)]
pub struct ServerState {
    /// The state that is shared with services. Its fields and methods are also available directly on the server state.
    pub cluster: Arc<Cluster>,
    /// The server's TLS identity and the platform's root keys.
    pub trust: Trust,
    /// The address on which this server accepts API connections over mutual TLS.
    pub address: SocketAddr,
    /// The runtime for request handlers and other slow work. Such work must stay off the lease thread, which renews the
    /// leases of primaries.
    pub(crate) workers: Handle,
    pub(crate) closing: watch::Sender<bool>,
    pub(crate) audit_log: Arc<AuditLog>,
    pub(crate) hasher: Hasher,
    pub(crate) limits: Limits,
    pub(crate) oidc: OidcClient,
}

impl ServerState {
    /// Creates the server's state, and fills the resource cache from the store before any request is served.
    pub(crate) async fn load(
        store: Arc<dyn Store>,
        election_store: Arc<dyn Store>,
        name: String,
        address: SocketAddr,
        trust: Trust,
        kinds: Registry,
        mut extensions: Extensions,
    ) -> Result<App, Error> {
        let audit_log = Arc::new(AuditLog::new(Arc::clone(&store)));
        let audited = |store: Arc<dyn Store>| -> Arc<dyn Store> {
            Arc::new(Layered(Audited {
                store,
                audit_log: Arc::clone(&audit_log),
            }))
        };

        let closing = watch::Sender::new(false);
        let hasher = Hasher::default();
        extensions.insert(Arc::clone(&audit_log));
        extensions.insert(Arc::new(CertificateExpiries::default()));
        extensions.insert(hasher.clone());
        extensions.insert(ClientIdentity(trust.identity.clone()));
        extensions.insert(Streams::new(closing.clone()));
        extensions.insert(LocalServer {
            address,
            dc: trust.identity.name().dc().cloned(),
        });
        trust.grant_capabilities(&mut extensions)?;

        // Audit entries have the system's time, whatever the cluster's clock is.
        extensions.insert(deleted_users::scan(&*store, Timestamp::now()).await?);
        let cluster =
            Cluster::load(store, election_store, &audited, name, kinds, extensions).await?;

        // Compile the policies now, so that the first request does not wait for them.
        policies::current(&cluster);

        Ok(Arc::new(Self {
            cluster,
            oidc: OidcClient::new(trust.identity.clone()),
            closing,
            hasher,
            limits: Limits::default(),
            workers: Handle::current(),
            trust,
            address,
            audit_log,
        }))
    }
}

impl Deref for ServerState {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
