//! How a unit's books stand, by the application that keeps them. A control server asks as a customer would, at a gateway; but
//! only what is about no customer, and for whoever may read it.
//!
//! The databases have payments to do. So who wants to know the same is told the same: one question is under way at a time, and
//! its answer is kept for so long that a unit is read for a small share of the time, however many people look.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use dujiang_identity::{client_of_site, read_token_file};
use dujiang_routing::AccountNumber;
use dujiang_types::auth::AppTokenRequest;
use dujiang_types::{AppId, Code, Problem};
use jiff::civil::Date;
use serde::Deserialize;

use super::operations::{unit_of, unit_record};
use super::{App, app_tokens};
use crate::error::{ApiError, ApiResult, chain};
use crate::state::Shared;

/// The call, as routes have it.
pub(super) const PATH: &str = "/v1/units/{name}/books/{report}";
/// What may be asked. Everything else below an account is its customer's.
const REPORTS: [&str; 2] = ["business-day", "trial-balance"];
/// A gateway that does not take a connection within that is gone; any other one leads to every unit.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The trial balance of this moment reads a day's entries: some seconds for some millions. A gateway gives up before, and says
/// why.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Longest a call may take: one question, and gateways that are gone.
pub(super) const TIME_MAX: Duration = TIMEOUT.saturating_add(Duration::from_secs(10));
/// An answer is kept so many times as long as it took: the same is read for a twentieth of the time at most.
const KEPT_TIMES: u32 = 20;

/// What was asked of units a short while ago, by the path it was asked with.
#[derive(Debug, Default)]
pub(crate) struct Books {
    questions: Mutex<BTreeMap<String, Question>>,
}

/// Whoever holds the lock asks; the others wait for the answer.
type Question = Arc<tokio::sync::Mutex<Option<Known>>>;

#[derive(Debug)]
struct Known {
    answer: Result<Answer, Problem>,
    at: Instant,
    took: Duration,
}

#[derive(Debug, Clone)]
struct Answer {
    status: StatusCode,
    kind: Option<HeaderValue>,
    body: Bytes,
}

impl Known {
    /// Whether it is an answer to who has asked at that moment. One that has failed is for those who waited for it, and for
    /// nobody else.
    fn is_for(&self, asked: Instant) -> bool {
        let is_good = self.answer.as_ref().is_ok_and(|answer| answer.status.is_success());
        asked <= self.at || is_good && self.at.elapsed() < self.took * KEPT_TIMES
    }
}

impl Books {
    /// The question, whether it was asked before or not. Forgets those whose answer is too old and that nobody waits for.
    fn question(&self, path: &str) -> Question {
        let mut questions = self.questions.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        questions.retain(|_, question| {
            let last = question.try_lock();
            let is_good = last.is_ok_and(|last| last.as_ref().is_some_and(|known| known.is_for(now)));
            is_good || Arc::strong_count(question) > 1
        });
        Arc::clone(questions.entry(path.to_owned()).or_default())
    }
}

/// Of which day.
#[derive(Debug, Deserialize)]
pub(super) struct AsOf {
    day: Option<Date>,
}

/// Tells how the books of a unit stand: `business-day`, or `trial-balance` of this moment or of a closed `day`. The
/// application answers; one that keeps no books has no such call. The header `Age` says how many seconds ago it was read.
#[utoipa::path(get, path = "/v1/units/{name}/books/{report}", tag = "platform",
    params(("name" = String, Path,), ("report" = String, Path, example = "business-day"),
        ("day" = Option<String>, Query, description = "a closed day, for the trial balance")),
    responses((status = 200, body = Object), (status = 404, body = Problem), (status = 503, body = Problem)))]
pub(super) async fn read(
    State(app): State<App>,
    Path((name, report)): Path<(String, String)>,
    Query(AsOf { day }): Query<AsOf>,
) -> ApiResult<Response> {
    if !REPORTS.contains(&report.as_str()) {
        let detail = format!("{report:?} is no report about books: {}", REPORTS.join(" or "));
        return Err(ApiError::new(Code::NotFound, detail));
    }
    let record = unit_record(&app, &unit_of(&name)?).await?;
    // Any number of the unit leads to it, whether there is such an account or not.
    let account = record.spec.slots.first().and_then(|slots| AccountNumber::new(slots.first, 0));
    let account = account.ok_or_else(|| ApiError::new(Code::NotFound, format!("{name} has no customers")))?;
    let day = day.map(|day| format!("?day={day}")).unwrap_or_default();
    tell(&app.shared, &record.spec.application, &format!("/v1/accounts/{account}/{report}{day}")).await
}

