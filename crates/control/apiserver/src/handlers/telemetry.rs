//! Log queries and the Prometheus and Alertmanager HTTP APIs, proxied to the telemetry collectors.

use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use dujiang_access::query_cost;
use dujiang_api::telemetry::LogQuery;
use dujiang_control_core::body::{parse, read};
use dujiang_control_core::caller::{Caller, Operator};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::proxy;
use dujiang_control_core::shares::{Activity, hold_during};
use dujiang_control_core::telemetry_filter::TelemetryFilter;
use dujiang_control_core::visibility::Visibility;
use dujiang_service::shares::Slot;
use dujiang_types::{Code, Scope};
use futures_util::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;
use utoipa::ToSchema;

use crate::state::App;

/// Maximum duration of a silence: a week, plus an hour for clock skew.
const SILENCE_MAX: SignedDuration = SignedDuration::from_hours(7 * 24 + 1);
/// Time for a client to read a response. Prometheus keeps the whole response in memory until then.
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(20);
const PARAMETERS_MAX: usize = 1_000;
const TAIL_PATH: &str = "/v1/logs/tail";

/// An Alertmanager silence. The server parses and re-serializes each silence, so that alternative field spellings
/// cannot bypass validation.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Silence {
    /// The ID of an existing silence that this silence replaces. Omit it to create a new silence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// An alert is silenced if all matchers match.
    matchers: Vec<Matcher>,
    #[schema(value_type = String, format = DateTime)]
    starts_at: Timestamp,
    #[schema(value_type = String, format = DateTime)]
    ends_at: Timestamp,
    /// The reason why the alerts are silenced.
    comment: String,
    /// The author of the silence. The server overwrites this value with the caller's name.
    #[serde(default)]
    created_by: String,
}

/// A condition on one label of an alert. A silence uses such conditions to select the alerts that it mutes.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Matcher {
    name: String,
    value: String,
    #[serde(default)]
    is_regex: bool,
    /// Whether the alert's label must match the value. `false` selects the alerts whose label does not match.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_equal: Option<bool>,
}

impl Silence {
    /// Returns the reason to refuse this silence, or `None` if the silence is acceptable. A silence must match one
    /// `alertname` exactly, so that it cannot cover every alert, and must end within seven days.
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

/// Forwards a query for logs, metrics or alerts to a telemetry collector, restricted to the scopes that the caller may
/// see. Until its response ends, the query occupies one of the tenant's limited query slots.
async fn read_visible(app: &App, request: Request) -> ApiResult<Response> {
    let (mut parts, form) = request.into_parts();
    let visibility: Visibility = parts
        .extensions
        .remove()
        .ok_or_else(|| ApiError::new(Code::Internal, "the route is not filtered"))?;

    let form = read(form).await?;
    let query = parts.uri.query().unwrap_or_default().as_bytes();
    let parameters: Vec<(String, String)> = form_urlencoded::parse(&form)
        .chain(form_urlencoded::parse(query))
        .take(PARAMETERS_MAX + 1)
        .map(|(name, value)| (name.into_owned(), value.into_owned()))
        .collect();
    if parameters.len() > PARAMETERS_MAX {
        return Err(ApiError::invalid(format!(
            "the request has more than {PARAMETERS_MAX} parameters"
        )));
    }
    if parts.uri.path().starts_with("/api/v1/") {
        query_cost::check_request(&parameters)
            .map_err(|error| ApiError::invalid(error.to_string()))?;
    }

    // An operator who investigates a tenant must not wait behind that tenant's queries.
    let is_staff = parts.extensions.get().is_some_and(Caller::is_staff);
    let scope = match &visibility {
        Visibility::Scopes(scopes) if !is_staff => scopes.first().cloned().unwrap_or_default(),
        _ => Scope::PLATFORM,
    };
    let is_tail = parts.uri.path() == TAIL_PATH;
    let slot = if is_tail {
        Activity::LogTail.try_start(app, &scope)?
    } else {
        Activity::TelemetryQuery.start(app, &scope).await?
    };

    let response = match visibility {
        Visibility::All => {
            proxy::to_collector(app, Request::from_parts(parts, form.into())).await?
        }
        Visibility::Scopes(scopes) => {
            let filter = TelemetryFilter::new(app, &scopes);
            Box::pin(filter.serve(app, parts.uri.path(), parameters)).await?
        }
    };

    Ok(response.map(|body| {
        if is_tail {
            hold_during(body, slot)
        } else {
            transfer(body, slot, TRANSFER_TIME_MAX)
        }
    }))
}

/// Streams a telemetry response to the client, and frees the tenant's query slot when the transfer ends. After
/// `time_max`, the slot is freed too, and the response is cut off with an error.
///
/// The copying needs a task of its own, because nothing polls the body while the client does not read.
fn transfer(body: Body, slot: Slot, time_max: Duration) -> Body {
    let (sender, mut receiver) = mpsc::channel(1);
    tokio::spawn(async move {
        let copy = async {
            let mut chunks = body.into_data_stream();
            while let Some(chunk) = chunks.next().await
                && sender.send(chunk).await.is_ok()
            {}
        };
        let result = timeout(time_max, copy).await;
        drop(slot);

        // Without an error, the truncated response would look complete.
        if let Err(elapsed) = result {
            let _ = sender.send(Err(axum::Error::new(elapsed))).await;
        }
    });

    Body::from_stream(stream::poll_fn(move |context| receiver.poll_recv(context)))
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

/// Forwards a query to the Prometheus HTTP API, restricted to the scopes that the caller may see. `call` is `query`,
/// `query_range`, `labels`, `series`, `metadata`, `rules` or `alerts`.
#[utoipa::path(get, path = "/api/v1/{call}", tag = "platform", params(("call" = String, Path)),
    responses((status = 200, body = Object)))]
pub(super) async fn query(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Forwards a query with form-encoded parameters to the Prometheus HTTP API, restricted to the scopes that the caller
/// may see.
#[utoipa::path(post, path = "/api/v1/{call}", tag = "platform", params(("call" = String, Path)),
    request_body(content = Object, content_type = "application/x-www-form-urlencoded"),
    responses((status = 200, body = Object)))]
pub(super) async fn query_form(State(app): State<App>, request: Request) -> ApiResult<Response> {
    read_visible(&app, request).await
}

/// Lists the values of a Prometheus label in the metrics that the caller may see.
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

/// Lists the Alertmanager silences that the caller may see. A silence mutes matching alerts for a limited time.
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
    let silence = parse::<Silence>(&read(body).await?)?;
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

/// Ends an Alertmanager silence now, so that the matching alerts are no longer muted.
#[utoipa::path(delete, path = "/api/v2/silence/{id}", tag = "platform", params(("id" = String, Path)),
    responses((status = 200)))]
pub(super) async fn end_silence(State(app): State<App>, request: Request) -> ApiResult<Response> {
    proxy::to_collector(&app, request).await
}

#[cfg(test)]
mod tests {

    use dujiang_service::shares::{Capacity, Shares};

    use super::*;

    #[tokio::test]
    async fn client_that_does_not_read_loses_its_slot() {
        let shares = Shares::new(Capacity {
            per_tenant: 1,
            shared: 2,
            reserved: 1,
        });
        let slot = shares.acquire(&Scope::PLATFORM).await;
        let endless = Body::from_stream(stream::repeat(Ok::<_, !>("a")));
        let unread = transfer(endless, slot, Duration::ZERO);

        shares.acquire(&Scope::PLATFORM).await;
        assert!(axum::body::to_bytes(unread, usize::MAX).await.is_err());
    }
}
