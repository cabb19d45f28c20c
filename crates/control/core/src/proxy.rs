//! Reverse proxy to other platform services: the leader, telemetry collectors and agents.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use dujiang_api::host::{self, Host, HostSpec};
use dujiang_api::protocol::LEADER_HINT;
use dujiang_api::telemetry::INCOMPLETE_HEADER;
use dujiang_service::lock;
use dujiang_types::{Code, Problem};
use reqwest::ClientBuilder;

use crate::error::{ApiError, ApiResult, chain, not_leader};
use crate::router::{UPLOAD_SUFFIX, UPLOAD_TIME_MAX};
use crate::{Cluster, body};

/// Header with the client address of a request forwarded to the leader.
pub const FROM: &str = "dujiang-from";
/// How long this server waits for the response headers of a telemetry collector. The limit leaves time to try a second
/// collector within the same request.
const COLLECTOR_TIMEOUT: Duration = Duration::from_secs(9);
const QUERY_FAILED: &str =
    "Prometheus timed out or failed during the query; narrow the query, or try again later";
/// How long a collector that has failed a request is tried last.
const DEMOTION_TIME: Duration = Duration::from_secs(30);
/// Longest wait for the next bytes of an agent's response.
const AGENT_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a request forwarded to the leader; longer than the leader's own.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(25);
/// Connect timeout for collectors and gateways; short, because each data center has one.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const LEADER_HEADERS: &[&str] = &[
    "authorization",
    "content-type",
    "cookie",
    "if-match",
    "if-none-match",
    "idempotency-key",
    "x-csrf-token",
    "x-hub-signature-256",
];
const COLLECTOR_HEADERS: &[&str] = &["content-type", "accept-encoding"];
const RESPONSE_HEADERS: &[&str] = &[
    "content-type",
    "content-encoding",
    "cache-control",
    "etag",
    "retry-after",
    "idempotency-replayed",
    "warning",
];

/// The clients with which a server calls other platform processes in its own name. Every server has them as an extension.
#[derive(Debug, Clone)]
pub struct Clients {
    peers: reqwest::Client,
    collectors: reqwest::Client,
    agents: reqwest::Client,
    failed_collectors: FailedCollectors,
}

impl Clients {
    /// Builds the HTTP clients for other control servers (`peers`), telemetry collectors and agents, each with its own
    /// timeouts. Each builder must present this server's certificate, and accept only the role of the processes that it
    /// calls.
    pub fn new(
        peers: ClientBuilder,
        collectors: ClientBuilder,
        agents: ClientBuilder,
    ) -> reqwest::Result<Self> {
        Ok(Self {
            peers: peers.timeout(FORWARD_TIMEOUT).build()?,
            collectors: collectors.connect_timeout(CONNECT_TIMEOUT).build()?,
            agents: agents
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(AGENT_READ_TIMEOUT)
                .pool_max_idle_per_host(0)
                .build()?,
            failed_collectors: FailedCollectors::default(),
        })
    }
}

/// Why a download from an agent failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum AgentError {
    #[error("the agent is unreachable: {}", chain(.0))]
    Unreachable(reqwest::Error),
    #[error("{}", chain(.0))]
    InvalidResponse(reqwest::Error),
    #[error("{}", .0.detail)]
    Rejected(Problem),
}

/// Returns the URL of the leading control server, if known. In a replicated control plane, each server is named after
/// its data center.
fn leader_url(cluster: &Cluster) -> Option<String> {
    let cache = cluster.unguarded_snapshot();
    let name = cluster.leader.name();
    let leader = cache
        .control_hosts()
        .find(|host| host.dc.as_str() == name)?;
    Some(format!("https://{}", leader.control_address()))
}

/// The error with which a follower tells a client to send its request to the leader, if the request cannot be
/// forwarded. The error includes the leader's URL if that is known.
pub fn redirect(cluster: &Cluster) -> ApiError {
    let hint = |url| ApiError::retry_after(1, Code::NotLeader, format!("{LEADER_HINT}{url}"));
    leader_url(cluster).map_or_else(not_leader, hint)
}

/// Forwards a request without a known caller, such as a webhook, to the leader, whose handler authenticates the
/// request. Fails if the request was already forwarded once.
pub async fn anonymously_to_leader(cluster: &Cluster, request: Request) -> ApiResult<Response> {
    if request.headers().contains_key(FROM) {
        return Err(not_leader());
    }
    to_leader(cluster, Ipv4Addr::UNSPECIFIED.into(), request).await
}

