//! The collector's HTTP server: an authorizing proxy for Prometheus and Alertmanager, the log API, the relay
//! to webhooks, and `/metrics`.

use std::collections::BTreeSet;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{self, Extension, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use axum::{Json, Router};
use dujiang_access::query_window::QueryWindow;
use dujiang_api::telemetry::TelemetryRetention;
use dujiang_logs::{Logs, Sender};
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, TlsListener};
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_service::metrics::{self, MetricFamily};
use dujiang_types::error::chain;
use dujiang_types::{Code, DcId, HostId, Problem};
use jiff::Timestamp;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::coverage::{Coverage, Observation, Store, Subject, append_warnings, log_warnings};
use crate::engine::Backend;
use crate::engines::{Backends, QUERY_TIMEOUT};
use crate::inventory::Inventory;
use crate::options::{Options, TelemetryError};
use crate::processes::Processes;
use crate::takeover::{COLLECTING_PATH, NOTIFYING_PATH};
use crate::webhook::{self, RELAY_PATH};
use crate::{host, logs, remote_write, slo, storage_usage};

/// The HTTP server's connection limits. Connections are closed after an hour, so that peers must present a current
/// certificate.
const LIMITS: Limits = Limits {
    connections: 256,
    max_age: Some(Duration::from_secs(60 * 60)),
    ..Limits::DEFAULT
};
/// The largest request body that is proxied: about ten times the size of a remote write request.
const BODY_BYTES_MAX: usize = 4 << 20;
/// The timeout of a proxied request. It is longer than Prometheus' query timeout, so that Prometheus' own error reaches
/// the client.
const PROXY_TIMEOUT: Duration = QUERY_TIMEOUT.saturating_add(Duration::from_secs(5));
/// The path of the collector's endpoint at which other data centers deliver their metrics by Prometheus remote write.
const WRITE: &str = "/api/v1/write";
/// The URL-encoded Alertmanager filter `severity!="heartbeat"`. The collector adds it to a query for alerts, so that
/// the result omits heartbeat alerts.
const NO_HEARTBEAT: &str = "filter=severity%21%3D%22heartbeat%22";
/// The media type of a query in the body of a request.
const FORM: &str = "application/x-www-form-urlencoded";
/// Seconds of a day.
const DAY: f64 = 24.0 * 60.0 * 60.0;
/// Allowlist of read-only Prometheus endpoints that do not reveal its configuration.
const READABLE: &[&str] = &[
    "query",
    "query_range",
    "query_exemplars",
    "format_query",
    "labels",
    "series",
    "metadata",
    "rules",
    "alerts",
    "status/buildinfo",
];
/// Proxied headers. `Accept-Encoding` is omitted because compression costs more than the query.
const FORWARDED_HEADERS: [HeaderName; 4] = [
    header::CONTENT_TYPE,
    header::CONTENT_ENCODING,
    HeaderName::from_static("x-prometheus-remote-write-version"),
    header::RETRY_AFTER,
];

/// What the collector's HTTP server answers requests from: the local Prometheus and Alertmanager processes, any
/// external metrics server, and the log store.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    pub(crate) local: Backends,
    /// The external metrics server that is asked before the local Prometheus. `None` if no usable server is configured.
    pub(crate) external: watch::Receiver<Option<Backend>>,
    pub(crate) activity: watch::Receiver<Activity>,
    /// The hosts, applications and alert receivers, from the agent's resource cache of at most a second ago. `None` while
    /// the cache is unreadable.
    pub(crate) inventory: watch::Receiver<Option<Arc<Inventory>>>,
    pub(crate) logs: Logs,
}

/// What the collector's main loop has last observed of the local processes and of the other collectors.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    /// Whether the local Prometheus is ready.
    pub(crate) is_collecting: bool,
    /// Whether the local Prometheus and Alertmanager are both ready.
    pub(crate) is_notifying: bool,
    /// The other data centers whose standby collector may write samples, because the primary collector is down.
    pub(crate) without_primary: BTreeSet<DcId>,
}

#[derive(Debug, Clone)]
struct App {
    dc: DcId,
    host: HostId,
    options: Arc<Options>,
    servers: Servers,
    processes: Processes,
}

