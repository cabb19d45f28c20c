//! The HTTP/1.1 serve loop: connection limits, timeouts and graceful shutdown, over any [`Listener`].

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::Body;
use axum::http::{Extensions, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use dujiang_types::Problem;
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::metrics::gauge::Gauge;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

use crate::eviction::{self, Candidate};
use crate::sync::lock;

/// The pause after a failed `accept`, which keeps the loop from spinning. The usual cause is a lack of file
/// descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

/// The limits with which an HTTP server protects itself: the number and age of its connections, the size of request
/// headers, and timeouts.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of concurrent connections. A full server [evicts](crate::eviction) some connections, or else
    /// lets new connections wait in the listen backlog.
    pub connections: usize,
    /// How long the server waits for a connection's handshake, for a request's headers, or for the next request, before
    /// it closes the connection.
    pub header_timeout: Duration,
    /// The maximum size of a request's headers, in bytes. It must be at least 8 KiB.
    pub header_bytes: usize,
    /// Age at which a connection is drained. Nothing else disconnects a client that never reads its responses.
    pub max_age: Option<Duration>,
    /// How long a running request may take to finish after the server has begun to close its connection gracefully.
    pub drain_timeout: Duration,
}

impl Limits {
    /// The default limits of an HTTP server: 1,024 connections of unlimited age, 64 KiB and 30 seconds for a request's
    /// headers, and one second to drain. They suit an API with long-lived connections.
    pub const DEFAULT: Self = Self {
        connections: 1024,
        header_timeout: Duration::from_secs(30),
        header_bytes: 64 << 10,
        max_age: None,
        drain_timeout: Duration::from_secs(1),
    };
}

/// Request extension: the IP address of a TCP client.
#[derive(Debug, Clone, Copy)]
pub struct ClientAddr(pub IpAddr);

/// Request extension: closes the request's connection, even during a streaming response.
#[derive(Debug, Clone, Default)]
pub struct Disconnect(Arc<Notify>);

impl Disconnect {
    /// Makes the server close the request's connection at once, without waiting for a running request or response to
    /// finish.
    pub fn now(&self) {
        self.0.notify_one();
    }
}

/// Any asynchronous byte stream that can be read and written, such as a TCP or TLS connection, over which HTTP is
/// served.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// The owner of a connection, for the purpose of [eviction](crate::eviction).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Client {
    /// A control server, an operator or a local process, whose connections are never evicted.
    Platform,
    /// A client that has not yet finished its handshake. For eviction, all such connections together count as one
    /// client.
    Handshaking,
    /// A client without a certificate, identified by its IP address. All connections from one address count together.
    Address(IpAddr),
    /// An application, identified by its id. The connections of all its instances count together.
    Application(String),
    /// A host, identified by its name. The connections of its agent, gateway and collector count together.
    Host(String),
}

/// A client's connection whose handshake has finished, with what the HTTP server needs to know about the client.
pub struct Connection {
    /// The transport, after any TLS handshake.
    pub stream: Box<dyn Stream>,
    /// The client toward which the connection counts when a full server evicts connections.
    pub client: Client,
    /// Values, such as the client's address or identity, that the server adds to the extensions of each request on this
    /// connection.
    pub extensions: Extensions,
    /// The age at which the server gracefully closes this connection, for example because the client's certificate
    /// expires. The lower of this and [`Limits::max_age`] applies.
    pub max_age: Option<Duration>,
    /// A future that resolves when the client's credentials are revoked. The server then drains the connection.
    pub revocation: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl Connection {
    /// Wraps a stream as a connection of the platform's own processes, which a full server never evicts. It has no
    /// request extensions and no age limit of its own.
    pub fn new(stream: impl Stream + 'static) -> Self {
        Self {
            stream: Box::new(stream),
            client: Client::Platform,
            extensions: Extensions::new(),
            max_age: None,
            revocation: Box::pin(std::future::pending()),
        }
    }
}

/// The setup of an accepted connection. It runs in the connection's task, so a slow client delays no other.
pub type Handshake = Pin<Box<dyn Future<Output = io::Result<Connection>> + Send>>;

/// A socket from which the HTTP server accepts its connections, such as a plain TCP listener or a TLS listener.
pub trait Listener: Send + Sync {
    /// Waits for the next client to connect, and returns the future that performs the connection's handshake. Must be
    /// cancel-safe.
    fn next_connection(&self) -> impl Future<Output = io::Result<Handshake>> + Send;
}

impl Listener for TcpListener {
    async fn next_connection(&self) -> io::Result<Handshake> {
        let (stream, address) = self.accept().await?;
        Ok(Box::pin(async move {
            stream.set_nodelay(true)?;
            let mut connection = Connection::new(stream);
            let address = address.ip().to_canonical();
            connection.client = Client::Address(address);
            connection.extensions.insert(ClientAddr(address));
            Ok(connection)
        }))
    }
}

/// An HTTP/1.1 server for axum routers that limits its connections, evicts untrusted clients when it is full, and shuts
/// down gracefully.
pub struct Server {
    select_router: Box<dyn Fn(&mut Extensions) -> Router + Send + Sync>,
    limits: Limits,
    open_connections: Gauge,
    /// The connections that can be evicted, by their serial numbers.
    untrusted: Mutex<HashMap<u64, (Client, Disconnect)>>,
}

impl Server {
    /// Creates an HTTP server that answers the requests of all connections with the same `router`. It accepts nothing
    /// until [`Self::serve`] is called.
    pub fn new(router: Router, limits: Limits) -> Self {
        // `with_state` builds the routes once; otherwise axum builds them for each request.
        let router: Router = router.with_state(());
        Self::per_connection(move |_| router.clone(), limits)
    }