/// Forwards a request from this follower to the leader, and returns the leader's response. The leader authenticates the
/// session again, and is told the client's address `from`. If the leader is reached but does not respond, the error
/// says that the outcome is unknown.
pub async fn to_leader(cluster: &Cluster, from: IpAddr, request: Request) -> ApiResult<Response> {
    let leader = leader_url(cluster).ok_or_else(not_leader)?;
    let failed = |error: reqwest::Error| {
        tracing::warn!(
            error = chain(&error),
            "cannot forward a request to the leader"
        );
        if error.is_connect() {
            return not_leader();
        }

        ApiError::new(
            Code::OutcomeUnknown,
            "the leader did not respond; check whether the change took effect",
        )
    };

    let (parts, body) = request.into_parts();
    let request = cluster
        .extension::<Clients>()
        .peers
        .request(parts.method, format!("{leader}{}", parts.uri));
    let request = request
        .headers(select(&parts.headers, LEADER_HEADERS))
        .header(FROM, from.to_string());

    let route = parts.extensions.get::<MatchedPath>();
    let request = if route.is_some_and(|route| route.as_str().ends_with(UPLOAD_SUFFIX)) {
        request
            .timeout(UPLOAD_TIME_MAX)
            .body(reqwest::Body::wrap_stream(body.into_data_stream()))
    } else {
        request.body(body::read(body).await?)
    };
    let response = request.send().await.map_err(failed)?;

    let status = response.status();
    let headers = select(response.headers(), RESPONSE_HEADERS);
    Ok((
        status,
        headers,
        Body::from(response.bytes().await.map_err(failed)?),
    )
        .into_response())
}

/// The time at which each telemetry collector last failed a request after receiving it, by the name of the collector's
/// host.
#[derive(Debug, Clone, Default)]
struct FailedCollectors(Arc<Mutex<BTreeMap<String, Instant>>>);

impl FailedCollectors {
    fn record(&self, host: &str) {
        lock(&self.0).insert(host.to_owned(), Instant::now());
    }

    fn contains(&self, host: &str) -> bool {
        let mut failures = lock(&self.0);
        failures.retain(|_, failed_at| failed_at.elapsed() < DEMOTION_TIME);
        failures.contains_key(host)
    }
}

/// Why a telemetry collector has not answered a forwarded request for logs, metrics or alerts.
enum CollectorFailure {
    /// The collector could not be reached, or its engine, such as Prometheus, was not running. The request can safely
    /// go to another collector.
    NotDelivered,
    /// The collector has reported that its engine timed out or crashed, possibly because of this request.
    Aborted,
    /// The collector has not answered in time, or has closed the connection. The cause is unknown: the collector may be
    /// frozen, or busy with this request.
    Unanswered,
}

/// A telemetry collector's response to a forwarded request, classified by whether the collector has marked it as
/// incomplete.
enum CollectorResponse {
    Complete(Response),
    /// Another collector may know more, for example because this collector has just started.
    Incomplete(Response),
}

/// Forwards a request to the first collector that can serve it. Every collector receives all data, but only the
/// [trusted](host::is_trusted_collector) collectors are asked, because an answer cannot be checked.
///
/// If a collector marks its response as incomplete, the next collector is asked. If all do so, the result is the response
/// with the fewest warnings.
///
/// A request during which one Prometheus has failed is never sent to another, because it may be the reason for the failure.
pub async fn to_collector(cluster: &Cluster, request: Request) -> ApiResult<Response> {
    let (parts, body) = request.into_parts();
    let body = body::read(body).await?;
    let cache = cluster.unguarded_snapshot();
    let mut hosts = cluster.hosts_nearest_first();
    let collectors = cache
        .datacenters
        .keys()
        .filter_map(|dc| host::collector(cache.hosts.values(), dc))
        .filter(|collector| host::is_trusted_collector(cache.hosts.values(), collector));
    let collectors: Vec<&str> = collectors.map(Host::name).collect();
    hosts.retain(|host| collectors.contains(&host.name()));

    let failed = &cluster.extension::<Clients>().failed_collectors;
    hosts.sort_by_cached_key(|host| failed.contains(host.name()));

    let mut incomplete = Vec::new();
    let mut query_failure = None;
    for host in hosts {
        // A possibly better response is not worth waiting for a collector that has just failed.
        if !incomplete.is_empty() && failed.contains(host.name()) {
            break;
        }

        let address = host.spec.telemetry_address();
        let request = cluster.extension::<Clients>().collectors.request(
            parts.method.clone(),
            format!("https://{address}{}", parts.uri),
        );
        let request = request
            .headers(select(&parts.headers, COLLECTOR_HEADERS))
            .body(body.clone());

        match ask_collector(request).await {
            Ok(CollectorResponse::Complete(response)) => return Ok(response),
            Ok(CollectorResponse::Incomplete(response)) => incomplete.push(response),
            Err(CollectorFailure::NotDelivered) => {}
            Err(failure) => {
                failed.record(host.name());
                tracing::warn!(%address, "telemetry collector failed or timed out");
                if parts.uri.path().starts_with("/api/v1/") {
                    query_failure = Some(failure);
                    break;
                }
            }
        }
    }

    let warnings = |response: &Response| response.headers().get_all(header::WARNING).iter().count();
    if let Some(response) = incomplete.into_iter().min_by_key(warnings) {
        return Ok(response);
    }

    if let Some(failure) = query_failure {
        let detail = if matches!(failure, CollectorFailure::Unanswered) {
            "the telemetry collector did not answer; try again, and see `dujiang logs telemetry` if the error persists"
        } else {
            QUERY_FAILED
        };
        // The status is not 503, at which clients would try the next control server.
        return Err(ApiError::new(Code::EngineFailed, detail));
    }

    Err(ApiError::new(
        Code::MetricsUnavailable,
        "no telemetry collector on a control host is reachable; see `dujiang logs telemetry`",
    ))
}

