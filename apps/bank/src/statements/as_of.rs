//! The balance as of a moment, a booking day or a value day.

use axum::Json;
use axum::extract::Path;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Parameters, Problem, Rejection, Transaction, Work};
use dujiang_types::Money;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{before, currency};
use crate::access::Access;
use crate::input;

/// Days after the moment that are looked at: what was booked by then is booked on the day that was closed next, or on the
/// one that was open beside it. A minute is more than a transaction takes from its beginning to its booking.
const AT: &str = "
    SELECT balance_after AS minor FROM entries JOIN postings USING (posting)
    WHERE entries.account = $1 AND postings.created_at <= $2 AND entries.booking_day <= (
        SELECT coalesce(min(day) + 1, 'infinity') FROM closed_days WHERE closed_at > $2::timestamptz + interval '1 minute')
    ORDER BY entry DESC LIMIT 1";
/// What was booked by the end of a day and counts from later, and the other way round. A value day is at most 31 days ahead.
const SHIFTED: &str = "
    SELECT (coalesce((
        SELECT sum(amount_minor) FROM entries WHERE account = $1 AND value_day < booking_day
            AND booking_day > $2::date AND value_day <= $2::date
    ), 0) - coalesce((
        SELECT sum(amount_minor) FROM entries WHERE account = $1 AND value_day > booking_day
            AND booking_day BETWEEN $2::date - 31 AND $2::date AND value_day > $2::date
    ), 0))::bigint AS minor";

/// As of when: one of them.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, IntoParams, ToSchema)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct AsOf {
    /// A moment: what clients were shown then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = DateTime)]
    #[schema(value_type = Option<String>, format = DateTime)]
    at: Option<Timestamp>,
    /// The end of a booking day: what was booked on it and before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = Date)]
    #[schema(value_type = Option<String>, format = Date)]
    booking_day: Option<Date>,
    /// The end of a value day: what counts for the interest of that day, as far as it is booked by now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = Date)]
    #[schema(value_type = Option<String>, format = Date)]
    value_day: Option<Date>,
}

/// What an account had.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BalanceAsOf {
    /// Account number.
    account: String,
    /// As of when.
    as_of: AsOf,
    /// What it had.
    balance: Money,
}

#[derive(Debug, Clone, Copy)]
enum When {
    Moment(Timestamp),
    BookingDay(Date),
    ValueDay(Date),
}

impl AsOf {
    fn when(&self) -> Result<When, Problem> {
        match (self.at, self.booking_day, self.value_day) {
            (Some(at), None, None) => Ok(When::Moment(at)),
            (None, Some(day), None) => Ok(When::BookingDay(day)),
            (None, None, Some(day)) => Ok(When::ValueDay(day)),
            _ => Err(Problem::new(Code::RequestInvalid, "give one of at, booking_day and value_day")),
        }
    }
}

struct Get {
    account: AccountNumber,
    as_of: AsOf,
    when: When,
}

impl Work for Get {
    type Output = BalanceAsOf;
    async fn run(&self, tx: &Transaction) -> Result<BalanceAsOf, Failure> {
        let number = self.account.to_string();
        let currency = currency(tx, self.account).await?;
        let minor = match self.when {
            When::Moment(at) => {
                let row = tx.query_opt(AT, &[&number, &at]).await?;
                row.map(|row| row.try_get("minor")).transpose()?.unwrap_or_default()
            }
            When::BookingDay(day) => before(tx, self.account, after(day)?).await?,
            When::ValueDay(day) => {
                let booked = before(tx, self.account, after(day)?).await?;
                let row = tx.query_opt(SHIFTED, &[&number, &day]).await?;
                let shifted = row.map(|row| row.try_get("minor")).transpose()?.unwrap_or_default();
                booked
                    .checked_add(shifted)
                    .ok_or_else(|| Failure::internal("a balance is beyond every bound"))?
            }
        };
        Ok(BalanceAsOf { account: number, as_of: self.as_of, balance: Money::new(minor, currency) })
    }
}

fn after(day: Date) -> Result<Date, Failure> {
    day.tomorrow().map_err(|_| Failure::refused(Code::RequestInvalid, "there is no day after it"))
}

/// What an account had at a moment or at the end of a day.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/balance", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), AsOf),
    responses(
        (status = 200, description = "What it had", body = BalanceAsOf),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_balance(
    access: Access,
    Path(account): Path<String>,
    Parameters(as_of): Parameters<AsOf>,
) -> Result<Json<BalanceAsOf>, Rejection> {
    let account = input::own_account(&access, &account)?;
    let when = as_of.when()?;
    Ok(Json(access.read(&Get { account, as_of, when }).await?))
}
