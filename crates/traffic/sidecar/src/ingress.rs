//! Terminates mutual TLS, forwards the requests of gateways and callers to the program, and serves readiness and metrics for it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Query, Request, State};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, TlsListener};
use dujiang_routing::direct::{DRAIN_PATH, DrainRequest, HEADER_DIRECT};
use dujiang_routing::discovery::{HEADER_INTERFACES, HEADER_PROTOCOL, PROTOCOL_LOOKUP, discloses};
use dujiang_service::http::{Disconnect, Limits, Server, Stream, problem_response};
use dujiang_service::process::HEADER_UNREADY_REASON;
use dujiang_service::sandbox::Network;
use dujiang_service::{lock, metrics};
use dujiang_types::error::chain;
use dujiang_types::headers::{
    HEADER_EPOCH, HEADER_PROGRAM_BUSY, HEADER_PROGRAM_ERROR, HEADER_SERVICE, HEADER_STABLE,
    HEADER_UNIT, PROGRAM_RESPONSE_FIELDS_MAX, UPGRADE_TUNNEL,
};
use dujiang_types::{Code, Epoch, Problem, UnitId};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::direct::callee::Callee;
use crate::direct::grpc;
use crate::direct::message::refusal;
use crate::dubbo::provider::DubboClient;
use crate::dubbo::triple::{self, TripleClient};
use crate::health::{Check, Health, Monitored, Unready};
use crate::metrics::{Metrics, is_own_metric};
use crate::program_client::{ProgramClient, SendError};
use crate::registrations::Protocol;

pub(crate) const LIMITS: Limits = Limits {
    connections: 4_096,
    // Longer than the gateway's idle timeout, so that a request never races with a close.
    header_timeout: Duration::from_secs(75),
    header_bytes: 32 << 10,
    max_age: None,
    // The application's grace period replaces it.
    drain_timeout: Duration::ZERO,
};
const SCRAPE_TIMEOUT: Duration = Duration::from_millis(900);
const METRICS_BYTES_MAX: usize = 1 << 20;
/// How long a request waits for the sidecar's routes to reach the request's epoch. After that, the request fails as not
/// executed.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the sidecar keeps waiting for the program's response after the gateway has abandoned a request. Until then
/// the request still counts as running, because the program may still be working on it.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(60);

/// The sidecar's handle on the application's program as an HTTP server. It forwards requests to the program, and tracks
/// the program's health and metrics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Upstream(Arc<Inner>);

struct Inner {
    context: Arc<Context>,
    client: Arc<ProgramClient>,
    dubbo: DubboClient,
    triple: TripleClient,
    callee: Callee,
    health: Health,
    network: Network,
    port: u16,
    probe: Option<String>,
    metrics_path: Option<String>,
    metrics: Metrics,
    /// Whether the gateway has announced that this instance is a stable one, and not a canary. Only a stable instance
    /// accepts direct calls and runs the outbox relay.
    is_stable: AtomicBool,
    /// Whether a Dubbo provider has ever shown that it also has a web server. Its Dubbo port alone then does not make it ready.
    has_web_server: AtomicBool,
}

/// Keeps the samples of a program's metrics whose names have no prefix that is reserved for the platform.
pub(crate) fn own_metrics(text: &str) -> String {
    text.lines()
        .filter(|line| is_own_metric(line))
        .flat_map(|line| [line, "\n"])
        .collect()
}

pub(crate) async fn bind(context: &Context, address: SocketAddr) -> io::Result<TlsListener> {
    let dc = context
        .identity
        .name()
        .dc()
        .ok_or_else(|| io::Error::other("the certificate names no data center"))?;
    let callers = AllowedPeers::roles(&[
        Role::Gateway,
        Role::Agent,
        Role::Telemetry,
        Role::Application,
    ])
    .within(dc);
    let acceptor = Acceptor::new(&context.identity, callers).map_err(io::Error::other)?;

    Ok(TlsListener::mutual(TcpListener::bind(address).await?, acceptor).with_uds())
}

