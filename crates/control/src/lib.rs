//! The control plane: the API over the store, watches, and the controllers that decide about units.
//!
//! Intent comes in through the API and is checked against everything else that is wanted; agents and gateways
//! report what they see; the controller compares the two and changes units' records by compare-and-set. It keeps
//! nothing but what is in the store: killed at any moment, the next one goes on from there.

mod api;
mod audit;
mod births;
mod cell;
mod controller;
pub mod drain;
mod dry_run;
mod error;
mod evidence;
mod examinations;
#[cfg(test)]
mod fixture;
mod leader;
mod metrics;
mod observed;
mod records;
pub mod restore;
mod retention;
mod routing;
mod server;
mod size;
mod state;
pub mod status;
mod surroundings;
mod tokens;
mod validate;
mod workbench;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dujiang_identity::{Acceptor, Authority, CertificateReloader, Expect, Identity, Role, TokenIssuer};
use dujiang_store::Store;
use dujiang_types::api::PlatformSecret;
use dujiang_unit::Timing;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

pub use api::{AccessToken, AccessTokenList, AccessTokenReply, AccessTokenRequest};
pub use api::{AuditPage, Session, Sites};
pub use api::{EvidenceLine, EvidenceList};
pub use api::{FactorOffer, FactorReply};
pub use api::{TokenList, TokenReply, TokenRequest};
pub use api::{User, UserIntent, UserList};
pub use dry_run::DryRun;
pub use error::Error;
pub use evidence::Signing;
pub use status::Status;
pub use tokens::{JoinToken, Used};
pub use workbench::policies::{AccessSpec, check_policies};
pub use workbench::provider::{ProviderSpec, SignInOffer};

use crate::error::chain;
use crate::server::Door;
use crate::state::Shared;

/// Who a control server is, and by what it lets others be.
#[derive(Debug, Clone)]
pub struct Trust {
    /// Its own identity.
    pub identity: Identity,
    /// Certifies the processes of the platform.
    pub authority: Arc<Authority>,
    /// Certifies members of the store.
    pub store_authority: Arc<Authority>,
    /// Signs access tokens for applications.
    pub token_issuer: Arc<TokenIssuer>,
    /// What an agent that joins is given: databases' passwords come from it (0007).
    pub secret: PlatformSecret,
    /// File with the [`ProviderSpec`] by which people may sign in; there need not be one.
    pub provider: PathBuf,
    /// File with the [`AccessSpec`]: the bank's own policies, and what takes two people; there need not be one.
    pub policies: PathBuf,
}

impl Trust {
    /// The identity it shows to the members of its store: the same name, certified by the store's authority.
    pub fn for_the_store(&self) -> Result<Identity, Error> {
        Ok(Identity::of_authority(Arc::clone(&self.store_authority), self.identity.name(), &[])?)
    }
}

/// How to run the control plane.
#[derive(Debug)]
pub struct Options {
    /// Identity and authorities.
    pub trust: Trust,
    /// This server's name, by which people tell which of several leads.
    pub name: String,
    /// Where to listen; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Where people work in a browser, if they do.
    pub workbench: Option<SocketAddr>,
    /// File with the bank's certificate for them, its chain and its key (PEM). Without one they are served in plain text, and
    /// on loopback addresses only.
    pub certificate: Option<PathBuf>,
    /// The store, as [`dujiang_store::open`] understands it: `redb:PATH` or `etcd:URL,URL`.
    pub store: String,
    /// Budgets of the decisions.
    pub timing: Timing,
    /// What reports are signed with.
    pub signing: Signing,
}

/// Runs the control plane until the process is told to end (SIGTERM or SIGINT).
pub async fn serve(options: Options) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate()).map_err(Error::Signal)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::Signal)?;
    let store = dujiang_store::open(&options.store, &options.trust.for_the_store()?).await?;
    let mut control =
        Control::start(store, options.name, options.listen, options.timing, options.signing, options.trust)
            .await?;
    // Databases live by the leases that are granted here, whether people can look at them or not.
    if let Some(workbench) = options.workbench
        && let Err(error) = control.open_workbench(workbench, options.certificate).await
    {
        tracing::error!(error = chain(&error), "there is no workbench");
    }
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        error = control.broken() => return Err(error),
    }
    tracing::info!("the control plane ends");
    control.shutdown().await;
    Ok(())
}

/// A running control plane. Dropping it ends it as a crash would.
#[derive(Debug)]
pub struct Control {
    address: SocketAddr,
    shared: Arc<Shared>,
    api: axum::Router,
    server: JoinHandle<()>,
    /// Ends with the others; there need not be one.
    workbench: Option<JoinHandle<()>>,
    viewers: JoinHandle<()>,
    follower: JoinHandle<dujiang_store::Error>,
    controller: JoinHandle<()>,
    retention: JoinHandle<()>,
    leader: JoinHandle<()>,
    evidence: JoinHandle<()>,
    size: JoinHandle<()>,
    policies: JoinHandle<()>,
}

