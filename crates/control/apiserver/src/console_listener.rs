//! The console's listener, with or without TLS, and the client addresses that load balancers report to it.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::middleware::map_request_with_state;
use dujiang_pki::{CertificateReloader, PublicAcceptor};
use dujiang_service::http::{self, Client, ClientAddr, Connection, Handshake, Limits, Listener};
use dujiang_service::proxy_protocol;
use dujiang_service::sm_tls::{self, Terminator};
use futures_util::future::BoxFuture;
use tokio::net::TcpListener;

use crate::console;
use crate::error::Error;
use crate::state::App;

struct ConsoleListener {
    tcp: TcpListener,
    /// `None` if the console is served without TLS.
    tls: Option<PublicAcceptor>,
    sm_tls: Option<Terminator>,
    app: App,
}

impl Listener for ConsoleListener {
    async fn next_connection(&self) -> io::Result<Handshake> {
        let (mut stream, mut peer) = self.tcp.accept().await?;
        let cache = self.app.unguarded_snapshot();
        let has_proxy_header = cache.settings().proxies.sends_proxy_header(peer.ip());
        let tls = self.tls.clone();
        let terminator = self.sm_tls.clone();

        Ok(Box::pin(async move {
            stream.set_nodelay(true)?;
            if has_proxy_header {
                peer = proxy_protocol::read_header(&mut stream)
                    .await?
                    .unwrap_or(peer);
            }

            let mut connection = match (tls, terminator) {
                (_, Some(terminator)) if sm_tls::is_requested(&stream).await? => {
                    Connection::new(terminator.accept(stream).await?)
                }
                (Some(acceptor), _) => Connection::new(acceptor.accept(stream).await?),
                (None, _) => Connection::new(stream),
            };
            let address = peer.ip().to_canonical();
            connection.client = Client::Address(address);
            connection.extensions.insert(ClientAddr(address));
            Ok(connection)
        }))
    }
}

/// Replaces the address of a trusted proxy by the address of its client, which the audit log, the limits on failed logins
/// and the administrators' networks then see.
async fn resolve_client_address(State(app): State<App>, mut request: Request) -> Request {
    if let Some(&ClientAddr(peer)) = request.extensions().get() {
        let cache = app.unguarded_snapshot();
        let headers = request.headers().get_all("x-forwarded-for");
        let values = headers.iter().map(HeaderValue::as_bytes);
        let client = cache.settings().proxies.client_address(peer, values);
        request.extensions_mut().insert(ClientAddr(client));
    }

    request
}

/// Opens the web console's listener on `address`, with TLS if a `certificate` file is given. Returns the bound address,
/// and the future that serves the console and `api` there until the server shuts down. Without TLS, any address but
/// loopback is an error. `sm_tls` serves the clients that ask for the national algorithms.
pub(crate) async fn open(
    app: &App,
    api: Router,
    address: SocketAddr,
    certificate: Option<PathBuf>,
    sm_tls: Option<Terminator>,
) -> Result<(SocketAddr, BoxFuture<'static, ()>), Error> {
    if certificate.is_none() && !address.ip().is_loopback() {
        return Err(Error::ConsoleExposed(address));
    }

    let failed = |source| Error::Bind { address, source };
    let tcp = TcpListener::bind(address).await.map_err(failed)?;
    let bound = tcp.local_addr().map_err(failed)?;
    let mut listener = ConsoleListener {
        tcp,
        tls: None,
        sm_tls,
        app: app.clone(),
    };

    let server = |router: Router| {
        let router = router.layer(map_request_with_state(app.clone(), resolve_client_address));
        http::Server::new(router, Limits::DEFAULT)
            .with_connection_gauge(app.metrics.connections.clone())
    };
    let mut closing = app.closing.subscribe();
    let closed = async move {
        drop(closing.wait_for(|closing| *closing).await);
    };

    let serving: BoxFuture<'static, ()> = if let Some(file) = certificate {
        let reloader = CertificateReloader::open(&[file])?;
        listener.tls = Some(reloader.acceptor());
        let serving = server(console::router_over_tls(api)).serve(listener, closed);
        Box::pin(async move {
            tokio::select! {
                () = serving => {}
                never = reloader.run() => match never {},
            }
        })
    } else {
        Box::pin(server(console::router(api)).serve(listener, closed))
    };

    tracing::info!(address = %bound, "console listening");
    Ok((bound, serving))
}
