//! HTTP API of the log store: search, live tail, and ingestion from other data centers.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::header;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use dujiang_api::telemetry::LogQuery;
use dujiang_service::http::problem_response;
use dujiang_service::routes;
use dujiang_types::error::chain;
use dujiang_types::{Code, Problem};
use futures_util::{Stream, stream};
use jiff::Timestamp;
use serde::Deserialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use utoipa::{IntoParams, OpenApi};
use utoipa_axum::router::OpenApiRouter;

use crate::error::Error;
use crate::filter::Filter;
use crate::line::Line;
use crate::replication::{AckOffset, BATCH_BYTES_MAX, LogBatch, Sender};
use crate::search::{Cursor, Page};
use crate::store::Logs;

const PAGE_MAX: usize = 1_000;
const PAGE_DEFAULT: usize = 100;
/// After this time a search returns partial results and a cursor.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// The maximum number of concurrent log searches. The number is low, because each search can occupy a CPU that is
/// shared with databases.
const SEARCHES: usize = 2;
/// How long a log search waits for another search to finish, before it is refused as overloaded.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum number of clients that stream new log lines at the same time. Further clients are refused as overloaded.
const TAILS: usize = 64;
/// The interval of keep-alive messages in a live tail, which let clients distinguish an idle stream from a dead
/// connection.
const KEEP_ALIVE: Duration = Duration::from_secs(3);

#[derive(OpenApi)]
#[openapi(
    info(title = "Dujiang logs", description = "Logs of all data centers. Errors are RFC 9457 problem documents."),
    tags((name = "logs", description = "Process logs")),
    components(schemas(Problem))
)]
struct ApiDoc;

#[derive(Debug, Clone)]
struct App {
    logs: Logs,
    searches: Arc<Semaphore>,
    tails: Arc<Semaphore>,
}

impl Logs {
    /// Routes `GET /v1/logs`, `GET /v1/logs/tail` and `POST /v1/logs`. The caller must add authorization,
    /// and a [`Sender`] to each `POST` request.
    pub fn router(&self) -> Router {
        self.routes().split_for_parts().0
    }

    /// The OpenAPI document of [`Logs::router`].
    pub fn openapi() -> utoipa::openapi::OpenApi {
        routes().split_for_parts().1
    }

    fn routes(&self) -> OpenApiRouter {
        let app = App {
            logs: self.clone(),
            searches: Arc::new(Semaphore::new(SEARCHES)),
            tails: Arc::new(Semaphore::new(TAILS)),
        };
        routes()
            .layer(DefaultBodyLimit::max(2 * BATCH_BYTES_MAX))
            .with_state(app)
    }
}

fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::with_openapi(ApiDoc::openapi())
        .routes(routes!(search, ingest))
        .routes(routes!(tail))
}

struct ErrorResponse(Problem);

impl ErrorResponse {
    fn new(code: Code, detail: impl Into<String>) -> Self {
        Self(Problem::new(code, detail))
    }

    fn invalid(name: &str, reason: &dyn std::fmt::Display) -> Self {
        Self::new(Code::RequestInvalid, format!("{name}: {reason}"))
    }
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        tracing::error!(error = chain(&error), "log store failed");
        Self::new(Code::Internal, chain(&error))
    }
}

impl From<QueryRejection> for ErrorResponse {
    fn from(error: QueryRejection) -> Self {
        Self::new(Code::RequestInvalid, error.body_text())
    }
}

impl From<JsonRejection> for ErrorResponse {
    fn from(error: JsonRejection) -> Self {
        Self::new(Code::RequestInvalid, error.body_text())
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        problem_response(&self.0)
    }
}

fn filter(query: &LogQuery) -> Result<Filter, ErrorResponse> {
    let mut filter = Filter::parse(query.query.as_deref().unwrap_or_default())
        .map_err(|error| ErrorResponse::invalid("query", &error))?;
    let labels = [
        ("unit", &query.unit),
        ("dc", &query.dc),
        ("process", &query.process),
        ("level", &query.level),
        ("trace", &query.trace),
    ];

    for (name, value) in labels {
        filter = filter
            .and(name, value.as_deref())
            .map_err(|error| ErrorResponse::invalid(name, &error))?;
    }

    let sources = query.sources.as_deref().map(serde_json::from_str);
    filter.sources = sources
        .transpose()
        .map_err(|error| ErrorResponse::invalid("sources", &error))?;
    filter.from = time("from", query.from.as_deref())?;
    filter.to = time("to", query.to.as_deref())?;
    Ok(filter)
}

fn time(name: &str, text: Option<&str>) -> Result<Option<Timestamp>, ErrorResponse> {
    let text = text.filter(|text| !text.is_empty());
    text.map(|text| {
        text.parse()
            .map_err(|error: jiff::Error| ErrorResponse::invalid(name, &error))
    })
    .transpose()
}