impl Control {
    /// Starts over a store. Over a shared one several may run: one of them decides, the others listen and follow.
    pub async fn start(
        store: Arc<dyn Store>,
        name: String,
        listen: SocketAddr,
        timing: Timing,
        signing: Signing,
        trust: Trust,
    ) -> Result<Self, Error> {
        // What somebody may do is decided by request.
        let acceptor = Acceptor::new(&trust.identity, Expect::anyone().or(Expect::roles(&[Role::Joiner])))?;
        let (listener, address) = bind(listen).await?;
        let shared = Shared::load(store, name, timing, signing, trust).await?;
        let api = api::router(Arc::clone(&shared), address);
        tracing::info!(%address, "the control plane serves");
        Ok(Self {
            address,
            server: tokio::spawn(server::serve(
                listener,
                Door::Identity(acceptor),
                api.clone(),
                Arc::clone(&shared),
            )),
            api,
            workbench: None,
            viewers: tokio::spawn(status::tell(Arc::clone(&shared))),
            follower: tokio::spawn(state::follow(Arc::clone(&shared))),
            controller: tokio::spawn(controller::run(Arc::clone(&shared))),
            retention: tokio::spawn(retention::run(Arc::clone(&shared))),
            leader: tokio::spawn(leader::run(Arc::clone(&shared))),
            evidence: tokio::spawn(evidence::run(Arc::clone(&shared))),
            size: tokio::spawn(size::run(Arc::clone(&shared))),
            policies: tokio::spawn(workbench::policies::follow(Arc::clone(&shared))),
            shared,
        })
    }

    /// Lets people in who sign in, with the bank's certificate if there is one ([`Options::certificate`]). Returns where.
    pub async fn open_workbench(
        &mut self,
        listen: SocketAddr,
        certificate: Option<PathBuf>,
    ) -> Result<SocketAddr, Error> {
        if certificate.is_none() && !listen.ip().is_loopback() {
            return Err(Error::WorkbenchExposed(listen));
        }
        let (listener, address) = bind(listen).await?;
        let (api, shared) = (self.api.clone(), Arc::clone(&self.shared));
        self.workbench = Some(match certificate {
            Some(file) => {
                let certificate = CertificateReloader::open(&[file])?;
                let door = Door::Session(certificate.acceptor());
                let server = server::serve(listener, door, workbench::router_over_tls(api), shared);
                tokio::spawn(async {
                    tokio::select! {
                        () = server => {}
                        never = certificate.run() => match never {},
                    }
                })
            }
            None => tokio::spawn(server::serve(listener, Door::PlainSession, workbench::router(api), shared)),
        });
        tracing::info!(%address, "the workbench is open");
        Ok(address)
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Resolves if a part of it has ended that never should.
    pub async fn broken(&mut self) -> Error {
        let task = tokio::select! {
            _ = &mut self.server => "server",
            () = ended(&mut self.workbench) => "workbench",
            _ = &mut self.viewers => "viewers",
            _ = &mut self.controller => "controller",
            _ = &mut self.retention => "retention",
            _ = &mut self.leader => "leader",
            _ = &mut self.evidence => "evidence",
            _ = &mut self.size => "size",
            _ = &mut self.policies => "policies",
            error = &mut self.follower => match error {
                Ok(error) => return Error::Store(error),
                Err(_) => "follower",
            },
        };
        Error::Ended { task }
    }

    /// Ends it in order: decisions first, then requests.
    pub async fn shutdown(mut self) {
        self.controller.abort();
        self.follower.abort();
        self.retention.abort();
        self.leader.abort();
        self.evidence.abort();
        self.size.abort();
        self.policies.abort();
        self.viewers.abort();
        self.shared.closing.send_replace(true);
        for server in self.workbench.as_mut().into_iter().chain([&mut self.server]) {
            if let Err(error) = server.await {
                tracing::warn!(%error, "a server did not end in order");
            }
        }
    }
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let cannot = |source| Error::Bind { address, source };
    let listener = TcpListener::bind(address).await.map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    Ok((listener, address))
}

/// Resolves when a task has ended; never if there is none.
async fn ended(task: &mut Option<JoinHandle<()>>) {
    match task {
        Some(task) => drop(task.await),
        None => std::future::pending().await,
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.controller.abort();
        self.follower.abort();
        self.retention.abort();
        self.leader.abort();
        self.evidence.abort();
        self.size.abort();
        self.policies.abort();
        self.viewers.abort();
        self.server.abort();
        if let Some(workbench) = &self.workbench {
            workbench.abort();
        }
    }
}
