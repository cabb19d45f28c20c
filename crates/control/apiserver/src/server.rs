//! Startup and shutdown of the API server: its listeners, middleware stack and background tasks.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use dujiang_control_core::cluster::election;
use dujiang_control_core::controller::{Runtime, Statistics};
use dujiang_control_core::error::chain;
use dujiang_control_core::keys::KeyConsumers;
use dujiang_control_core::{Extensions, UnfencedStore, archive, scopes};
use dujiang_pki::{Acceptor, AllowedPeers, Role, TlsListener};
use dujiang_service::http::{self, Limits, Listener};
use dujiang_service::lease_thread;
use dujiang_store::Store;
use futures_util::FutureExt as _;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::error::Error;
use crate::host_keys::PinnedKeys;
use crate::openapi::OpenApiDocument;
use crate::settings::Follower;
use crate::state::{App, ServerState, Trust};
use crate::{admission_steps, console_listener, filters, handlers, middleware, revocation};

/// The connection limits of the API listener. Every host keeps about four connections open: a watch and reports, from
/// its agent and from its gateway.
const API_LIMITS: Limits = Limits {
    connections: 16_384,
    ..Limits::DEFAULT
};

/// The settings with which [`serve`] starts an API server: its identity, its listeners and its control store.
#[derive(Debug)]
pub struct Options {
    /// The server's TLS identity and the platform's root keys.
    pub trust: Trust,
    /// This server's name in the leader election.
    pub name: String,
    /// The address on which the server accepts API connections over mutual TLS. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Address of the console listener, instead of the one in the settings.
    pub console: Option<SocketAddr>,
    /// PEM file with the console's certificate chain and key. Required outside loopback.
    pub certificate: Option<PathBuf>,
    /// The URL of the control store: `redb:PATH` for an embedded file, or `etcd:URL,URL` for an etcd cluster.
    pub store: String,
}

/// Opens the control store, and runs an API server until SIGTERM or SIGINT. Fails if a listener or a background task
/// ends before that.
pub async fn serve(options: Options, extensions: Extensions) -> Result<(), Error> {
    let Options {
        trust,
        name,
        listen,
        console,
        certificate,
        store: url,
    } = options;
    let signal = dujiang_service::shutdown_signal().map_err(Error::Signal)?;
    let identity = trust.store_identity()?;
    let store = dujiang_store::open(&url, &identity).await?;

    let election_store = if store.is_shared() {
        on_lease_thread(async move { Ok(dujiang_store::open(&url, &identity).await?) }).await?
    } else {
        Arc::clone(&store)
    };
    let mut server = Server::start(store, election_store, name, listen, trust, extensions).await?;

    // Primaries depend on this server's leases, so a console failure is not fatal.
    if let Some(address) = console
        && let Err(error) = server.open_console(address, certificate).await
    {
        tracing::error!(error = chain(&error), "cannot start the console");
    }
    server.follow_settings(console.is_none());

    tokio::select! {
        () = signal => {}
        Some(result) = server.tasks.join_next() => return Err(result.unwrap_or(Error::Ended { task: "background" })),
        Some(_) = server.listeners.join_next() => return Err(Error::Ended { task: "listener" }),
    }
    tracing::info!("API server shutting down");
    server.shutdown().await;

    Ok(())
}

/// A running API server. Dropping this value stops the server as a crash would.
#[derive(Debug)]
pub struct Server {
    app: App,
    router: Router,
    listeners: JoinSet<()>,
    tasks: JoinSet<Error>,
}

