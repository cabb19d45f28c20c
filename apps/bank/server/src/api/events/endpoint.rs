//! Event feed endpoint with cursor-based long polling.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use dujiang_sdk::{Code, Failure, Parameters, Problem, Rejection};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use serde::Deserialize;
use utoipa::IntoParams;

use super::payload::Event;
use super::reader::{EventQuery, read};
use crate::api::access::Access;
use crate::api::state::ApiState;
use crate::common::input;

const MEDIA_TYPE: &str = "application/cloudevents-batch+json";
/// The number of events in a page if the request sets no limit.
const PAGE_DEFAULT: u16 = 100;
/// The maximum number of events in a page.
const PAGE_MAX: u16 = 1_000;
/// The longest wait of a long poll, in milliseconds. The wait must be shorter than the two seconds for which a unit
/// drains its requests during a move.
const WAIT_MS_MAX: u16 = 1_000;

/// The query parameters for reading the bank's event feed: where to continue, how many events to return, and how long
/// to wait.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct EventsQuery {
    /// Cursor: the `id` of the last processed event. Without a cursor, the page starts at the oldest retained event.
    #[param(minimum = 0)]
    after: Option<i64>,
    /// Page size, 1 to 1,000. Defaults to 100.
    #[param(minimum = 1, maximum = 1_000)]
    limit: Option<u16>,
    /// Long-poll timeout in milliseconds, up to 1,000. Defaults to 0.
    #[param(minimum = 0, maximum = 1_000)]
    wait_ms: Option<u16>,
}

/// Lists the unit's events after a cursor.
///
/// Delivery is at least once, in the same order for every consumer. An empty response means that there are no
/// new events.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/events", tag = "events",
    params(("account" = String, Path, description = "Any account number of the unit"), EventsQuery),
    responses(
        (status = 200, description = "Events, oldest first", body = Vec<Event>, content_type = "application/cloudevents-batch+json"),
        (status = 410, description = "The cursor precedes the retention window", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_events(
    State(state): State<Arc<ApiState>>,
    access: Access,
    Path(account): Path<String>,
    Parameters(query): Parameters<EventsQuery>,
) -> Result<Response, Rejection> {
    let limit = query.limit.unwrap_or(PAGE_DEFAULT);
    let wait_ms = query.wait_ms.unwrap_or_default();
    if !(1..=PAGE_MAX).contains(&limit)
        || wait_ms > WAIT_MS_MAX
        || query.after.is_some_and(|after| after < 0)
    {
        let detail = format!(
            "after must not be negative, limit must be 1 to {PAGE_MAX}, and wait_ms at most {WAIT_MS_MAX}"
        );
        return Err(Rejection::new(Code::RequestInvalid, detail));
    }

    input::routed_account(&access, &account)?;
    let Ok(_permit) = state.event_readers.try_acquire() else {
        return Err(Failure::not_executed(
            Code::Overloaded,
            "too many concurrent event consumers; retry later",
        )
        .into());
    };

    let wait = Duration::from_millis(wait_ms.into());
    let events = read(
        access.whole_unit()?,
        EventQuery {
            after: query.after,
            limit: limit.into(),
            wait,
        },
    )
    .await?;

    let mut response = Json(events).into_response();
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(response)
}