/// The query parameters that select one page of the results of a log search.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Paging {
    /// The maximum number of log lines in the page, from 1 to 1000. The default is 100.
    limit: Option<usize>,
    /// The `next` cursor of the previous page, from which the search continues with older lines. Omit it to get the
    /// newest lines.
    before: Option<String>,
}

/// Searches the logs, the newest line first.
#[utoipa::path(get, path = "/v1/logs", tag = "logs", params(LogQuery, Paging),
    responses((status = 200, body = Page), (status = 400, body = Problem), (status = 503, body = Problem)))]
async fn search(
    State(app): State<App>,
    query: Result<Query<LogQuery>, QueryRejection>,
    paging: Result<Query<Paging>, QueryRejection>,
) -> Result<Json<Page>, ErrorResponse> {
    let filter = filter(&query?.0)?;
    let Paging { limit, before } = paging?.0;
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(ErrorResponse::invalid(
            "limit",
            &format_args!("{limit} is not between 1 and {PAGE_MAX}"),
        ));
    }

    let before = before.filter(|before| !before.is_empty());
    let before = before
        .map_or(Ok(Cursor::END), |before| before.parse())
        .map_err(|error| ErrorResponse::invalid("before", &error))?;
    let Ok(Ok(permit)) = tokio::time::timeout(WAIT_MAX, app.searches.acquire_owned()).await else {
        return Err(ErrorResponse::new(
            Code::Overloaded,
            "too many concurrent log searches; retry later",
        ));
    };

    let result = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        app.logs.search(&filter, before, limit, SEARCH_TIME)
    });
    Ok(Json(result.await.map_err(|error| {
        ErrorResponse::new(Code::Internal, error.to_string())
    })??))
}

/// Streams new lines as server-sent events. A `missed` event reports lines skipped because the client was too
/// slow.
#[utoipa::path(get, path = "/v1/logs/tail", tag = "logs", params(LogQuery),
    responses((status = 200, body = Line, content_type = "text/event-stream"), (status = 400, body = Problem),
        (status = 503, body = Problem)))]
async fn tail(
    State(app): State<App>,
    query: Result<Query<LogQuery>, QueryRejection>,
) -> Result<impl IntoResponse, ErrorResponse> {
    let filter = filter(&query?.0)?;
    let Ok(permit) = app.tails.try_acquire_owned() else {
        return Err(ErrorResponse::new(
            Code::Overloaded,
            "too many concurrent log tails; retry later",
        ));
    };

    let sse = Sse::new(events(&app.logs, filter, permit))
        .keep_alive(KeepAlive::new().interval(KEEP_ALIVE));
    Ok(([(header::CACHE_CONTROL, "no-store")], sse))
}

fn events(
    logs: &Logs,
    filter: Filter,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, !>> + use<> {
    let batches = stream::unfold((logs.tail(), permit), async |(mut tail, permit)| {
        let batch = match tail.recv().await {
            Ok(lines) => Some(lines),
            Err(RecvError::Lagged(_)) => None,
            Err(RecvError::Closed) => return None,
        };
        Some((batch, (tail, permit)))
    });
    futures_util::StreamExt::flat_map(batches, move |batch| {
        let events: Vec<_> = match batch {
            None => vec![Event::default().event("missed").data("{}")],
            Some(lines) => lines
                .iter()
                .filter(|line| filter.matches(line))
                .map(event)
                .collect(),
        };
        stream::iter(events.into_iter().map(Ok))
    })
}

fn event(line: &Line) -> Event {
    let json = serde_json::to_string(line).expect("log lines serialize");
    Event::default().data(json)
}

/// Stores a batch of log lines that another data center's host has sent, and returns the offset after which the sender
/// must continue.
#[utoipa::path(post, path = "/v1/logs", tag = "logs", request_body = LogBatch,
    responses((status = 200, body = AckOffset), (status = 400, body = Problem)))]
async fn ingest(
    State(app): State<App>,
    Extension(sender): Extension<Sender>,
    batch: Result<Json<LogBatch>, JsonRejection>,
) -> Result<Json<AckOffset>, ErrorResponse> {
    let Json(mut batch) = batch?;

    // With a batch in another host's name, a host could advance that host's offset and so silence its logs.
    if batch.from != sender.host {
        let detail = format!("{} may not send the logs of {}", sender.host, batch.from);
        return Err(ErrorResponse::new(Code::Forbidden, detail));
    }

    let now = Timestamp::now();
    for line in &mut batch.lines {
        sender.attribute(line, now);
    }

    let result = tokio::task::spawn_blocking(move || app.logs.ingest(batch)).await;
    Ok(Json(result.map_err(|error| {
        ErrorResponse::new(Code::Internal, error.to_string())
    })??))
}