async fn ask_collector(
    request: reqwest::RequestBuilder,
) -> Result<CollectorResponse, CollectorFailure> {
    let response = match tokio::time::timeout(COLLECTOR_TIMEOUT, request.send()).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) if error.is_connect() => {
            tracing::debug!(error = chain(&error), "telemetry collector unreachable");
            return Err(CollectorFailure::NotDelivered);
        }
        Ok(Err(_)) | Err(_) => return Err(CollectorFailure::Unanswered),
    };

    // Prometheus reports a query's timeout as 503 with plain JSON. A collector without Prometheus responds with problem
    // details, and a Prometheus that is still starting with text.
    let media_type = response.headers().get(header::CONTENT_TYPE);
    let is_json = media_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"));
    match response.status() {
        StatusCode::SERVICE_UNAVAILABLE if !is_json => Err(CollectorFailure::NotDelivered),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::BAD_GATEWAY => Err(CollectorFailure::Aborted),
        status => {
            let headers = select(response.headers(), RESPONSE_HEADERS);
            let is_incomplete = response.headers().contains_key(INCOMPLETE_HEADER);
            let response =
                (status, headers, Body::from_stream(response.bytes_stream())).into_response();
            Ok(if is_incomplete {
                CollectorResponse::Incomplete(response)
            } else {
                CollectorResponse::Complete(response)
            })
        }
    }
}

/// Evaluates a PromQL instant query on a telemetry collector, over all tenants' series, and returns one value for each
/// resulting series. Returns `None` if the query fails, no collector responds, or no series matches.
pub async fn query(cluster: &Cluster, promql: &str) -> Option<Vec<f64>> {
    let response = ask_prometheus(cluster, "query", &[("query", promql)])
        .await
        .ok()?;

    let series = response
        .pointer("/data/result")?
        .as_array()
        .filter(|series| !series.is_empty())?;
    series
        .iter()
        .map(|sample| sample.pointer("/value/1")?.as_str()?.parse().ok())
        .collect()
}

/// The result of [`query_range`].
#[derive(Debug)]
pub struct RangeResult {
    /// The series that match the query.
    pub series: Vec<RangeSeries>,
    /// Why samples may be missing, for example because a data center sends no metrics.
    pub warnings: Vec<String>,
}

/// One series in the result of [`query_range`].
#[derive(Debug)]
pub struct RangeSeries {
    /// The labels that identify the series.
    pub labels: BTreeMap<String, String>,
    /// One value for each point in time, oldest first; `None` where the series has no finite value.
    pub values: Vec<Option<f64>>,
}

impl RangeSeries {
    /// The value of a label, which is empty if the series lacks the label.
    pub fn label(&self, name: &str) -> &str {
        self.labels.get(name).map_or("", String::as_str)
    }
}

/// Evaluates PromQL over all tenants' series, at `points` times that are `step_s` seconds apart and end now. Fails if no
/// collector responds, or Prometheus rejects the query.
pub async fn query_range(
    cluster: &Cluster,
    promql: &str,
    step_s: u32,
    points: u32,
) -> ApiResult<RangeResult> {
    #[derive(serde::Deserialize)]
    struct Series {
        metric: BTreeMap<String, String>,
        values: Vec<(i64, String)>,
    }

    let end = cluster.now().as_second();
    let time = |steps_ago: u32| end - i64::from(steps_ago) * i64::from(step_s);
    let parameters = [
        ("query", promql),
        ("start", &time(points.saturating_sub(1)).to_string()),
        ("end", &end.to_string()),
        ("step", &step_s.to_string()),
    ];
    let response = ask_prometheus(cluster, "query_range", &parameters).await?;

    // Prometheus' own error could name the series of any tenant.
    let all: Vec<Series> = serde::Deserialize::deserialize(&response["data"]["result"])
        .map_err(|_| ApiError::new(Code::EngineFailed, QUERY_FAILED))?;

    let align = |series: Series| {
        let samples = BTreeMap::from_iter(series.values);
        let value = |steps_ago| {
            samples
                .get(&time(steps_ago))?
                .parse()
                .ok()
                .filter(|value: &f64| value.is_finite())
        };
        RangeSeries {
            labels: series.metric,
            values: (0..points).rev().map(value).collect(),
        }
    };
    Ok(RangeResult {
        series: all.into_iter().map(align).collect(),
        warnings: serde::Deserialize::deserialize(&response["warnings"]).unwrap_or_default(),
    })
}

