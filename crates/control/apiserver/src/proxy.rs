//! Reverse proxy to other platform services: the leader, telemetry collectors and agents.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{MatchedPath, Request};
use axum::http::{HeaderMap, HeaderName, Method};
use axum::response::{IntoResponse, Response};
use dujiang_api::host::{self, Host, HostSpec};
use dujiang_api::protocol::LEADER_HINT;
use dujiang_api::{Code, Problem};

use crate::body;
use crate::error::{ApiError, ApiResult, chain, not_leader};
use crate::router::{UPLOAD_SUFFIX, UPLOAD_TIME_MAX};
use crate::state::App;

/// Header with the client address of a request forwarded to the leader.
pub(crate) const FROM: &str = "dujiang-from";
/// Time to a collector's response headers. It leaves time to try a second collector.
const COLLECTOR_TIMEOUT: Duration = Duration::from_secs(9);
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
];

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

/// In a replicated control plane each server is named after its data center.
fn leader_url(app: &App) -> Option<String> {
    let cache = app.cache();
    let name = app.leader.name();
    let leader = cache
        .control_hosts()
        .find(|host| host.dc.as_str() == name)?;
    Some(format!("https://{}", leader.control_address()))
}

/// The response to a request that cannot be forwarded. It names the leader if that is known.
pub(crate) fn redirect(app: &App) -> ApiError {
    let hint = |url| ApiError::retry_after(1, Code::NotLeader, format!("{LEADER_HINT}{url}"));
    leader_url(app).map_or_else(not_leader, hint)
}

/// Forwards a request that its handler authenticates, unless it was already forwarded.
pub async fn anonymously_to_leader(app: &App, request: Request) -> ApiResult<Response> {
    if request.headers().contains_key(FROM) {
        return Err(not_leader());
    }
    to_leader(app, Ipv4Addr::UNSPECIFIED.into(), request).await
}

/// Forwards a request to the leader, which authenticates the session again.
pub(crate) async fn to_leader(app: &App, from: IpAddr, request: Request) -> ApiResult<Response> {
    let leader = leader_url(app).ok_or_else(not_leader)?;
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
    let request = app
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

/// Forwards a query to the first collector that can serve it. Every collector has all data.
pub async fn to_collector(app: &App, request: Request) -> ApiResult<Response> {
    let (parts, body) = request.into_parts();
    let body = body::read(body).await?;
    let cache = app.cache();
    let mut hosts = app.hosts_nearest_first();
    let collectors = cache
        .datacenters
        .keys()
        .filter_map(|dc| host::collector(cache.hosts.values(), dc));
    let collectors: Vec<&str> = collectors.map(Host::name).collect();
    hosts.retain(|host| collectors.contains(&host.name()));

    for host in hosts {
        let address = host.spec.telemetry_address();
        let request = app.collectors.request(
            parts.method.clone(),
            format!("https://{address}{}", parts.uri),
        );
        let request = request
            .headers(select(&parts.headers, COLLECTOR_HEADERS))
            .body(body.clone());

        match tokio::time::timeout(COLLECTOR_TIMEOUT, request.send()).await {
            Ok(Ok(response)) if response.status() == Code::MetricsUnavailable.status() => {}
            Ok(Ok(response)) => {
                let status = response.status();
                let headers = select(response.headers(), RESPONSE_HEADERS);
                return Ok(
                    (status, headers, Body::from_stream(response.bytes_stream())).into_response(),
                );
            }
            Ok(Err(error)) => {
                tracing::debug!(%address, error = chain(&error), "telemetry collector unreachable");
            }
            Err(_) => tracing::warn!(%address, "telemetry collector timed out"),
        }
    }

    Err(ApiError::new(
        Code::MetricsUnavailable,
        "no telemetry collector is reachable; see `dujiang logs telemetry`",
    ))
}

/// Lets a controller query metrics, without access to the rest of the server.
pub struct Prometheus(App);

impl Prometheus {
    /// Call it in the controller's constructor.
    pub fn new(app: &App) -> Self {
        Self(app.clone())
    }

    /// See [`query`].
    pub async fn query(&self, promql: &str) -> Option<Vec<f64>> {
        query(&self.0, promql).await
    }
}

/// Evaluates a PromQL expression. Returns the values of its series; `None` if no collector has responded with any.
pub async fn query(app: &App, promql: &str) -> Option<Vec<f64>> {
    let url = reqwest::Url::parse_with_params("http://collector/api/v1/query", [("query", promql)])
        .ok()?;
    let request = Request::get(format!("{}?{}", url.path(), url.query()?))
        .body(Body::empty())
        .ok()?;
    let body = body::read(to_collector(app, request).await.ok()?.into_body())
        .await
        .ok()?;
    let response: serde_json::Value = serde_json::from_slice(&body).ok()?;

    let series = response
        .pointer("/data/result")?
        .as_array()
        .filter(|series| !series.is_empty())?;
    series
        .iter()
        .map(|sample| sample.pointer("/value/1")?.as_str()?.parse().ok())
        .collect()
}

/// Starts a request to the control server of another host, in this server's own name.
pub fn to_peer(app: &App, host: &HostSpec, method: Method, path: &str) -> reqwest::RequestBuilder {
    app.peers
        .request(method, format!("https://{}{path}", host.control_address()))
}

/// Downloads a file from a host's agent. Any failure, including an error status, is returned as its cause.
pub async fn from_agent(
    app: &App,
    host: &HostSpec,
    path: &str,
) -> Result<reqwest::Response, AgentError> {
    let request = app
        .agents
        .get(format!("https://{}{path}", host.agent_address()));
    let response = request.send().await.map_err(AgentError::Unreachable)?;
    if response.status().is_success() {
        return Ok(response);
    }

    Err(response
        .json::<Problem>()
        .await
        .map_or_else(AgentError::InvalidResponse, AgentError::Rejected))
}

/// Copies the named headers.
pub(crate) fn select(headers: &HeaderMap, names: &[&'static str]) -> HeaderMap {
    names
        .iter()
        .filter_map(|name| Some((HeaderName::from_static(name), headers.get(*name)?.clone())))
        .collect()
}