/// Serves the sidecar's ingress: passes the requests of gateways and of other sidecars to the program, and answers
/// readiness probes and metric scrapes. After `shutdown`, waits up to `drain_timeout` for the requests in flight.
pub(crate) async fn serve(
    listener: TlsListener,
    upstream: Upstream,
    drain_timeout: Duration,
    shutdown: impl Future<Output = ()>,
) {
    let admin: Router = Router::new()
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .with_state(upstream.clone());
    let calls: Router = Router::new()
        .fallback(serve_caller)
        .with_state(upstream.clone());
    let all: Router = Router::new().fallback(serve_gateway).with_state(upstream);
    let select = move |extensions: &mut Extensions| {
        // Remove the extensions that are not needed, because the rest are copied for each request.
        extensions.remove::<Disconnect>();
        match extensions.remove::<Peer>() {
            Some(peer) if peer.name.role() == Role::Application => {
                extensions.insert(peer);
                calls.clone()
            }
            Some(peer) if peer.name.role() != Role::Gateway => admin.clone(),
            _ => all.clone(),
        }
    };

    Server::per_connection(
        select,
        Limits {
            drain_timeout,
            ..LIMITS
        },
    )
    .serve(listener, shutdown)
    .await;
}

impl Upstream {
    pub(crate) fn new(
        context: Arc<Context>,
        network: Network,
        port: u16,
        template: &InstanceTemplate,
        is_in_pod: bool,
    ) -> Self {
        let client = ProgramClient::new(network.clone(), port);
        let probe = template.probe.clone();
        let metrics_path = template.metrics.clone();
        let metrics = Metrics::new(is_in_pod, context.nacos_errors.clone())
            .with_standby_errors(context.standby_errors.clone());

        Self(Arc::new(Inner {
            dubbo: DubboClient::new(context.clone(), network.clone(), is_in_pod),
            triple: TripleClient::new(context.clone(), network.clone()),
            callee: Callee::new(context.clone()),
            context,
            network,
            client,
            health: Health::default(),
            port,
            probe,
            metrics_path,
            metrics,
            is_stable: AtomicBool::new(false),
            has_web_server: AtomicBool::new(false),
        }))
    }

    pub(crate) fn is_stable(&self) -> bool {
        self.0.is_stable.load(Ordering::Relaxed)
    }

    /// Fetches the program's own metrics in the Prometheus text format, and drops the metrics whose names have a prefix
    /// reserved for the platform. Returns `None` if the application declares no metrics path, or if the request fails.
    async fn program_metrics(&self) -> Option<String> {
        let response = self
            .0
            .client
            .get(self.0.metrics_path.as_deref()?)
            .await
            .ok()?;
        let body = Some(response)
            .filter(|response| response.status().is_success())?
            .into_body();
        let body = axum::body::to_bytes(Body::new(body), METRICS_BYTES_MAX)
            .await
            .ok()?;

        Some(own_metrics(str::from_utf8(&body).ok()?))
    }

    async fn connect(&self) -> io::Result<TcpStream> {
        self.0.network.connect(self.0.port).await
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.0.health.readiness().is_ok()
    }

    /// Keeps the program's readiness current. Returns when the sidecar must exit, so that a hung program is restarted.
    pub(crate) async fn monitor(&self, is_run_by_kubelet: bool) -> io::Error {
        if is_run_by_kubelet {
            self.0.health.monitor_for_kubelet(self).await
        } else {
            self.0.health.monitor(self).await
        }
    }

    /// Checks that the program is alive. A Dubbo provider without a web server is checked in its own protocol.
    async fn ping(&self) -> Result<(), Unready> {
        let provider = lock(&self.0.context.registrations)
            .providers()
            .first()
            .map(|provider| (provider.protocol, provider.port));
        let Some((protocol, port)) = provider else {
            return self.ping_port().await;
        };

        if port != self.0.port {
            let result = self.ping_port().await;
            let is_web_server =
                result.is_ok() || lock(&self.0.context.registrations).has_web_server();
            if self
                .0
                .has_web_server
                .fetch_or(is_web_server, Ordering::Relaxed)
                || is_web_server
            {
                return result;
            }
        }

        let has_replied = match protocol {
            Protocol::Dubbo => self.0.dubbo.ping(port).await,
            Protocol::Triple => self.0.triple.ping(port).await,
        };
        has_replied.then_some(()).ok_or(Unready::NotListening(port))
    }

