//! The application's HTTP server: standard endpoints, middleware, limits and graceful shutdown.

use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use dujiang_ingress::multiplex::{self, Upgrader};
use dujiang_pki::{Acceptor, AllowedPeers, Identity, Peer, Role, SpiffeId, TlsListener};
use dujiang_service::http::{Limits, Server as HttpServer};
use dujiang_service::metrics::MEDIA_TYPE;
use dujiang_service::sandbox::broker;
use dujiang_types::headers::{ENV_SUPERVISED, HEADER_STABLE};
use dujiang_types::{Code, HostId};
use futures_util::FutureExt;
use http::header::CONTENT_TYPE;
use http::{Extensions, HeaderMap, Method, StatusCode};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use crate::application::Application;
use crate::background::supervise;
use crate::bearer::CallerName;
use crate::context::{InstanceContext, LayerState, authenticate, enter};
use crate::failure::Failure;
use crate::inbox;
use crate::metrics::{Metrics, RequestLabels};
use crate::problem::Rejection;
use crate::relay::http_client;
use crate::startup::{Options, StartError, open_units};
use crate::units::Units;

/// The most requests to unit routes that an instance serves at once; most of them wait for a database session. Further
/// requests are refused as overloaded.
const REQUESTS_MAX: usize = 2_048;
/// The most requests that an instance serves at once on routes without a routing key. The limit is low because each
/// such request may fan out to every unit.
const INSTANCE_REQUESTS_MAX: usize = 64;
const LIMITS: Limits = Limits {
    // Sized for the gateways' connection pools.
    connections: 4_096,
    // Longer than the gateway's idle timeout, so that a request never races with our close.
    header_timeout: Duration::from_secs(75),
    header_bytes: 32 << 10,
    max_age: None,
    drain_timeout: Duration::from_secs(10),
};
/// The overall time limit of a request. It is a last resort, longer than all inner timeouts combined.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);

/// The route that receives messages from other units. Messages are authenticated by their signature; a bearer token
/// cannot replace it.
const MESSAGES: &str = "/v1/messages/{to}";
/// The route at which gateways and other units resolve an alias, such as a legacy account number, to a routing key. It
/// needs no bearer token, because a gateway's own requests have none.
const ALIASES: &str = "/v1/aliases/{alias}";

/// The HTTP server of one instance of an SDK application. Its address is bound, but it serves nothing until
/// [`Server::run`].
pub struct Server<A> {
    app: Arc<A>,
    listener: TlsListener,
    address: SocketAddr,
    host: Option<HostId>,
    state: LayerState,
    http: reqwest::Client,
}

impl<A: Application> Server<A> {
    /// Prepares the server of an instance: loads its certificate, its secret and the units file, and binds the listen
    /// address. Requests are served only after [`Server::run`] is called.
    pub async fn bind(app: A, options: &Options) -> Result<Self, StartError> {
        let identity = Identity::from_file(&options.identity)?;
        let dc = identity
            .name()
            .dc()
            .ok_or_else(|| StartError::NoDataCenter(Box::new(identity.name().clone())))?;
        let units = open_units(A::NAME, &options.units, &options.secret, &identity)?;
        let listen_error = |source| StartError::Listen {
            address: options.listen,
            source,
        };

        let listener = broker::listen(options.listen).await.map_err(listen_error)?;
        let address = listener.local_addr().map_err(listen_error)?;

        // The local gateway, the agent (readiness probes) and the telemetry collector (metrics only).
        let callers =
            AllowedPeers::roles(&[Role::Gateway, Role::Agent, Role::Telemetry]).within(dc);
        let listener = TlsListener::mutual(listener, Acceptor::new(&identity, callers)?).with_uds();
        let http = http_client(&identity, dc)?;
        let state = LayerState {
            gateway: Some(http.clone()),
            units,
            metrics: Arc::new(Metrics::new(|metrics| app.register(metrics))),
            key_lookup_sql: A::KEY_LOOKUP_SQL,
        };

        Ok(Self {
            app: Arc::new(app),
            listener,
            address,
            host: identity.name().host().cloned(),
            state,
            http,
        })
    }

