//! Proxy for the reports that an application declares in `spec.reports`.
//!
//! Identical requests are coalesced and cached. The TTL grows with the query's duration, up to a limit, so database
//! load does not depend on the number of viewers.
//!
//! The application is untrusted, and its response is served from the console's origin. Only a parsed and re-encoded report
//! or problem therefore reaches the caller.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::{Path, Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dujiang_api::application::route::ANY_HOST;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_control_core::application_tokens;
use dujiang_control_core::error::{ApiError, ApiResult, chain};
use dujiang_control_core::proxy::CONNECT_TIMEOUT;
use dujiang_control_core::shares::Activity;
use dujiang_pki::{anonymous_http_client, read_token_credential};
use dujiang_service::lock;
use dujiang_types::app_report::{AppReport, ReportsSpec};
use dujiang_types::{Code, Problem};
use reqwest::Url;

use crate::state::App;

/// The timeout for fetching an application's report. It is longer than a gateway's own timeout, whose error is more
/// specific.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a report is cached, as a multiple of the time its query took. A report that took 0.5 s is cached for 10 s.
const TTL_FACTOR: u32 = 20;
/// The longest time for which a report is cached. A request that a gateway has held during a failover takes 10 s, and its
/// partial result must not outlast the failover by minutes.
const TTL_MAX: Duration = Duration::from_secs(15);
/// The maximum size of an application's report. A limit is needed because the application chooses the size, and this
/// server keeps the report in memory.
const REPORT_BYTES_MAX: usize = 8 << 20;

type Parameters = BTreeMap<String, String>;
/// The cache entry of one report. The request that holds the lock fetches the report, while identical requests wait.
type CacheSlot = Arc<tokio::sync::Mutex<Option<CachedReport>>>;

/// A cache in memory of the reports that this server has recently fetched from applications, keyed by application, path
/// and parameters.
#[derive(Clone, Default)]
pub(crate) struct ReportCache(Arc<Mutex<BTreeMap<String, CacheSlot>>>);

struct CachedReport {
    /// The outcome of the fetch: the report as JSON, or the error with which the fetch failed.
    result: ApiResult<Bytes>,
    at: Instant,
    duration: Duration,
}

impl CachedReport {
    /// Whether this cached result may answer a request that arrived at `requested_at`. A successful report is reused
    /// until its TTL ends. A failure is shared only with the requests that waited for that fetch.
    fn is_fresh(&self, requested_at: Instant) -> bool {
        let is_recent = self.at.elapsed() < ttl(self.duration);
        requested_at <= self.at || self.result.is_ok() && is_recent
    }
}

/// How long a report is cached if its query took `duration`.
fn ttl(duration: Duration) -> Duration {
    (duration * TTL_FACTOR).min(TTL_MAX)
}

impl ReportCache {
    /// Returns the cache entry for the report request `key`, and creates an empty entry if there is none. Also evicts
    /// the entries that are stale and that no request is waiting for.
    fn slot(&self, key: String, now: Instant) -> CacheSlot {
        let mut slots = lock(&self.0);
        slots.retain(|_, slot| {
            Arc::strong_count(slot) > 1
                || slot
                    .try_lock()
                    .is_ok_and(|slot| slot.iter().any(|cached| cached.is_fresh(now)))
        });

        Arc::clone(slots.entry(key).or_default())
    }
}

/// Returns an application's report. The route accepts the query parameters that the report declares. The `Age` header
/// gives the report's age in seconds.
#[utoipa::path(get, path = "/v1/applications/{name}/reports/{report}", tag = "platform",
    params(("name" = String, Path), ("report" = String, Path)), responses((status = 200, body = AppReport)))]
pub(super) async fn get(
    State(app): State<App>,
    Path((name, report)): Path<(String, String)>,
    query: Query<Parameters>,
) -> ApiResult<Response> {
    let requested_at = Instant::now();
    let parameters = query.0;
    let application = app.require::<ApplicationSpec>(&name).await?;
    let undeclared = || {
        ApiError::new(
            Code::NotFound,
            format!("spec.reports of {name} declares no {report:?}"),
        )
    };

    let reports = application.spec.reports.as_ref().ok_or_else(undeclared)?;
    let item = reports
        .items
        .iter()
        .find(|item| item.name == report)
        .ok_or_else(undeclared)?;

    if let Some(unknown) = parameters
        .keys()
        .find(|parameter| !item.parameters.contains(parameter))
    {
        return Err(ApiError::invalid(format!(
            "{unknown}: unknown parameter; {report} accepts {:?}",
            item.parameters
        )));
    }

    let slot = app
        .extension::<ReportCache>()
        .slot(format!("{name}{} {parameters:?}", item.path), requested_at);
    let mut slot = slot.lock().await;
    let cached = if let Some(cached) = slot.take().filter(|cached| cached.is_fresh(requested_at)) {
        slot.insert(cached)
    } else {
        let _turn = Activity::Report.start(&app, application.scope()).await?;
        let token = token(&app, &application, reports).await?;
        let started = Instant::now();
        let result = fetch(&app, &application, &token, &item.path, &parameters).await;
        slot.insert(CachedReport {
            result,
            at: Instant::now(),
            duration: started.elapsed(),
        })
    };

    Ok((
        [(header::AGE, cached.at.elapsed().as_secs())],
        [(header::CONTENT_TYPE, "application/json")],
        cached.result.clone()?,
    )
        .into_response())
}

