//! The business day as the API shows it. Any account of a unit names the unit, whether there is such an account or not.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_end_of_day::{Phase, UnitDay};
use dujiang_sdk::{Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use http::StatusCode;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cut_off::{CutOff, now_in_china};
use super::{metrics, record};
use crate::access::Access;
use crate::input;
use crate::officers::Task;

const CLOSED: &str = "SELECT max(day) AS day FROM closed_days";

/// The business day of a unit.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BusinessDay {
    /// The day bookings belong to.
    #[schema(value_type = String, format = Date)]
    open: Date,
    /// The end of the day before it, until that is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    closing: Option<Closing>,
    /// The last day that is closed; absent before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    closed: Option<Date>,
}

/// The end of a day under way.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Closing {
    /// The day.
    #[schema(value_type = String, format = Date)]
    day: Date,
    /// What is done: `loans`, `deposits`, `receivables`, `dormancy`, `trial_balance`.
    step: String,
    /// Into how many ranges of accounts the step is cut; 0 before it is started, and for the trial balance.
    ranges: usize,
    /// How many of them are done.
    ranges_done: usize,
}

impl Closing {
    fn of(day: &UnitDay) -> Option<Self> {
        let step = match day.phase() {
            Phase::Open => return None,
            Phase::Due(step) | Phase::Running(step) => metrics::word(step),
            Phase::TrialBalance => "trial_balance",
        };
        let ranges = day.ranges();
        Some(Self {
            day: day.closing()?,
            step: step.to_owned(),
            ranges: ranges.len(),
            ranges_done: ranges.iter().filter(|range| range.done).count(),
        })
    }
}

struct Read;

impl Work for Read {
    type Output = BusinessDay;
    async fn run(&self, tx: &Transaction) -> Result<BusinessDay, Failure> {
        let record = record::read(tx).await?;
        let row = tx.query_opt(CLOSED, &[]).await?;
        Ok(BusinessDay {
            open: record.open(),
            closing: Closing::of(&record),
            closed: row.map(|row| row.try_get("day")).transpose()?.flatten(),
        })
    }
}

/// The business day of the account's unit, and how far the end of the day before has come.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/business-day", tag = "business day",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses(
        (status = 200, description = "Where it stands", body = BusinessDay),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_business_day(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<BusinessDay>, Rejection> {
    input::own_account(&access, &account)?;
    Ok(Json(access.read(&Read).await?))
}

/// An order to take the cut-off.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CutOffRequest {
    /// The day that is meant: another one is refused.
    #[schema(value_type = String, format = Date)]
    day: Date,
}

/// A cut-off that was taken.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CutOffTaken {
    /// The day that is being closed now.
    #[schema(value_type = String, format = Date)]
    day: Date,
    /// The day bookings belong to from now on.
    #[schema(value_type = String, format = Date)]
    open: Date,
}

/// Ends the open day, if it is this one.
pub(crate) struct TakeCutOff {
    pub(crate) day: Date,
}

impl Work for TakeCutOff {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let open = record::lock(tx).await?.open();
        if open != self.day {
            let detail = format!("the open day is {open}");
            return Err(Failure::refused(dujiang_sdk::Code::DayRefused, detail));
        }
        let taken = CutOff { now: now_in_china() }.run(tx).await?;
        Outcome::json(StatusCode::CREATED, &CutOffTaken { day: taken.day, open: taken.open })
    }
}

/// Takes the cut-off now, instead of at its time. Reserved for the centre.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/business-day/cut-off", tag = "business day", request_body = CutOffRequest,
    params(
        ("account" = String, Path, description = "Any account number of the unit"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Taken", body = CutOffTaken),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn take_cut_off(
    access: Access,
    Path(account): Path<String>,
    write: Write<CutOffRequest>,
) -> Result<Reply, Rejection> {
    input::own_account(&access, &account)?;
    Ok(access.order(&write.key, Task::CutOff { day: write.body.day }).await?)
}