/// Builds the request for a collector from a path and parameters. None of the caller's headers are passed on.
pub(crate) fn collector_request(
    method: Method,
    path: &str,
    parameters: &[(impl AsRef<str>, impl AsRef<str>)],
) -> ApiResult<Request> {
    let encoded = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(parameters)
        .finish();
    let request = match method {
        Method::POST => Request::post(path)
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Body::from(encoded)),
        other => Request::builder()
            .method(other)
            .uri(format!("{path}?{encoded}"))
            .body(Body::empty()),
    };

    request.map_err(|_| {
        ApiError::new(
            Code::RequestTooLarge,
            "the query covers too many applications; choose a narrower scope",
        )
    })
}

async fn ask_prometheus(
    cluster: &Cluster,
    endpoint: &str,
    parameters: &[(&str, &str)],
) -> ApiResult<serde_json::Value> {
    const RESPONSE_BYTES_MAX: usize = 32 << 20;

    let request = collector_request(Method::GET, &format!("/api/v1/{endpoint}"), parameters)?;
    let body = to_collector(cluster, request).await?.into_body();

    let bytes = axum::body::to_bytes(body, RESPONSE_BYTES_MAX)
        .await
        .unwrap_or_default();
    serde_json::from_slice(&bytes).map_err(|_| ApiError::new(Code::EngineFailed, QUERY_FAILED))
}

/// Builds, but does not send, a request to the control server on another host. The request is authenticated with this
/// server's own certificate, and not as a user.
pub fn to_peer(
    cluster: &Cluster,
    host: &HostSpec,
    method: Method,
    path: &str,
) -> reqwest::RequestBuilder {
    cluster
        .extension::<Clients>()
        .peers
        .request(method, format!("https://{}{path}", host.control_address()))
}

/// Sends a `GET` request for `path` to a host's agent, and returns the response for streaming. An unreachable agent and
/// an error status are both returned as an [`AgentError`].
pub async fn from_agent(
    cluster: &Cluster,
    host: &HostSpec,
    path: &str,
) -> Result<reqwest::Response, AgentError> {
    let request = cluster
        .extension::<Clients>()
        .agents
        .get(format!("https://{}{path}", host.agent_address()));
    agent_response(request).await
}

/// Like [`from_agent`], for a request that switches the connection to `protocol`.
pub async fn upgrade_to_agent(
    cluster: &Cluster,
    host: &HostSpec,
    path: &str,
    protocol: &str,
) -> Result<reqwest::Upgraded, AgentError> {
    let url = format!("https://{}{path}", host.agent_address());
    let request = cluster.extension::<Clients>().agents.get(url);
    let request = request
        .header("connection", "upgrade")
        .header("upgrade", protocol);

    let upgraded = agent_response(request).await?.upgrade().await;
    upgraded.map_err(AgentError::InvalidResponse)
}

async fn agent_response(request: reqwest::RequestBuilder) -> Result<reqwest::Response, AgentError> {
    let response = request.send().await.map_err(AgentError::Unreachable)?;
    if response.status().is_success() || response.status().is_informational() {
        return Ok(response);
    }

    Err(response
        .json::<Problem>()
        .await
        .map_or_else(AgentError::InvalidResponse, AgentError::Rejected))
}

/// Copies all values of the named headers.
pub fn select(headers: &HeaderMap, names: &[&'static str]) -> HeaderMap {
    let mut selected = HeaderMap::new();
    for name in names {
        for value in headers.get_all(*name) {
            selected.append(HeaderName::from_static(name), value.clone());
        }
    }

    selected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_every_warning() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("warning", "a"), ("warning", "b"), ("set-cookie", "c")] {
            headers.append(name, value.parse().unwrap());
        }

        let selected = select(&headers, RESPONSE_HEADERS);
        assert_eq!(selected.values().collect::<Vec<_>>(), ["a", "b"]);
    }
}