impl App {
    fn retention(&self) -> TelemetryRetention {
        self.inventory()
            .and_then(|inventory| Some(inventory.data_center(&self.dc)?.telemetry.retention))
            .unwrap_or_default()
    }

    fn inventory(&self) -> Option<Arc<Inventory>> {
        self.servers.inventory.borrow().clone()
    }
}

/// Binds the listener and returns the server future. `dir` is the data center's directory.
pub(crate) async fn listen(
    options: &Options,
    dir: &Path,
    servers: Servers,
) -> Result<impl Future<Output = ()> + Send + use<>, TelemetryError> {
    let acceptor = Acceptor::new(&options.identity, AllowedPeers::platform())?;
    let bound = TcpListener::bind(options.listen).await;
    let listener = bound.map_err(|source| TelemetryError::Listen {
        address: options.listen,
        source,
    })?;
    tracing::info!(address = %options.listen, "serving");

    let agent = options
        .data
        .join("run")
        .join(format!("agent-{}.json", options.dc));
    let processes = Processes::new(dir.join("run"), agent);
    let app = App {
        dc: options.dc.clone(),
        host: options.host(),
        options: Arc::new(options.clone()),
        servers,
        processes,
    };

    Ok(Server::new(router(app), LIMITS).serve(
        TlsListener::mutual(listener, acceptor),
        std::future::pending(),
    ))
}

fn router(app: App) -> Router {
    let logs = app.servers.logs.router();
    let logs = logs.layer(middleware::from_fn_with_state(app.clone(), annotate_logs));
    let logs = logs.layer(middleware::from_fn_with_state(app.clone(), authorize_logs));
    let queries = Router::new()
        .route("/api/v1/{*what}", any(read))
        .route("/api/v2/alerts", get(alerts))
        .route("/api/v2/silences", get(silences).post(silences))
        .route("/api/v2/silence/{id}", get(silences).delete(silences))
        .route_layer(middleware::from_fn(authorize_queries));

    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(|| async { "ok\n" }))
        .route("/metrics", get(scrape))
        .route(
            "/metrics/self",
            get(|| async { metrics_response(vec![build_info()]) }),
        )
        .route(WRITE, post(write))
        .route(COLLECTING_PATH, get(collecting))
        .route(NOTIFYING_PATH, get(notifying))
        .route(&format!("{RELAY_PATH}/{{name}}"), post(relay))
        .merge(queries)
        .with_state(app)
        .merge(logs)
        .fallback(|| async {
            problem_response(&Problem::new(
                Code::RouteUnknown,
                "unknown path; use /api/v1/, /v1/logs or /metrics",
            ))
        })
        .method_not_allowed_fallback(|| async {
            problem_response(&Problem::new(Code::MethodNotAllowed, ""))
        })
}

/// Responds with 200 if this host's Prometheus is ready, and otherwise with 503. Other collectors probe this endpoint
/// to decide on a takeover.
async fn collecting(State(app): State<App>) -> StatusCode {
    readiness(app.servers.activity.borrow().is_collecting)
}

/// Responds with 200 if this host's Prometheus and Alertmanager are ready, and otherwise with 503. A collector outside
/// the Alertmanager cluster probes this endpoint to decide whether it must send notifications itself.
async fn notifying(State(app): State<App>) -> StatusCode {
    readiness(app.servers.activity.borrow().is_notifying)
}