    /// The address on which the instance's server listens, with the actual port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves the application's HTTP requests, and runs each unit's background work such as the outbox relay, until
    /// `shutdown` resolves. Then waits a limited time for the requests in flight, and stops the background work.
    pub async fn run(self, shutdown: impl Future<Output = ()>) {
        let stopping = Arc::new(AtomicBool::new(false));
        let is_stable = watch::Sender::new(std::env::var_os(ENV_SUPERVISED).is_none());
        let requests = router(
            &self.app,
            &self.state,
            &self.http,
            &stopping,
            is_stable.clone(),
        );

        let metrics = metrics_router(&self.state.metrics).fallback(|| async {
            Rejection::new(
                Code::Forbidden,
                "the telemetry collector may only access /metrics",
            )
        });
        let (multiplexed, upgrader) = multiplex::Server::new();
        let calls = requests.clone();
        let select_router = move |extensions: &mut Extensions| {
            let peer = extensions.get::<Peer>().map(|peer| &peer.name);
            let role = peer.map(SpiffeId::role);
            // The HTTP server closes the connections of a revoked host, but no longer sees an upgraded connection.
            let is_local_gateway = peer.is_none_or(|peer| {
                peer.role() == Role::Gateway && peer.host() == self.host.as_ref()
            });

            // Clearing the extensions saves copying them into every request.
            extensions.clear();
            if is_local_gateway {
                extensions.insert(upgrader.clone());
            }
            if role == Some(Role::Telemetry) {
                metrics.clone()
            } else {
                requests.clone()
            }
        };

        let shutdown = async {
            shutdown.await;
            stopping.store(true, Ordering::Release);
        }
        .shared();

        // Dropping this future aborts the background tasks.
        let mut background = JoinSet::new();
        background.spawn(supervise(
            self.app,
            self.state,
            self.http,
            is_stable.subscribe(),
        ));
        tokio::join!(
            HttpServer::per_connection(select_router, LIMITS)
                .serve(self.listener, shutdown.clone()),
            multiplexed.serve(calls, LIMITS.drain_timeout, shutdown),
        );
    }
}

/// The state of the middleware for routes with a routing key: the units, the concurrency limits, and whether a bearer
/// token is required.
struct UnitLayer {
    state: LayerState,
    permits: Semaphore,
    /// A separate concurrency limit for messages and alias lookups, so that an overload by clients does not keep the
    /// outbox backlog from draining.
    internal_permits: Semaphore,
    /// The function that names a token's caller. Present only if the application requires tokens.
    caller: Option<CallerName>,
}

/// The state of the middleware for routes without a routing key, which verifies the bearer token and limits
/// concurrency.
struct InstanceLayer {
    units: Units,
    gateway: reqwest::Client,
    permits: Semaphore,
    caller: CallerName,
}

fn router<A: Application>(
    app: &Arc<A>,
    state: &LayerState,
    gateway: &reqwest::Client,
    stopping: &Arc<AtomicBool>,
    is_stable: watch::Sender<bool>,
) -> Router {
    let messages = Router::new().route(MESSAGES, post(inbox::receive::<A>));
    let messages = messages
        .route(ALIASES, get(crate::aliases::resolve::<A>))
        .with_state(Arc::clone(app));
    let document = Arc::new(app.openapi());
    let stopping = Arc::clone(stopping);
    let caller = A::REQUIRES_TOKEN.then_some(A::caller as CallerName);
    let layer = Arc::new(UnitLayer {
        caller,
        state: state.clone(),
        permits: Semaphore::new(REQUESTS_MAX),
        internal_permits: Semaphore::new(REQUESTS_MAX),
    });

    let not_allowed = || async {
        Rejection::new(
            Code::MethodNotAllowed,
            "see /openapi.json for the supported methods",
        )
    };

    // Has its own limit, because these handlers may wait for unit routes of this same instance.
    let instance_layer = Arc::new(InstanceLayer {
        units: state.units.clone(),
        gateway: gateway.clone(),
        permits: Semaphore::new(INSTANCE_REQUESTS_MAX),
        caller: A::caller,
    });
    let instance_routes = app
        .instance_routes()
        .layer(from_fn_with_state(instance_layer, instance_middleware));

    // A single layer, because each layer clones its inner service per request.
    let unit_routes = app
        .unit_routes()
        .merge(messages)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(layer, unit_middleware));
    Router::new()
        .route(
            "/healthz",
            get(|| async { Json(serde_json::json!({"healthy": true})) }),
        )
        .route(
            "/readyz",
            get(move |mut request: Request| async move {
                upgrade(&mut request)
                    .unwrap_or_else(|| ready(&stopping, &is_stable, request.headers()))
            }),
        )
        .merge(metrics_router(&state.metrics))
        .merge(instance_routes)
        .route(
            "/openapi.json",
            get(move || async move { Json((*document).clone()) }),
        )
        .method_not_allowed_fallback(not_allowed)
        .fallback(|| async {
            Rejection::new(
                Code::RouteUnknown,
                "see /openapi.json for the available routes",
            )
        })
        .layer(from_fn_with_state(
            Arc::clone(&state.metrics),
            metrics_middleware,
        ))
        .merge(unit_routes)
        // Builds the handlers once instead of per request.
        .with_state(())
}