    /// Checks that the program is alive by opening a connection, closing it without a request, and waiting for the
    /// program's reaction. Fails if the program accepts no connection, and does not return while the program is
    /// hung.
    ///
    /// Connecting alone would prove nothing, because the kernel accepts connections even for a hung program. A real
    /// request would run the program's code and fill its log.
    async fn ping_port(&self) -> Result<(), Unready> {
        let not_listening = |_| Unready::NotListening(self.0.port);
        let mut stream = self.connect().await.map_err(not_listening)?;
        let reply = async {
            stream.shutdown().await?;
            stream.read_u8().await
        };

        match reply.await {
            // A reset is a reply too, unless the program has exited.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                self.connect().await.map(drop).map_err(not_listening)
            }
            _ => Ok(()),
        }
    }

    /// Records that the program has responded, and wraps the response's body so that each further part also counts as a
    /// sign of life. A program that streams a long response is thus not taken for hung.
    fn observe(&self, body: Incoming) -> Body {
        let inner = self.0.clone();
        inner.health.record_response();

        Body::new(body.map_frame(move |frame| {
            inner.health.record_progress();
            frame
        }))
    }

    /// Sends a request to the program. A request for a unit first waits until the sidecar's routes have reached the
    /// request's epoch.
    pub(crate) async fn send(&self, mut request: Request) -> Result<Response, Problem> {
        let uri = request
            .uri()
            .path_and_query()
            .filter(|path| path.as_str().starts_with('/'))
            .cloned()
            .map(Uri::from);
        *request.uri_mut() = uri.ok_or_else(|| {
            Problem::new(Code::RequestInvalid, "the request target must be a path")
        })?;

        match unit_of(request.headers()) {
            None => self.clone().exchange(request).await,
            Some((unit, epoch)) => {
                let mut routes = self.0.context.routes.subscribe();
                let is_known = routes
                    .wait_for(|routes| routes.get(&unit).is_some_and(|route| route.epoch >= epoch));
                timeout(ROUTES_TIMEOUT, is_known)
                    .await
                    .map(drop)
                    .map_err(|_| not_executed("the sidecar does not know the epoch"))?;

                // The program keeps working when the gateway disconnects, so a separate task waits for the response and
                // keeps the request counted.
                let guard = self.0.context.track(unit, epoch);
                let response = self.clone().exchange(request);
                let (mut sender, receiver) = oneshot::channel();
                tokio::spawn(async move {
                    let abandoned = async {
                        sender.closed().await;
                        sleep(ABANDONED_TIMEOUT).await;
                    };
                    tokio::select! {
                        result = response => drop((guard, sender.send(result))),
                        () = abandoned => {}
                    }
                });

                receiver
                    .await
                    .map_err(|_| Problem::new(Code::OutcomeUnknown, "the sidecar is stopping"))?
            }
        }
    }

    /// Sends a request to the program's HTTP port, or a Dubbo call to the program's Dubbo port.
    async fn exchange(self, request: Request) -> Result<Response, Problem> {
        if has_protocol(&request, Protocol::Dubbo.as_str()) {
            let response = Box::pin(self.0.dubbo.call(request)).await?;
            // A one-way call shows nothing about the program.
            if response.status() != StatusCode::ACCEPTED {
                self.0.health.record_response();
            }
            return Ok(response);
        }

        let result = self.0.client.clone().send(request).await;
        result
            .map(|response| response.map(|body| self.observe(body)))
            .map_err(|error| {
                let (code, cause) = match error {
                    SendError::Connect(error) => (Code::UnitUnavailable, chain(&error)),
                    SendError::Exchange(error) if error.is_parse_too_large() => {
                        return response_too_large();
                    }
                    SendError::Exchange(error) => (Code::OutcomeUnknown, chain(&error)),
                };
                tracing::warn!(error = cause, "the application did not respond");
                Problem::new(code, "the application did not respond")
            })
    }

    /// Serves a direct call from another sidecar. Returns `None` to refuse the call, which the caller then sends
    /// through the gateway.
    async fn call(&self, request: Request) -> Option<Response> {
        let (call, request) = self.0.callee.admit(request).await?;
        if !self.is_stable()
            || !self.0.health.is_ready()
            || !self.0.health.admits(Box::pin(self.ping())).await
        {
            return None;
        }

        let response = if call.is_grpc {
            let program = if has_protocol(&request, Protocol::Triple.as_str()) {
                let uri = request.uri().clone();
                self.0.triple.channel_for(uri.path()).await
            } else {
                grpc::connect(Box::new(self.connect().await.ok()?)).await
            };
            call.relay_grpc(request, program.ok()?)?
        } else {
            let result = timeout(call.timeout, self.send(request)).await;
            call.finish(result.unwrap_or_else(|_| {
                Err(Problem::new(
                    Code::RouteTimeout,
                    "the application did not respond in time",
                ))
            }))?
        };

        self.0.metrics.record_response(response.status().as_u16());
        Some(response)
    }

    async fn forward(&self, mut request: Request) -> Result<Response, Problem> {
        let protocol = request.headers().get(header::UPGRADE).cloned();
        let upgrade = protocol.as_ref().map(|_| upgrade::on(&mut request));
        if protocol.is_some_and(|protocol| protocol == UPGRADE_TUNNEL) {
            if has_protocol(&request, Protocol::Triple.as_str()) {
                let (head, _) = request.into_parts();
                let program = self.0.triple.channel_for(head.uri.path()).await?;
                tokio::spawn(triple::relay_tunnel(upgrade, program, head));
            } else {
                let stream = self
                    .connect()
                    .await
                    .map_err(|_| not_executed("the application does not accept connections"))?;
                tokio::spawn(splice(upgrade, async { Some(stream) }));
            }

            let headers = [
                (header::CONNECTION, "upgrade"),
                (header::UPGRADE, UPGRADE_TUNNEL),
            ];
            return Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response());
        }

        let mut response = self.send(request).await?;
        *response.version_mut() = Version::HTTP_11;
        if response.status() >= StatusCode::BAD_REQUEST {
            response
                .headers_mut()
                .insert(HEADER_PROGRAM_ERROR, HeaderValue::from_static("1"));
        }

        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let upgraded = upgrade::on(&mut response);
            tokio::spawn(splice(upgrade, async {
                upgraded.await.ok().map(TokioIo::new)
            }));
        } else {
            // The program's connection handling must not close the gateway's connection.
            response.headers_mut().remove(header::CONNECTION);
        }

        Ok(response)
    }
}

