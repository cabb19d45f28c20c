//! Events over HTTP, for consumers that remember how far they have come.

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

use super::event::Event;
use super::read::{Wanted, read};
use crate::access::Access;
use crate::{Bank, input};

/// Many events at a time, in JSON.
const MEDIA_TYPE: &str = "application/cloudevents-batch+json";
/// Events of a page, unless asked otherwise.
const PAGE_DEFAULT: u16 = 100;
/// Most events of a page.
const PAGE_MAX: u16 = 1_000;
/// Longest wait, in milliseconds: a unit that moves waits two seconds for the requests in it.
const WAIT_MS_MAX: u16 = 1_000;
/// Consumers that are served at a time, over all units of an instance. Payments need the sessions.
pub(crate) const READERS_MAX: usize = 4;

/// Which events.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Page {
    /// Events after this one: the `id` of the last one that was dealt with. All that are kept if not said.
    #[param(minimum = 0)]
    after: Option<i64>,
    /// How many, 1 to 1,000; 100 if not said.
    #[param(minimum = 1, maximum = 1_000)]
    limit: Option<u16>,
    /// How long to wait for the first one, in milliseconds, up to 1,000; not at all if not said.
    #[param(minimum = 0, maximum = 1_000)]
    wait_ms: Option<u16>,
}

/// What happened in the account's unit, in order, after a position.
///
/// Each event comes at least once, and every consumer sees the same order. An empty answer says that there is nothing new.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/events", tag = "events",
    params(("account" = String, Path, description = "Any account number of the unit"), Page),
    responses(
        (status = 200, description = "Events, oldest first", body = Vec<Event>, content_type = "application/cloudevents-batch+json"),
        (status = 410, description = "Events after the position are no longer kept", body = Problem, content_type = "application/problem+json"),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn list_events(
    State(bank): State<Arc<Bank>>,
    access: Access,
    Path(account): Path<String>,
    Parameters(page): Parameters<Page>,
) -> Result<Response, Rejection> {
    let (limit, wait_ms) = (page.limit.unwrap_or(PAGE_DEFAULT), page.wait_ms.unwrap_or_default());
    if !(1..=PAGE_MAX).contains(&limit) || wait_ms > WAIT_MS_MAX || page.after.is_some_and(|after| after < 0)
    {
        let detail = format!("after is from 0 on, limit from 1 to {PAGE_MAX}, wait_ms up to {WAIT_MS_MAX}");
        return Err(Rejection::new(Code::RequestInvalid, detail));
    }
    input::own_account(&access, &account)?;
    let Ok(_turn) = bank.readers.try_acquire() else {
        return Err(
            Failure::not_done(Code::Overloaded, "too many consumers read events at the moment").into()
        );
    };
    let wait = Duration::from_millis(wait_ms.into());
    let events = read(access.whole_unit()?, Wanted { after: page.after, limit: limit.into(), wait }).await?;
    let mut answer = Json(events).into_response();
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    Ok(answer)
}
