//! The HTTP server of an application: what every application answers, and the bounds around what it answers.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use dujiang_database::Tls;
use dujiang_identity::{Acceptor, Expect, Identity, Name, Role};
use dujiang_types::Code;
use futures_util::FutureExt;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::application::Application;
use crate::background::supervise;
use crate::bearer::CallerName;
use crate::context::{Surroundings, enter};
use crate::failure::Failure;
use crate::listen::{Listener, known};
use crate::message;
use crate::metrics::{Metrics, RequestLabels};
use crate::problem::Rejection;
use crate::relay::http_client;
use crate::secret::Secret;
use crate::units::{Units, UnitsError};

/// Requests served at once. What the database can do at once is far less; the rest waits for a session a moment.
const REQUESTS_MAX: usize = 2_048;
/// Connections open at once: gateways keep pools, and there are a few of them.
const CONNECTIONS_MAX: usize = 4_096;
/// How long an idle connection, or an unfinished header, is kept. Longer than gateways keep idle connections, so
/// that it is they who close them and no request meets a closing connection.
const HEADER_TIME_MAX: Duration = Duration::from_secs(75);
/// Buffer of a connection; bounds its header.
const HEADER_BYTES_MAX: usize = 32 * 1024;
/// Backstop: more than all inner bounds together, so that normally they speak first.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
/// How long requests under way may take to end at shutdown.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(10);
/// Pause after a failed accept, which happens when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Route of messages between units. They are authenticated by their signature, which no token replaces.
const MESSAGES: &str = "/v1/messages/{to}";

/// How an instance is started.
#[derive(Debug, Clone)]
pub struct Options {
    /// Where to listen.
    pub listen: SocketAddr,
    /// The units file.
    pub units: PathBuf,
    /// File with the platform's secret.
    pub secret: PathBuf,
    /// File with the instance's identity.
    pub identity: PathBuf,
}