fn response_too_large() -> Problem {
    tracing::warn!("the application's response headers exceed the limit");
    Problem::new(
        Code::ResponseTooLarge,
        format!(
            "a response can have at most {PROGRAM_RESPONSE_FIELDS_MAX} header fields and 64 KiB of headers; combine or remove fields"
        ),
    )
}

impl Monitored for Upstream {
    fn check(&self) -> Check<'_> {
        Box::pin(async move {
            let Some(path) = self.0.probe.as_deref() else {
                return self.ping().await;
            };
            let response = self.0.client.get(path).await?;

            // Many servers log an error if their client leaves early.
            let status = response.status();
            let body = axum::body::to_bytes(Body::new(response.into_body()), METRICS_BYTES_MAX);
            drop(timeout(SCRAPE_TIMEOUT, body).await);

            if status.is_success() {
                return Ok(());
            }
            Err(Unready::Status {
                path: path.to_owned(),
                status,
            })
        })
    }

    fn request_timeout(&self) -> Option<Duration> {
        let context = &self.0.context;
        if context
            .routes
            .borrow()
            .values()
            .any(|route| route.database.is_none())
        {
            return None;
        }

        Some(Duration::from_secs(
            context.bindings().ok()?.timeout_s.into(),
        ))
    }
}

fn not_executed(detail: &str) -> Problem {
    Problem::new(Code::UnitUnavailable, detail)
}

fn has_protocol(request: &Request, protocol: &str) -> bool {
    request
        .headers()
        .get(HEADER_PROTOCOL)
        .is_some_and(|value| value == protocol)
}

fn unit_of(headers: &HeaderMap) -> Option<(UnitId, Epoch)> {
    let text = |name| headers.get(name)?.to_str().ok();
    Some((
        text(HEADER_UNIT)?.parse().ok()?,
        Epoch(text(HEADER_EPOCH)?.parse().ok()?),
    ))
}

/// Copies bytes between the gateway and the program once both have switched protocols.
async fn splice(
    gateway: Option<OnUpgrade>,
    program: impl Future<Output = Option<impl Stream>>,
) -> Option<(u64, u64)> {
    copy_bidirectional(&mut TokioIo::new(gateway?.await.ok()?), &mut program.await?)
        .await
        .ok()
}

async fn ready(State(upstream): State<Upstream>) -> Response {
    match upstream.0.health.readiness() {
        Ok(()) => StatusCode::OK.into_response(),
        Err(reason) => {
            let headers = [(HEADER_UNREADY_REASON, reason.to_string())];
            (StatusCode::SERVICE_UNAVAILABLE, headers).into_response()
        }
    }
}