    /// A server that selects a router for each connection from the connection's extensions. The extensions that
    /// `select_router` leaves in place are added to each request.
    pub fn per_connection(
        select_router: impl Fn(&mut Extensions) -> Router + Send + Sync + 'static,
        limits: Limits,
    ) -> Self {
        Self {
            select_router: Box::new(select_router),
            limits,
            open_connections: Gauge::default(),
            untrusted: Mutex::default(),
        }
    }

    /// Makes the server keep the number of its open connections in the Prometheus metric `gauge`.
    #[must_use]
    pub fn with_connection_gauge(self, gauge: Gauge) -> Self {
        Self {
            open_connections: gauge,
            ..self
        }
    }

    /// Serves until `shutdown` resolves, then drains the connections. Dropping the future closes them immediately.
    pub async fn serve(self, listener: impl Listener, shutdown: impl Future<Output = ()>) {
        let server = Arc::new(self);
        let drain = watch::Sender::new(());
        let mut shutdown = pin!(shutdown);
        let mut connections = JoinSet::new();
        let mut serial = 0;
        loop {
            if connections.len() >= server.limits.connections {
                server.evict();
            }

            let accepted = tokio::select! {
                accepted = listener.next_connection(), if connections.len() < server.limits.connections => accepted,
                Some(_) = connections.join_next() => {
                    server.open_connections.dec();
                    continue;
                }
                () = &mut shutdown => break,
            };
            match accepted {
                Ok(handshake) => {
                    serial += 1;
                    Arc::clone(&server).spawn(
                        &mut connections,
                        serial,
                        handshake,
                        drain.subscribe(),
                    );
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }

        drop((listener, drain));
        while connections.join_next().await.is_some() {
            server.open_connections.dec();
        }
    }

    /// Makes room in a server that has reached its connection limit, by closing the oldest connections of the untrusted
    /// client that has the most. Closes nothing while untrusted clients hold at most a quarter of the limit.
    fn evict(&self) {
        let untrusted = lock(&self.untrusted);
        let candidates = untrusted
            .iter()
            .map(|(serial, (client, disconnect))| Candidate {
                client,
                rank: serial,
                handle: disconnect,
            });

        for disconnect in eviction::select(candidates, self.limits.connections) {
            disconnect.now();
        }
    }

    fn set_client(&self, serial: u64, client: Client, disconnect: &Disconnect) {
        let mut untrusted = lock(&self.untrusted);
        if client == Client::Platform {
            untrusted.remove(&serial);
        } else {
            untrusted.insert(serial, (client, disconnect.clone()));
        }
    }

    /// Starts the task that serves one connection. This function is not generic, so that hyper is instantiated once
    /// instead of in every calling crate.
    fn spawn(
        self: Arc<Self>,
        tasks: &mut JoinSet<()>,
        serial: u64,
        handshake: Handshake,
        drain: watch::Receiver<()>,
    ) {
        self.open_connections.inc();
        let disconnect = Disconnect::default();
        self.set_client(serial, Client::Handshaking, &disconnect);

        tasks.spawn(async move {
            let _registration = Registration(&self, serial);
            tokio::select! {
                result = self.serve_connection(serial, handshake, &disconnect, drain) => {
                    if let Err(error) = result {
                        tracing::debug!(%error, "connection closed with an error");
                    }
                }
                () = disconnect.0.notified() => {}
            }
        });
    }

    async fn serve_connection(
        &self,
        serial: u64,
        handshake: Handshake,
        disconnect: &Disconnect,
        mut drain: watch::Receiver<()>,
    ) -> io::Result<()> {
        let limits = self.limits;
        let Connection {
            stream,
            client,
            mut extensions,
            max_age,
            revocation,
        } = tokio::select! {
            connection = timeout(limits.header_timeout, handshake) => connection??,
            _ = drain.changed() => return Ok(()),
        };

        self.set_client(serial, client, disconnect);
        extensions.insert(disconnect.clone());

        let router = (self.select_router)(&mut extensions);
        let service = service_fn(move |mut request: Request<Incoming>| {
            if !extensions.is_empty() {
                request.extensions_mut().extend(extensions.clone());
            }
            router.clone().oneshot(request.map(Body::new))
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(limits.header_timeout)
            .max_buf_size(limits.header_bytes);

        let mut connection = pin!(
            http.serve_connection(TokioIo::new(stream), service)
                .with_upgrades()
        );
        let max_age = max_age.into_iter().chain(limits.max_age).min();
        tokio::select! {
            result = connection.as_mut() => return result.map_err(io::Error::other),
            () = sleep(max_age.unwrap_or_default()), if max_age.is_some() => {}
            () = revocation => {}
            _ = drain.changed() => {}
        }
        connection.as_mut().graceful_shutdown();

        timeout(limits.drain_timeout, connection)
            .await?
            .map_err(io::Error::other)
    }
}

/// Removes a connection from the server's candidates for eviction when its task ends, even by a panic.
struct Registration<'a>(&'a Server, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.0.untrusted).remove(&self.1);
    }
}

/// Converts a problem into an HTTP error response with problem details (RFC 9457), and with a `Retry-After` header if
/// the problem has a retry delay.
pub fn problem_response(problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let retry_after = problem
        .retry_after
        .map(|seconds| [(header::RETRY_AFTER, seconds)]);
    (
        status,
        [(header::CONTENT_TYPE, PROBLEM_MEDIA_TYPE)],
        retry_after,
        Json(problem),
    )
        .into_response()
}