/// Why an instance could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The secret cannot be read.
    #[error("cannot read the secret's file {path}")]
    Secret {
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The units file cannot be used.
    #[error(transparent)]
    Units(#[from] UnitsError),
    /// The address cannot be bound.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        source: std::io::Error,
    },
    /// The identity cannot be used.
    #[error("the identity cannot be used")]
    Identity(#[from] dujiang_identity::Error),
    /// The identity is nobody's who runs in a data center.
    #[error("{0} is of no data center")]
    Nowhere(Name),
    /// No HTTP client.
    #[error("cannot make an HTTP client")]
    Client(#[from] reqwest::Error),
}

/// An instance that is bound and not running yet.
pub struct Server<A> {
    app: Arc<A>,
    listener: Listener,
    acceptor: Acceptor,
    around: Surroundings,
    http: reqwest::Client,
}

impl<A: Application> Server<A> {
    /// Reads secret and units file and binds the address.
    pub async fn bind(app: A, options: &Options) -> Result<Self, StartError> {
        let identity = Identity::from_file(&options.identity)?;
        let dc = identity.name().dc().ok_or_else(|| StartError::Nowhere(identity.name().clone()))?;
        let units = units_of(A::NAME, &options.units, &options.secret, &identity)?;
        let address = options.listen;
        let listener =
            Listener::bind(address).await.map_err(|source| StartError::Listen { address, source })?;
        // Its data center's gateway, the agent, which asks whether it is ready, and the observer, which gets figures only.
        let callers = Expect::roles(&[Role::Gateway, Role::Agent, Role::Observer]).within(dc);
        let acceptor = Acceptor::new(&identity, callers)?;
        let around = Surroundings {
            units,
            metrics: Arc::new(Metrics::new(|metrics| app.register(metrics))),
            key: A::KEY,
        };
        let http = http_client(&identity, dc)?;
        Ok(Self { app: Arc::new(app), listener, acceptor, around, http })
    }

    /// The address bound.
    pub fn address(&self) -> std::io::Result<SocketAddr> {
        self.listener.address()
    }

    /// Serves until `shutdown` resolves, then lets requests under way end.
    pub async fn run(self, shutdown: impl Future<Output = ()>) {
        let stopping = Arc::new(AtomicBool::new(false));
        let routers = Routers {
            requests: router(&self.app, &self.around, &stopping),
            figures: figures(&self.around.metrics).fallback(|| async {
                Rejection::new(Code::Forbidden, "there is nothing but /metrics for observers")
            }),
        };
        // Dropped with this future, however that ends.
        let mut background = JoinSet::new();
        background.spawn(supervise(self.app, self.around, self.http));
        accept(self.listener, self.acceptor, routers, shutdown, &stopping).await;
    }
}

/// The units, and the way to their databases.
pub(crate) fn units_of(
    application: &str,
    units: &Path,
    secret: &Path,
    identity: &Identity,
) -> Result<Units, StartError> {
    let unreadable = |source| StartError::Secret { path: secret.to_owned(), source };
    let secret = Secret::read(secret).map_err(unreadable)?;
    let dc = identity.name().dc().ok_or_else(|| StartError::Nowhere(identity.name().clone()))?;
    // Databases admit who is named like their role.
    let role = identity.name().within_role().unwrap_or(application);
    Ok(Units::open(units, secret, Tls::new(identity, dc)?, role, application)?)
}

/// What there is, by who asks.
#[derive(Clone)]
struct Routers {
    requests: Router,
    /// For observers, who have no business with customers' requests.
    figures: Router,
}

async fn accept(
    listener: Listener,
    acceptor: Acceptor,
    routers: Routers,
    shutdown: impl Future<Output = ()>,
    stopping: &AtomicBool,
) {
    let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let graceful = GracefulShutdown::new();
    let mut shutdown = std::pin::pin!(shutdown);
    loop {
        let accepted = async {
            let permit = Arc::clone(&connections).acquire_owned().await;
            (permit, listener.accept().await)
        };
        let (permit, accepted) = tokio::select! {
            accepted = accepted => accepted,
            () = &mut shutdown => break,
        };
        match accepted {
            Ok(caller) => {
                let (watcher, acceptor, routers) = (graceful.watcher(), acceptor.clone(), routers.clone());
                tokio::spawn(async move {
                    let _permit = permit;
                    // What goes wrong on a connection is the peer's business; its requests were answered or not.
                    match known(caller, &acceptor).await {
                        Ok((stream, role)) => {
                            let is_observer = role == Role::Observer;
                            let router = if is_observer { routers.figures } else { routers.requests };
                            drop(watcher.watch(connection(stream, router)).await);
                        }
                        Err(error) => tracing::debug!(%error, "a connection is refused"),
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "accept");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    stopping.store(true, Ordering::Release);
    drop(listener);
    if tokio::time::timeout(DRAIN_TIME_MAX, graceful.shutdown()).await.is_err() {
        tracing::warn!("requests under way did not end in time");
    }
}

fn connection<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    router: Router,
) -> http1::Connection<TokioIo<S>, TowerToHyperService<Router>> {
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(router))
}

/// What is around the routes of units.
struct Entrance {
    around: Surroundings,
    /// Turns of requests to units.
    turns: Semaphore,
    /// Present if the application requires tokens.
    caller: Option<CallerName>,
}

fn router<A: Application>(app: &Arc<A>, around: &Surroundings, stopping: &Arc<AtomicBool>) -> Router {
    let messages = Router::new().route(MESSAGES, post(message::receive::<A>)).with_state(Arc::clone(app));
    let document = Arc::new(app.openapi());
    let stopping = Arc::clone(stopping);
    let caller = A::REQUIRES_TOKEN.then_some(A::caller as CallerName);
    let entrance = Arc::new(Entrance { caller, around: around.clone(), turns: Semaphore::new(REQUESTS_MAX) });
    let not_allowed =
        || async { Rejection::new(Code::MethodNotAllowed, "see /openapi.json for what there is") };
    // One layer: each copies everything within it for each request.
    let unit_routes = app
        .unit_routes()
        .merge(messages)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(entrance, of_unit));
    Router::new()
        .route("/healthz", get(|| async { Json(serde_json::json!({"healthy": true})) }))
        .route("/readyz", get(move || async move { ready(&stopping) }))
        .merge(figures(&around.metrics))
        .route("/openapi.json", get(move || async move { Json((*document).clone()) }))
        .method_not_allowed_fallback(not_allowed)
        .fallback(|| async { Rejection::new(Code::RouteUnknown, "see /openapi.json for what there is") })
        .layer(from_fn_with_state(Arc::clone(&around.metrics), of_instance))
        .merge(unit_routes)
}

fn figures(metrics: &Arc<Metrics>) -> Router {
    let metrics = Arc::clone(metrics);
    Router::new().route("/metrics", get(move || async move { scrape(&metrics) }))
}

fn ready(stopping: &AtomicBool) -> Response {
    // Listening, and the units file was read: otherwise we would not be here.
    let ready = !stopping.load(Ordering::Acquire);
    let status = if ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(serde_json::json!({"ready": ready}))).into_response()
}

fn scrape(metrics: &Metrics) -> Response {
    let media_type = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    ([(CONTENT_TYPE, media_type)], metrics.text()).into_response()
}

/// Around what concerns no unit.
async fn of_instance(State(metrics): State<Arc<Metrics>>, request: Request, next: Next) -> Response {
    observed(&metrics, request, async |request| next.run(request).await).await
}

/// Around what concerns a unit: bounded, because health checks have to be answered under load.
async fn of_unit(State(entrance): State<Arc<Entrance>>, request: Request, next: Next) -> Response {
    let is_message = request.extensions().get::<MatchedPath>().is_some_and(|path| path.as_str() == MESSAGES);
    let caller = entrance.caller.filter(|_| !is_message);
    let serve = async |request| match enter(&entrance.around, caller, request, next).await {
        Ok(response) => response,
        Err(rejection) => rejection.into_response(),
    };
    observed(&entrance.around.metrics, request, async |request| {
        bounded(&entrance.turns, request, serve).await
    })
    .await
}

/// Counts, times, and turns a panic into an answer.
async fn observed(
    metrics: &Metrics,
    request: Request,
    serve: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    let begun = Instant::now();
    let route = request.extensions().get::<MatchedPath>().map_or("none", MatchedPath::as_str).to_owned();
    let method = usual(request.method());
    let answered = AssertUnwindSafe(serve(request)).catch_unwind().await;
    let response = answered.unwrap_or_else(|_| {
        // The panic hook has logged what and where. A transaction dropped by it is rolled back, but its commit may
        // have been under way.
        Rejection::new(Code::Internal, "the outcome is not known").into_response()
    });
    metrics.seconds.observe(begun.elapsed().as_secs_f64());
    let labels = RequestLabels { method, route, status: response.status().as_u16() };
    metrics.requests.get_or_create(&labels).inc();
    response
}

/// A method as a label. One from outside could be any text: only the usual ones become labels.
fn usual(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::POST => "POST",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::HEAD => "HEAD",
        Method::PATCH => "PATCH",
        _ => "other",
    }
}

/// Bounds number and time of requests.
async fn bounded(
    turns: &Semaphore,
    request: Request,
    serve: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    let Ok(_turn) = turns.try_acquire() else {
        let failure = Failure::not_done(Code::Overloaded, "this instance serves as many requests as it can");
        return Rejection::from(failure).into_response();
    };
    let write = request.method() != Method::GET;
    tokio::time::timeout(REQUEST_TIME_MAX, serve(request)).await.unwrap_or_else(|_| {
        let code = if write { Code::OutcomeUnknown } else { Code::Overloaded };
        Rejection::new(code, "the request took too long").into_response()
    })
}