fn readiness(is_ready: bool) -> StatusCode {
    if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

async fn scrape(State(upstream): State<Upstream>) -> Response {
    let (mut own, counters) = upstream.0.context.otlp.scrape().await;
    if let Ok(Some(scraped)) = timeout(SCRAPE_TIMEOUT, upstream.program_metrics()).await {
        own.push_str(&scraped);
    }

    let mut families = upstream.0.metrics.collect();
    families.extend(counters);
    match metrics::encode_text(families) {
        Ok(text) if own.is_empty() => {
            ([(header::CONTENT_TYPE, metrics::MEDIA_TYPE)], text).into_response()
        }
        // The older Prometheus text format can carry both the program's and the sidecar's metrics.
        Ok(text) => (
            [(header::CONTENT_TYPE, "text/plain; version=0.0.4")],
            own + &text,
        )
            .into_response(),
        Err(error) => problem_response(&Problem::new(Code::Internal, error.to_string())),
    }
}

/// Handles a direct call from the sidecar of another application, by passing it to the program. If the call is not
/// admitted, responds with a refusal, after which the caller uses the gateway.
async fn serve_caller(State(upstream): State<Upstream>, request: Request) -> Response {
    upstream.call(request).await.unwrap_or_else(refusal)
}

async fn drain(callee: &Callee, uri: Uri) -> StatusCode {
    let Ok(Query(request)) = Query::<DrainRequest>::try_from_uri(&uri) else {
        return StatusCode::BAD_REQUEST;
    };

    if callee.is_drained(&request).await {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    }
}

/// Lists the Dubbo interfaces that the gateway permits the caller to discover. An interface's parameters can contain a token.
fn answer_lookup(context: &Context, headers: &HeaderMap) -> Response {
    let is_permitted = |interface: &str| {
        let mut values = headers.get_all(HEADER_INTERFACES).into_iter();
        headers.contains_key(HEADER_INTERFACES)
            && values.all(|value| discloses(value.to_str().unwrap_or_default(), interface))
    };

    let mut providers = lock(&context.registrations).providers().to_vec();
    providers.retain(|provider| is_permitted(provider.interface()));
    Json(providers).into_response()
}

/// Serves a request from a gateway. A request that names this application goes to the program, whatever its path. Only
/// the gateway's own readiness and drain requests name no application.
async fn serve_gateway(State(upstream): State<Upstream>, request: Request) -> Response {
    // The sidecars of this host use the same Unix domain socket.
    if request.headers().contains_key(HEADER_DIRECT) {
        return serve_caller(State(upstream), request).await;
    }

    let Inner {
        context,
        callee,
        health,
        is_stable,
        ..
    } = &*upstream.0;
    if request.uri().path() == DRAIN_PATH && !request.headers().contains_key(HEADER_SERVICE) {
        let uri = request.uri().clone();
        return drain(callee, uri).await.into_response();
    }

    match request.headers().get(HEADER_SERVICE) {
        Some(service) if *service == context.name => {}
        None if request.uri().path() == "/readyz" => {
            is_stable.fetch_or(
                request.headers().contains_key(HEADER_STABLE),
                Ordering::Relaxed,
            );

            // An unresponsive program counts as ready, or the gateway would abandon the long request that it may be working on.
            return (readiness(health.is_ready()), Json(callee.take_counts())).into_response();
        }
        // The address of a Pod is soon reused.
        _ => {
            return problem_response(&not_executed(
                "this instance belongs to another application",
            ));
        }
    }

    if has_protocol(&request, PROTOCOL_LOOKUP) {
        return answer_lookup(context, request.headers());
    }

    if !health.admits(Box::pin(upstream.ping())).await {
        let problem = Problem::new(
            Code::Overloaded,
            "the application is busy, or does not respond",
        );
        return ([(HEADER_PROGRAM_BUSY, "1")], problem_response(&problem)).into_response();
    }

    let is_for_dubbo = request.headers().contains_key(HEADER_PROTOCOL);
    let response = match upstream.forward(request).await {
        Ok(response) => response,
        // The gateway must try another instance, but must not eject this instance. Otherwise one caller's Dubbo calls could
        // take an application without Dubbo out of service.
        Err(problem) if is_for_dubbo && problem.platform_code() == Some(Code::UnitUnavailable) => {
            tracing::warn!(%problem, "cannot deliver a Dubbo call");
            ([(HEADER_PROGRAM_BUSY, "1")], problem_response(&problem)).into_response()
        }
        Err(problem) => problem_response(&problem),
    };
    upstream
        .0
        .metrics
        .record_response(response.status().as_u16());

    response
}
