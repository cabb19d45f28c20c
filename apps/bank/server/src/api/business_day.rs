//! Business day endpoints. Any account number in a unit's slots selects that unit, even if the account does
//! not exist.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::end_of_day::{Phase, UnitDay};
use dujiang_sdk::{Failure, Rejection, Reply, Transaction, TransactionBody, Write};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::access::Access;
use crate::common::business_day::{self, step_name};
use crate::common::input::{self, EmptyBody};
use crate::operations::closing_hold::ClosingHold;
use crate::operations::cut_off::CutOffTaken;
use crate::operations::set_aside::RetryRequested;
use crate::tasks::task::Task;

const SET_ASIDE: &str = "
    SELECT account, step, since, error, retried_on FROM skipped_accounts JOIN accounts USING (account)
    WHERE $1::text IS NULL OR member = $1 ORDER BY account, step";

/// A unit's open business day and its last closed day, with the progress of any end-of-day processing.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct BusinessDay {
    /// The open business day, which is the booking date of new postings.
    #[schema(value_type = String, format = Date)]
    pub(super) open: Date,
    /// End-of-day progress of the previous day, until it is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) closing: Option<Closing>,
    /// The last closed day, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    pub(super) closed: Option<Date>,
    /// The accounts that end-of-day processing skips because it failed on them. Staff see only their own member's
    /// accounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) set_aside: Vec<SetAsideAccount>,
}

/// An account whose end-of-day processing has failed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct SetAsideAccount {
    /// Account number.
    pub(super) account: String,
    /// The end-of-day step that failed on the account and now skips it, such as `loans`.
    pub(super) step: String,
    /// The first business day on which end-of-day processing skipped the account.
    #[schema(value_type = String, format = Date)]
    pub(super) since: Date,
    /// The cause of the last failure.
    pub(super) error: String,
    /// The business day on which a retry last failed for this account; absent while a retry is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    retried_on: Option<Date>,
}

/// Progress of end-of-day processing.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Closing {
    /// The business day that is being closed.
    #[schema(value_type = String, format = Date)]
    pub(super) day: Date,
    /// The step that end-of-day processing has reached: `loans`, `deposits`, `receivables`, `dormancy` or
    /// `trial_balance`.
    pub(super) step: String,
    /// Number of account ranges in the step; 0 before it starts and for the trial balance.
    pub(super) ranges: usize,
    /// The number of ranges of accounts that the current end-of-day step has finished. A step divides the unit's
    /// accounts into ranges, which are processed in parallel.
    pub(super) ranges_done: usize,
}

impl Closing {
    fn of(day: &UnitDay) -> Option<Self> {
        let step = match day.phase() {
            Phase::Open => return None,
            Phase::Due(step) | Phase::Running(step) => step_name(step),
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

/// Reads the unit's business day and end-of-day progress, with the accounts that end-of-day processing skips because it
/// failed on them. Lists only the accounts of the given member credit union or, for `None`, of all members.
struct GetBusinessDay<'a>(Option<&'a str>);

impl TransactionBody for GetBusinessDay<'_> {
    type Output = BusinessDay;
    async fn run(&self, tx: &Transaction) -> Result<BusinessDay, Failure> {
        let record = business_day::read(tx).await?;
        let mut set_aside = Vec::new();
        for row in tx.query(SET_ASIDE, &[&self.0]).await? {
            set_aside.push(SetAsideAccount {
                account: row.try_get("account")?,
                step: row.try_get("step")?,
                since: row.try_get("since")?,
                error: row.try_get("error")?,
                retried_on: row.try_get("retried_on")?,
            });
        }

        Ok(BusinessDay {
            open: record.open(),
            closing: Closing::of(&record),
            closed: business_day::last_closed(tx).await?,
            set_aside,
        })
    }
}

/// Returns the unit's business day and end-of-day progress.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/business-day", tag = "business day",
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 200, description = "The business day", body = BusinessDay)),
)]
pub(super) async fn get_business_day(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<BusinessDay>, Rejection> {
    input::routed_account(&access, &account)?;
    Ok(Json(
        access.read(&GetBusinessDay(access.member_filter())).await?,
    ))
}

/// The body of a request to end the open business day now, without waiting for the automatic cut-off.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CutOffRequest {
    /// The day to end; must be the open day.
    #[schema(value_type = String, format = Date)]
    day: Date,
}

/// Ends the open business day now and opens the next day. Reserved for the centre.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/business-day/cut-off", tag = "business day", request_body = CutOffRequest,
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 201, description = "Applied", body = CutOffTaken)),
)]
pub(super) async fn take_cut_off(
    access: Access,
    Path(account): Path<String>,
    write: Write<CutOffRequest>,
) -> Result<Reply, Rejection> {
    input::routed_account(&access, &account)?;
    Ok(access
        .execute(
            &write.key,
            Task::CutOff {
                day: write.body.day,
            },
        )
        .await?)
}

/// Delays the closing of the unit's business day for up to 60 seconds, so that a drill can inject a fault while the day
/// is closing. The cut-off is not delayed, and payments continue. A new hold replaces the previous hold, and 0 seconds
/// lifts the hold. Only the centre may call this endpoint.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/business-day/closing-hold", tag = "business day", request_body = ClosingHold,
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 201, description = "Applied", body = ClosingHold)),
)]
pub(super) async fn hold_closing(
    access: Access,
    Path(account): Path<String>,
    write: Write<ClosingHold>,
) -> Result<Reply, Rejection> {
    input::routed_account(&access, &account)?;
    Ok(access
        .execute(
            &write.key,
            Task::ClosingHold {
                seconds: write.body.seconds,
            },
        )
        .await?)
}

/// Requests that end-of-day processing retries the unit's set-aside accounts and processes the days that they have
/// missed. Reserved for the centre.
#[utoipa::path(
    post, path = "/v1/accounts/{account}/business-day/retry", tag = "business day", request_body = EmptyBody,
    params(("account" = String, Path, description = "Any account number of the unit")),
    responses((status = 201, description = "Requested", body = RetryRequested)),
)]
pub(super) async fn retry_set_aside(
    access: Access,
    Path(account): Path<String>,
    write: Write<EmptyBody>,
) -> Result<Reply, Rejection> {
    input::routed_account(&access, &account)?;
    Ok(access.execute(&write.key, Task::EndOfDayRetry).await?)
}
