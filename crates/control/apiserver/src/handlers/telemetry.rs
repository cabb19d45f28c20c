//! Log queries and the Prometheus and Alertmanager HTTP APIs, proxied to the telemetry collectors.

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use dujiang_api::Code;
use dujiang_api::telemetry::LogQuery;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::telemetry_filter::TelemetryFilter;
use crate::body::read;
use crate::caller::Operator;
use crate::error::{ApiError, ApiResult};
use crate::proxy;
use crate::state::App;
use crate::visibility::Visibility;

/// Maximum duration of a silence: a week, plus an hour for clock skew.
const SILENCE_MAX: SignedDuration = SignedDuration::from_hours(7 * 24 + 1);

/// An Alertmanager silence. It is re-serialized, so that alternative field spellings cannot bypass
/// validation.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Silence {
    /// ID of the silence to replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// An alert is silenced if all matchers match.
    matchers: Vec<Matcher>,
    #[schema(value_type = String, format = DateTime)]
    starts_at: Timestamp,
    #[schema(value_type = String, format = DateTime)]
    ends_at: Timestamp,
    /// The reason.
    comment: String,
    /// Overwritten with the caller's name.
    #[serde(default)]
    created_by: String,
}

/// A label matcher.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Matcher {
    name: String,
    value: String,
    #[serde(default)]
    is_regex: bool,
    /// `false` negates the matcher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_equal: Option<bool>,
}

impl Silence {
    /// Rejects silences that cover every alert or last too long.
    fn validate(&self, now: Timestamp) -> Option<&'static str> {
        let names_alert = |matcher: &Matcher| {
            matcher.name == "alertname" && !matcher.is_regex && matcher.is_equal != Some(false)
        };
        if !self.matchers.iter().any(names_alert) {
            return Some("matchers: must include an exact match on alertname");
        }
        (self.ends_at > now + SILENCE_MAX).then_some("endsAt: must be within seven days")
    }
}

/// Forwards a query, restricted to what the caller may see.
async fn read_visible(app: &App, mut request: Request) -> ApiResult<Response> {
    match request.extensions_mut().remove() {
        Some(Visibility::All) => proxy::to_collector(app, request).await,
        Some(Visibility::Scopes(scopes)) => {
            Box::pin(TelemetryFilter::new(app, &scopes).serve(app, request)).await
        }
        None => Err(ApiError::new(Code::Internal, "the route is not filtered")),
    }
}

/// Searches the logs of all data centers, newest first. Pass a page's `next` as `before` to continue.
#[utoipa::path(get, path = "/v1/logs", tag = "platform",
    params(LogQuery, ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000), ("before" = Option<String>, Query)),
    responses((status = 200, body = Object)))]
pub(super) async fn logs(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Streams new log lines as events.
#[utoipa::path(get, path = "/v1/logs/tail", tag = "platform", params(LogQuery),
    responses((status = 200, body = Object, content_type = "text/event-stream")))]
pub(super) async fn tail(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// A query of the Prometheus HTTP API: `query`, `query_range`, `labels`, `series`, `metadata`, `rules`, `alerts`.
#[utoipa::path(get, path = "/api/v1/{call}", tag = "platform", params(("call" = String, Path)),
    responses((status = 200, body = Object)))]
pub(super) async fn query(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// A Prometheus query with form-encoded parameters.
#[utoipa::path(post, path = "/api/v1/{call}", tag = "platform", params(("call" = String, Path)),
    request_body(content = Object, content_type = "application/x-www-form-urlencoded"),
    responses((status = 200, body = Object)))]
pub(super) async fn query_form(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Lists the values of a label.
#[utoipa::path(get, path = "/api/v1/label/{name}/values", tag = "platform", params(("name" = String, Path)),
    responses((status = 200, body = Object)))]
pub(super) async fn label(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Returns Prometheus status information, such as `buildinfo`.
#[utoipa::path(get, path = "/api/v1/status/{of}", tag = "platform", params(("of" = String, Path)),
    responses((status = 200, body = Object)))]
pub(super) async fn status(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Queries the Alertmanager API, for example `alerts`.
#[utoipa::path(get, path = "/api/v2/{call}", tag = "platform", params(("call" = String, Path)),
    responses((status = 200, body = Vec<Object>)))]
pub(super) async fn alertmanager(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Lists silences.
#[utoipa::path(get, path = "/api/v2/silences", tag = "platform",
    responses((status = 200, body = Vec<Object>)))]
pub(super) async fn silences(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Creates a silence. It must match `alertname` exactly and end within seven days.
#[utoipa::path(post, path = "/api/v2/silences", tag = "platform", request_body = Silence,
    responses((status = 200, body = Object)))]
pub(super) async fn silence(
    State(app): State<App>,
    Operator(name): Operator,
    request: Request,
) -> ApiResult<Response> {
    let (parts, body) = request.into_parts();
    let silence = serde_json::from_slice::<Silence>(&read(body).await?);
    let silence = silence.map_err(|error| ApiError::invalid(error.to_string()))?;
    if let Some(error) = silence.validate(Timestamp::now()) {
        return Err(ApiError::invalid(error));
    }

    let silence = serde_json::to_vec(&Silence {
        created_by: name,
        ..silence
    });
    let body = Body::from(silence.map_err(ApiError::internal)?);
    proxy::to_collector(&app, Request::from_parts(parts, body)).await
}

/// Expires a silence.
#[utoipa::path(delete, path = "/api/v2/silence/{id}", tag = "platform", params(("id" = String, Path)),
    responses((status = 200)))]
pub(super) async fn end_silence(State(app): State<App>, request: Request) -> ApiResult<Response> {
    proxy::to_collector(&app, request).await
}