impl Server {
    /// Starts a server. Several can share an etcd store, and elect a leader.
    ///
    /// `election_store` is the same store, preferably over another connection, so that heartbeats wait for no other request.
    pub async fn start(
        store: Arc<dyn Store>,
        election_store: Arc<dyn Store>,
        name: String,
        listen: SocketAddr,
        trust: Trust,
        extensions: Extensions,
    ) -> Result<Self, Error> {
        let Extensions {
            kinds,
            routes,
            admission,
            workflows,
            collections,
            key_consumers,
            tasks,
            controllers,
            mut state,
            ..
        } = extensions;

        let (listener, address) = on_lease_thread(bind(listen)).await?;
        let mut own_routes = handlers::routes();
        own_routes.endpoints.extend(routes.endpoints);
        let (own_router, own_openapi) = own_routes.router.split_for_parts();
        let (service_router, mut openapi) = routes.router.split_for_parts();
        openapi.merge(own_openapi);

        state.insert(OpenApiDocument::new(&openapi, &kinds));
        state.insert(own_routes.endpoints);
        state.insert(admission_steps::chain(admission));
        state.insert(workflows);
        state.insert(archive::Configuration::new(trust.keys.clone(), collections));
        state.insert(KeyConsumers(key_consumers));
        state.insert(UnfencedStore(Arc::clone(&store)));
        let statistics = Statistics::default();
        state.insert(statistics.clone());

        let app =
            ServerState::load(store, election_store, name, address, trust, kinds, state).await?;

        // A request passes through the layers from last to first.
        let router = own_router
            .merge(service_router.with_state(app.cluster.clone()))
            .method_not_allowed_fallback(middleware::method_not_allowed)
            .fallback(middleware::not_found)
            .layer(from_fn_with_state(app.clone(), filters::filter))
            .layer(from_fn_with_state(
                app.clone(),
                middleware::run_to_completion,
            ))
            .layer(from_fn(middleware::as_problem))
            .layer(from_fn_with_state(app.clone(), middleware::access_log))
            .with_state(app.clone());
        // Only a layer around the whole router runs before a route is chosen.
        let router = Router::new()
            .fallback_service(router)
            .layer(from_fn_with_state(
                app.cluster.clone(),
                scopes::resolve_path,
            ));

        let mut server = Self {
            app,
            router: router.clone(),
            listeners: JoinSet::new(),
            tasks: JoinSet::new(),
        };
        server.listen(
            lease_thread::handle(),
            TlsListener::mutual(listener, acceptor(&server.app)?).close_on_expiry(),
            router,
            API_LIMITS,
        );
        server
            .tasks
            .spawn(server.app.cluster.clone().follow_store().map(Error::Store));

        let identity = server.app.trust.identity.clone();
        let refusing = revocation::refuse_removed_servers(server.app.cluster.clone(), identity);
        server
            .tasks
            .spawn(refusing.map(|()| Error::Ended { task: "revocation" }));

        let election = election::run(server.app.cluster.clone(), Handle::current());
        server.tasks.spawn_on(
            election.map(|()| Error::Ended {
                task: "leader election",
            }),
            lease_thread::handle(),
        );

        let mut runtime = Runtime::new(server.app.cluster.clone(), statistics);
        for (settings, create) in controllers {
            let cluster = server.app.cluster.clone();
            runtime.register(settings, Box::new(move || create(&cluster)));
        }
        server
            .tasks
            .spawn(runtime.run().map(|never| match never {}));

        for (task, run) in tasks {
            server
                .tasks
                .spawn(run(server.app.cluster.clone()).map(move |()| Error::Ended { task }));
        }

        tracing::info!(%address, "API server listening");
        Ok(server)
    }

    /// Starts serving the web console on `listen`, and returns the address that was bound. For `certificate`, see
    /// [`Options::certificate`].
    pub async fn open_console(
        &mut self,
        listen: SocketAddr,
        certificate: Option<PathBuf>,
    ) -> Result<SocketAddr, Error> {
        let (address, serving) =
            console_listener::open(&self.app, self.router.clone(), listen, certificate, None)
                .await?;
        self.listeners.spawn(serving);
        Ok(address)
    }

    /// Starts the task that reports, in the status of the platform's `Settings`, which settings are in effect on this
    /// server. With `serves_console`, the task also serves the console as the settings specify.
    pub fn follow_settings(&mut self, serves_console: bool) {
        // A follower writes its status too, so this bypasses the fence.
        let store: Arc<dyn Store> = self.app.versioned.clone();
        let api = serves_console.then(|| self.router.clone());
        self.listeners
            .spawn(Follower::new(self.app.clone(), store, api).run());
    }

    fn listen(
        &mut self,
        runtime: &Handle,
        listener: impl Listener + 'static,
        router: Router,
        limits: Limits,
    ) {
        let server = http::Server::new(router, limits)
            .with_connection_gauge(self.app.metrics.connections.clone());
        let mut closing = self.app.closing.subscribe();
        self.listeners.spawn_on(
            server.serve(listener, async move {
                drop(closing.wait_for(|closing| *closing).await);
            }),
            runtime,
        );
    }

    /// Returns the address on which this server accepts API connections over mutual TLS.
    pub fn address(&self) -> SocketAddr {
        self.app.address
    }

    /// Returns the state that the API server's own HTTP handlers share.
    pub fn app(&self) -> &App {
        &self.app
    }

    /// Stops the controllers, then drains the connections.
    pub async fn shutdown(mut self) {
        self.tasks.abort_all();
        self.app.closing.send_replace(true);
        while self.listeners.join_next().await.is_some() {}
    }
}

/// Builds the TLS acceptor of the API listener. Besides platform certificates, the acceptor admits hosts that have only
/// a join token or their host key.
fn acceptor(app: &App) -> Result<Acceptor, Error> {
    Ok(Acceptor::with_host_keys(
        &app.trust.identity,
        AllowedPeers::any().or(AllowedPeers::roles(&[Role::Joiner])),
        Some(Arc::new(PinnedKeys(app.cluster.clone()))),
    )?)
}

/// Runs `open`, which opens a socket or a store connection, on the lease thread, so that this thread also polls the
/// socket later. The lease thread is kept free of slow work, so that primaries get their leases renewed in time.
async fn on_lease_thread<T: Send + 'static>(
    open: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    lease_thread::handle()
        .spawn(open)
        .await
        .map_err(|_| Error::Ended {
            task: "lease thread",
        })?
}

async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |source| Error::Bind { address, source };
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}