/// Returns the access token with which this server reads an application's reports. The token is never returned to the
/// API's caller.
async fn token(app: &App, application: &Application, reports: &ReportsSpec) -> ApiResult<String> {
    let Some(auth) = &application.spec.auth else {
        return application_tokens::issue(
            app,
            &app.trust.keys,
            application,
            &reports.token.request("dujiang-reports"),
        );
    };

    let name = application.id();
    let unavailable = |cause: &str| {
        ApiError::new(
            Code::UnitUnavailable,
            format!("spec.auth.report_token_file of {name}: {cause}"),
        )
    };
    let file = auth
        .report_token_file
        .clone()
        .ok_or_else(|| unavailable("set it to read reports"))?;

    let token = tokio::task::spawn_blocking(move || read_token_credential(file.as_ref())).await;
    token
        .map_err(ApiError::internal)?
        .map_err(|error| unavailable(&chain(&error)))
}

async fn read_report(response: reqwest::Response) -> ApiResult<Bytes> {
    let body = axum::body::Body::from_stream(response.bytes_stream());

    axum::body::to_bytes(body, REPORT_BYTES_MAX)
        .await
        .map_err(|error| {
            let detail = format!("the report is incomplete, or exceeds 8 MiB: {error}");
            ApiError::new(Code::EngineFailed, detail)
        })
}

/// Parses the application's response as a report and encodes it again as JSON, so that no unchecked bytes reach the
/// caller. A response with an error status becomes an API error.
fn reencode(status: StatusCode, body: &[u8]) -> ApiResult<Bytes> {
    if status.is_success() {
        let report: AppReport = serde_json::from_slice(body).map_err(|error| {
            let detail = format!("the application's response is not a report: {error}");
            ApiError::new(Code::EngineFailed, detail)
        })?;
        let json = serde_json::to_vec(&report).map_err(ApiError::internal)?;
        return Ok(json.into());
    }

    let cause = serde_json::from_slice::<Problem>(body).map_or_default(|problem| problem.detail);

    // The application's own code is not passed on. A 401, for example, would mean that the caller's session has ended.
    let code = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            let detail =
                format!("the application rejected the report token ({cause}); check its spec.auth");
            return Err(ApiError::new(Code::UnitUnavailable, detail));
        }
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => Code::RequestInvalid,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::CONFLICT => Code::Rejected,
        StatusCode::SERVICE_UNAVAILABLE => Code::UnitUnavailable,
        _ => Code::EngineFailed,
    };
    let detail = format!("the application responded with {status}: {cause}");
    Err(ApiError::new(code, detail))
}

/// Requests the report from the first gateway that accepts a connection.
async fn fetch(
    app: &App,
    application: &Application,
    token: &str,
    path: &str,
    parameters: &Parameters,
) -> ApiResult<Bytes> {
    // Without the application's own hostname, the gateway would pass the request to the application that has the shared hostnames.
    let spec = &application.spec;
    let hostname = spec.hostnames.iter().find(|name| *name != ANY_HOST);
    if !spec.has_hostname() {
        let detail =
            "the application has no hostname at which to read its reports; set spec.hostnames";
        return Err(ApiError::new(Code::UnitUnavailable, detail));
    }

    let client = anonymous_http_client(app.trust.ca().certificate())
        .map_err(ApiError::internal)?
        .https_only(false);
    let client = client
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(TIMEOUT)
        .build()
        .map_err(ApiError::internal)?;
    let unavailable = |error: reqwest::Error| ApiError::new(Code::UnitUnavailable, chain(&error));
    let cache = app.unguarded_snapshot();

    for host in app.hosts_nearest_first() {
        let Some(dc) = cache.datacenters.get(&host.spec.dc) else {
            continue;
        };

        let mut url =
            Url::parse(&host.spec.gateway_url(&dc.spec.gateway)).map_err(ApiError::internal)?;
        url.set_path(path);
        for (name, value) in parameters {
            url.query_pairs_mut().append_pair(name, value);
        }

        let mut request = client.get(url).bearer_auth(token);
        if let Some(hostname) = hostname {
            request = request.header(header::HOST, hostname);
        }

        match request.send().await {
            Ok(response) => return reencode(response.status(), &read_report(response).await?),
            Err(error) if error.is_connect() => {
                tracing::debug!(error = chain(&error), "gateway unreachable");
            }
            Err(error) => return Err(unavailable(error)),
        }
    }

    Err(ApiError::new(
        Code::UnitUnavailable,
        "no gateway is reachable; see `dujiang status`",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_report_is_not_cached_for_minutes() {
        assert_eq!(ttl(Duration::from_millis(500)), Duration::from_secs(10));
        assert_eq!(ttl(Duration::from_secs(10)), Duration::from_secs(15));
    }

    #[test]
    fn passes_only_a_parsed_report() {
        let report = r#"{"status":"ok","summary":"a","notes":[],"tables":[]}"#;
        let with_extra_field = report.replace("\"notes\"", "\"script\":1,\"notes\"");
        let passed = reencode(StatusCode::OK, with_extra_field.as_bytes());
        assert_eq!(passed.unwrap(), report);

        for status in [200, 302, 500] {
            let status = StatusCode::from_u16(status).unwrap();
            let error = reencode(status, b"<script>alert(1)</script>").unwrap_err();
            assert_eq!(error.0.code, Code::EngineFailed);
            assert!(!error.0.detail.contains("script"), "{}", error.0);
        }
    }

    #[tokio::test]
    async fn stops_reading_an_endless_report() {
        let chunk = Bytes::from(vec![b' '; 1 << 20]);
        let chunks = futures_util::stream::repeat(Ok::<_, !>(chunk));
        let response = axum::http::Response::new(reqwest::Body::wrap_stream(chunks));

        let error = read_report(response.into()).await.unwrap_err();
        assert!(error.0.detail.contains("8 MiB"), "{}", error.0);
    }
}