fn metrics_router(metrics: &Arc<Metrics>) -> Router {
    let metrics = Arc::clone(metrics);
    Router::new().route("/metrics", get(move || async move { scrape(&metrics) }))
}

/// Switches a connection of the host's gateway to frames, if the request asks for that.
fn upgrade(request: &mut Request) -> Option<Response> {
    request
        .extensions_mut()
        .remove::<Upgrader>()?
        .accept(request)
}

fn ready(stopping: &AtomicBool, is_stable: &watch::Sender<bool>, headers: &HeaderMap) -> Response {
    is_stable.send_if_modified(|stable| {
        headers.contains_key(HEADER_STABLE) && !std::mem::replace(stable, true)
    });

    // Startup has completed if this handler runs.
    let ready = !stopping.load(Ordering::Acquire);
    let status = if ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };

    (status, Json(serde_json::json!({"ready": ready}))).into_response()
}

fn scrape(metrics: &Metrics) -> Response {
    ([(CONTENT_TYPE, MEDIA_TYPE)], metrics.text()).into_response()
}

async fn metrics_middleware(
    State(metrics): State<Arc<Metrics>>,
    request: Request,
    next: Next,
) -> Response {
    instrumented(&metrics, request, async |request| next.run(request).await).await
}

async fn instance_middleware(
    State(layer): State<Arc<InstanceLayer>>,
    mut request: Request,
    next: Next,
) -> Result<Response, Rejection> {
    let claims = authenticate(&layer.units, request.headers(), layer.caller)?;
    let context = InstanceContext {
        claims,
        units: layer.units.clone(),
        gateway: layer.gateway.clone(),
    };
    request.extensions_mut().insert(context);

    Ok(bounded(&layer.permits, request, async |request| {
        next.run(request).await
    })
    .await)
}

/// The middleware of unit routes, which applies metrics, the concurrency limit and authentication. Health checks do not
/// pass through it, so they succeed under overload.
async fn unit_middleware(
    State(layer): State<Arc<UnitLayer>>,
    request: Request,
    next: Next,
) -> Response {
    let is_internal = request
        .extensions()
        .get::<MatchedPath>()
        .is_some_and(|path| matches!(path.as_str(), MESSAGES | ALIASES));
    let caller = if is_internal { None } else { layer.caller };
    let permits = if is_internal {
        &layer.internal_permits
    } else {
        &layer.permits
    };

    let serve = async |request| match enter(&layer.state, caller, request, next).await {
        Ok(response) => response,
        Err(rejection) => rejection.into_response(),
    };
    instrumented(&layer.state.metrics, request, async |request| {
        bounded(permits, request, serve).await
    })
    .await
}

/// Serves a request with `serve`, and records its latency and status in the metrics. A panic in the handler becomes a
/// 500 response.
async fn instrumented(
    metrics: &Metrics,
    request: Request,
    serve: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    let start = Instant::now();
    let route = request
        .extensions()
        .get::<MatchedPath>()
        .map_or("none", MatchedPath::as_str)
        .to_owned();
    let method = method_label(request.method());
    let result = AssertUnwindSafe(serve(request)).catch_unwind().await;
    let response = result.unwrap_or_else(|_| {
        // The panic hook has logged the details. A commit may have been in flight.
        Rejection::new(Code::Internal, "the outcome is not known").into_response()
    });

    metrics.seconds.observe(start.elapsed().as_secs_f64());
    let labels = RequestLabels {
        method,
        route,
        status: response.status().as_u16(),
    };
    metrics.requests.get_or_create(&labels).inc();

    response
}

/// The value of the metric label `method` for an HTTP method. Any method but GET, POST, PUT, DELETE, HEAD and PATCH
/// becomes `other`, to bound the number of series.
fn method_label(method: &Method) -> &'static str {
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

/// Serves a request under a concurrency limit and the overall timeout. Without a free permit, refuses the request as
/// overloaded. After the timeout, a GET is reported as overloaded, and any other request as having an unknown outcome.
async fn bounded(
    permits: &Semaphore,
    request: Request,
    serve: impl AsyncFnOnce(Request) -> Response,
) -> Response {
    let Ok(_permit) = permits.try_acquire() else {
        let failure =
            Failure::not_executed(Code::Overloaded, "the instance is at its concurrency limit");
        return Rejection::from(failure).into_response();
    };

    let write = request.method() != Method::GET;
    tokio::time::timeout(REQUEST_TIME_MAX, serve(request))
        .await
        .unwrap_or_else(|_| {
            let code = if write {
                Code::OutcomeUnknown
            } else {
                Code::Overloaded
            };
            Rejection::new(code, "the request took too long").into_response()
        })
}