/// Tells what is known, or asks.
async fn tell(shared: &Shared, application: &AppId, path: &str) -> ApiResult<Response> {
    let asked = Instant::now();
    let question = shared.books.question(&format!("{application}{path}"));
    let mut last = question.lock().await;
    let known = if let Some(known) = last.take().filter(|known| known.is_for(asked)) {
        last.insert(known)
    } else {
        let began = Instant::now();
        let answer = ask(shared, application, path).await.map_err(|ApiError(problem)| problem);
        last.insert(Known { answer, at: Instant::now(), took: began.elapsed() })
    };
    let Answer { status, kind, body } = known.answer.clone().map_err(ApiError)?;
    let age = [(header::AGE, known.at.elapsed().as_secs().to_string())];
    let mut response = (status, age, Body::from(body)).into_response();
    response.headers_mut().extend(kind.map(|kind| (header::CONTENT_TYPE, kind)));
    Ok(response)
}

/// A read-only access token for ledger reports. It is never returned to the caller.
async fn report_token(shared: &Shared, application: &AppId) -> ApiResult<String> {
    let auth = shared.records().applications.get(application).and_then(|record| record.spec.auth.clone());
    let Some(auth) = auth else {
        let request = AppTokenRequest::new(
            "dujiang-reports",
            &["ledger:read"],
            &[("principal_type", "channel"), ("member", "0000")],
        );
        return app_tokens::issue(shared, application, &request);
    };
    let unavailable = |cause: String| {
        ApiError::new(Code::UnitUnavailable, format!("spec.auth.report_token_file of {application}: {cause}"))
    };
    let file =
        auth.report_token_file.ok_or_else(|| unavailable("set it to read ledger reports".to_owned()))?;
    let token = tokio::task::spawn_blocking(move || read_token_file(file.as_ref())).await;
    token.map_err(|error| unavailable(chain(&error)))?.map_err(|error| unavailable(chain(&error)))
}

/// Has the first gateway answer that takes the question, the own data center's first.
async fn ask(shared: &Shared, application: &AppId, path: &str) -> ApiResult<Answer> {
    let token = report_token(shared, application).await?;
    let client = client_of_site(shared.trust.authority.certificate());
    let client = client.map_err(|error| ApiError::new(Code::Internal, chain(&error)))?;
    let client = client.https_only(false).connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT).build();
    let client = client.map_err(|error| ApiError::new(Code::Internal, chain(&error)))?;
    let unavailable = |error: reqwest::Error| ApiError::new(Code::UnitUnavailable, chain(&error));
    let records = shared.records();
    let own = shared.trust.identity.name().dc();
    let mut sites: Vec<_> = records.datacenters.iter().collect();
    sites.sort_by_key(|(dc, _)| Some(*dc) != own);
    for (dc, site) in sites {
        match client.get(format!("{}{path}", site.spec.gateway_url())).bearer_auth(&token).send().await {
            // Passed through, these statuses would mean that the caller's own session is invalid.
            Ok(response) if matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                let cause =
                    response.json::<Problem>().await.map(|problem| problem.detail).unwrap_or_default();
                let detail =
                    format!("{application} rejected the report token ({cause}); check its spec.auth");
                return Err(ApiError::new(Code::UnitUnavailable, detail));
            }
            Ok(answer) => {
                let (status, kind) = (answer.status(), answer.headers().get(header::CONTENT_TYPE).cloned());
                return Ok(Answer { status, kind, body: answer.bytes().await.map_err(unavailable)? });
            }
            Err(error) if error.is_connect() => {
                tracing::debug!(%dc, error = chain(&error), "a gateway takes no connection");
            }
            Err(error) => return Err(unavailable(error)),
        }
    }
    Err(ApiError::new(
        Code::UnitUnavailable,
        "no gateway takes a connection; `dujiang status` says which are heard",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::actions::CALLS;

    #[test]
    fn the_call_that_may_take_longer_is_one() {
        assert!(CALLS.iter().any(|(_, path, _)| *path == PATH));
    }
}