fn readiness(is_ready: bool) -> StatusCode {
    if is_ready {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

/// Sends a notification of the local Alertmanager to a webhook. Alertmanager retries after a 5xx status.
async fn relay(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    extract::Path(name): extract::Path<String>,
    Json(notification): Json<serde_json::Value>,
) -> StatusCode {
    // Alertmanager presents the collector's own certificate.
    if peer.name != *app.options.identity.name() {
        return StatusCode::FORBIDDEN;
    }

    let Some(inventory) = app.inventory() else {
        return StatusCode::SERVICE_UNAVAILABLE;
    };
    let data_center = inventory.data_center(&app.dc);
    let Some(receiver) = data_center.and_then(|spec| spec.telemetry.receivers.get(&name)) else {
        return StatusCode::NOT_FOUND;
    };

    match webhook::deliver(&app.options, receiver, &notification).await {
        Ok(()) => StatusCode::OK,
        Err(error) => {
            tracing::error!(
                receiver = name,
                error = chain(&error),
                "cannot deliver a notification"
            );
            StatusCode::BAD_GATEWAY
        }
    }
}

/// Serves host, process, log store and SLO metrics.
async fn scrape(State(app): State<App>) -> Response {
    let read = tokio::task::spawn_blocking(move || {
        let mut metrics = vec![build_info()];
        metrics.extend(host::collect());
        metrics.extend(app.processes.collect());
        metrics.extend(logs::collect(&app.servers.logs));
        if app.servers.activity.borrow().is_collecting {
            metrics.push(storage_usage::collect(&app.options.data, app.retention()));
        }

        let name = app.options.identity.name();
        let inventory = app
            .inventory()
            .filter(|inventory| inventory.collector_named(name).is_some());
        metrics.extend(inventory.map(|inventory| slo::collect(&inventory)));
        metrics
    });
    match read.await {
        Ok(metrics) => metrics_response(metrics),
        Err(error) => problem_response(&Problem::new(Code::Internal, error.to_string())),
    }
}

fn build_info() -> MetricFamily {
    let mut version = MetricFamily::gauge(
        "dujiang_telemetry_build_info",
        "Always 1; labeled with the version",
    );
    version.add(
        vec![(
            "version",
            dujiang_service::build::current().version.to_owned(),
        )],
        1.0,
    );
    version
}

fn metrics_response(metrics: Vec<MetricFamily>) -> Response {
    match metrics::encode_text(metrics) {
        Ok(text) => ([(header::CONTENT_TYPE, metrics::MEDIA_TYPE)], text).into_response(),
        Err(error) => problem_response(&Problem::new(Code::Internal, error.to_string())),
    }
}

/// Whether clients may call the Prometheus endpoint at this path below `/api/v1/`. Only read-only endpoints that do not
/// reveal Prometheus' configuration are allowed.
fn is_readable(endpoint: &str) -> bool {
    let label = endpoint
        .strip_prefix("label/")
        .and_then(|rest| rest.strip_suffix("/values"));
    READABLE.contains(&endpoint)
        || label.is_some_and(|name| !name.is_empty() && !name.contains('/'))
}

async fn read(State(app): State<App>, request: Request) -> Response {
    let endpoint = request
        .uri()
        .path()
        .trim_start_matches("/api/v1/")
        .to_owned();
    if !is_readable(&endpoint) {
        return problem_response(&Problem::new(
            Code::RouteUnknown,
            format!("the endpoint {endpoint} is not exposed"),
        ));
    }

    if ![Method::GET, Method::HEAD, Method::POST].contains(request.method()) {
        return problem_response(&Problem::new(Code::MethodNotAllowed, "use GET or POST"));
    }

    let (parts, body) = match buffer(request).await {
        Ok(request) => request,
        Err(rejection) => return rejection,
    };

    // Prometheus also reads multipart forms, whose parameters neither this collector nor the control server would check.
    let content_type = parts.headers.get(header::CONTENT_TYPE);
    if !body.is_empty()
        && !content_type.is_some_and(|value| value.as_bytes().starts_with(FORM.as_bytes()))
    {
        return problem_response(&Problem::new(
            Code::RequestInvalid,
            format!("send the parameters as {FORM}"),
        ));
    }

    // Rules are always evaluated locally.
    let is_local = ["rules", "alerts"].contains(&endpoint.as_str());
    let external = if is_local {
        None
    } else {
        app.servers.external.borrow().clone()
    };

    let parameters: Vec<_> = [parts.uri.query().unwrap_or_default().as_bytes(), &body]
        .into_iter()
        .flat_map(|form| form_urlencoded::parse(form).into_owned())
        .collect();
    let window = QueryWindow::of(&endpoint, &parameters, now());
    let store = if window.start_s < now() - f64::from(app.retention().metrics_days) * DAY {
        Store::LongTerm
    } else {
        Store::Recent
    };

    let subject = if is_local {
        Subject::Alerts
    } else {
        Subject::Metrics
    };
    let mut coverage = coverage(&app, subject, store, window).await;
    // Another collector may not be configured to query the external server.
    coverage.is_incomplete &= external.is_none();

    let local = store.backend(&app.servers.local).clone();
    let servers = external.into_iter().chain([local]).collect();
    let response = proxy_with_fallback(servers, parts, body).await;
    coverage.annotate(response).await
}

/// Checks which data centers' metrics this collector has now, and whether `store` has unverified samples in `window`.
async fn coverage(app: &App, subject: Subject, store: Store, window: QueryWindow) -> Coverage {
    let observation = Observation::read(&app.servers.local, store, window).await;

    let Some(inventory) = app.inventory() else {
        return Coverage::of(None, app.dc.as_str(), &[], subject);
    };
    let others: Vec<&str> = inventory.others(&app.dc).into_keys().collect();
    Coverage::of(observation.as_ref(), app.dc.as_str(), &others, subject)
}

fn now() -> f64 {
    Timestamp::now().as_duration().as_secs_f64()
}

/// Lists alerts, excluding the heartbeat.
///
/// Without Prometheus, for example on a full disk, Alertmanager's list is empty whatever happens. The request then fails,
/// and the control server asks the next collector.
async fn alerts(State(app): State<App>, mut request: Request) -> Response {
    if !app.servers.activity.borrow().is_collecting {
        return problem_response(&Problem::new(
            Code::MetricsUnavailable,
            "Prometheus is unreachable; see the telemetry collector's log",
        ));
    }

    let query = request
        .uri()
        .query()
        .map_or_default(|query| format!("{query}&"));
    match format!("{}?{query}{NO_HEARTBEAT}", request.uri().path()).parse() {
        Ok(uri) => *request.uri_mut() = uri,
        Err(error) => {
            return problem_response(&Problem::new(Code::RequestInvalid, error.to_string()));
        }
    }

    let present = QueryWindow::at(now());
    let coverage = coverage(&app, Subject::Alerts, Store::Recent, present).await;
    let response = proxy(app.servers.local.alerts, request).await;
    coverage.annotate(response).await
}

async fn silences(State(app): State<App>, request: Request) -> Response {
    proxy(app.servers.local.alerts, request).await
}

/// Middleware that allows only control servers to access metrics, alerts and silences, because these describe every
/// tenant. Control servers authorize users before proxying here.
///
/// An operator certificate is rejected too, because only control servers know whether its holder still has access.
async fn authorize_queries(
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    if peer.name.role() != Role::Control {
        return problem_response(&Problem::new(
            Code::Forbidden,
            format!("{} may not access metrics, alerts or silences", peer.name),
        ));
    }

    next.run(request).await
}

/// Adds to the result of a log search the warnings about data centers whose latest lines may be missing.
async fn annotate_logs(State(app): State<App>, request: Request, next: Next) -> Response {
    if !request.method().is_safe() {
        return next.run(request).await;
    }

    let inventory = app.inventory();
    let mut expected = vec![app.dc.as_str()];
    if let Some(inventory) = &inventory {
        expected.extend(inventory.others(&app.dc).into_keys());
    }

    let (mut response, warnings) = tokio::join!(
        next.run(request),
        log_warnings(&app.servers.local.metrics, &expected)
    );
    if response.status().is_success() {
        append_warnings(response.headers_mut(), &warnings);
    }
    response
}

/// Logs may contain customer data: only control servers may read them, and only other
/// collectors may write.
async fn authorize_logs(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    mut request: Request,
    next: Next,
) -> Response {
    if let Some(dc) = peer.name.dc() {
        let host = peer.name.host().cloned().unwrap_or_else(|| dc.into());
        let is_trusted = app
            .inventory()
            .is_some_and(|inventory| inventory.trusts_host(&host));

        let sender = Sender {
            host,
            dc: dc.clone(),
            is_trusted,
        };
        request.extensions_mut().insert(sender);
    }

    let allowed = if request.method().is_safe() {
        peer.name.role() == Role::Control
    } else {
        peer.name.role() == Role::Telemetry && peer.name.host() != Some(&app.host)
    };
    if allowed {
        next.run(request).await
    } else {
        problem_response(&Problem::new(
            Code::Forbidden,
            format!("{} may not access logs", peer.name),
        ))
    }
}

/// Accepts remote write only from a collector of another data center, and only for series of that data center. A
/// standby collector may write only while its primary collector is down.
async fn write(
    State(app): State<App>,
    Extension(peer): Extension<Peer>,
    request: Request,
) -> Response {
    // The sender retries after a 5xx status.
    let Some(inventory) = app.inventory() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let sender = inventory.collector_named(&peer.name);
    let Some(sender) = sender.filter(|sender| sender.spec.dc != app.dc) else {
        return problem_response(&Problem::new(
            Code::Forbidden,
            format!("{} may not write metrics", peer.name),
        ));
    };

    let origin = &sender.spec.dc;
    let is_primary_down = app
        .servers
        .activity
        .borrow()
        .without_primary
        .contains(origin);
    if !inventory.is_primary(sender) && !is_primary_down {
        // The standby may have noticed the outage first. With this status, its Prometheus keeps the samples and retries.
        return problem_response(&Problem::new(
            Code::MetricsUnavailable,
            "a standby collector may write metrics only while its primary collector is down",
        ));
    }

    let (parts, body) = match buffer(request).await {
        Ok(request) => request,
        Err(rejection) => return rejection,
    };
    match remote_write::admit(body, sender, &inventory, Timestamp::now()) {
        Ok(body) => proxy_with_fallback(vec![app.servers.local.metrics], parts, body).await,
        Err(error) => problem_response(&Problem::new(Code::RequestInvalid, error.to_string())),
    }
}

async fn proxy(server: Backend, request: Request) -> Response {
    match buffer(request).await {
        Ok((parts, body)) => proxy_with_fallback(vec![server], parts, body).await,
        Err(rejection) => rejection,
    }
}

async fn buffer(request: Request) -> Result<(Parts, Bytes), Response> {
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, BODY_BYTES_MAX).await;
    body.map(|body| (parts, body))
        .map_err(|error| problem_response(&Problem::new(Code::RequestTooLarge, error.to_string())))
}

/// Sends a request to each of `servers` in turn, and returns the first response, whatever its status. A query that
/// fails after it has reached a server is not sent to the next server, because the query may have caused the failure.
async fn proxy_with_fallback(servers: Vec<Backend>, parts: Parts, body: Bytes) -> Response {
    for Backend { client, base } in servers {
        let request = client.request(parts.method.clone(), format!("{base}{}", parts.uri));
        let request = request
            .headers(forwarded_headers(&parts.headers))
            .body(body.clone())
            .timeout(PROXY_TIMEOUT);
        match request.send().await {
            Ok(response) => {
                let status = response.status();
                let headers = forwarded_headers(response.headers());
                return (status, headers, Body::from_stream(response.bytes_stream()))
                    .into_response();
            }
            // The query may be what has crashed this backend, so no other backend gets it.
            Err(error) if !error.is_connect() && parts.uri.path().starts_with("/api/v1/query") => {
                tracing::warn!(%error, base, "the metrics backend failed during a query");
                // A working Prometheus reports a slow query itself, before this timeout.
                let detail = if error.is_timeout() {
                    "Prometheus did not answer; try again, and see `dujiang logs prometheus` if the error persists"
                } else {
                    "Prometheus timed out or failed during the query; narrow the query, or try again later"
                };
                return problem_response(&Problem::new(Code::EngineFailed, detail));
            }
            Err(error) => tracing::warn!(%error, base, "the metrics backend is unreachable"),
        }
    }
    problem_response(&Problem::new(
        Code::MetricsUnavailable,
        "Prometheus is unreachable; see the telemetry collector's log",
    ))
}

fn forwarded_headers(headers: &HeaderMap) -> HeaderMap {
    FORWARDED_HEADERS
        .iter()
        .filter_map(|name| Some((name.clone(), headers.get(name)?.clone())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_read_endpoints() {
        for endpoint in [
            "query",
            "query_range",
            "series",
            "label/dc/values",
            "alerts",
            "status/buildinfo",
        ] {
            assert!(is_readable(endpoint), "{endpoint}");
        }
        for endpoint in [
            "write",
            "admin/tsdb/delete_series",
            "status/config",
            "label//values",
            "label/a/b/values",
            "",
        ] {
            assert!(!is_readable(endpoint), "{endpoint}");
        }
    }
}
