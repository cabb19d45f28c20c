//! Historical balance endpoint: as of a time, a booking day or a value day.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, Parameters, Problem, Rejection, Transaction, TransactionBody};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::Json as SqlJson;
use utoipa::{IntoParams, ToSchema};

use super::access::Access;
use crate::archive::history::{ArchivedHistory, archived_entries};
use crate::common::input;
use crate::ledger::opening_balance::{account_currency, opening_balance};

/// Selects the balance of the account `$1` at the time `$2`.
///
/// The search starts at the latest booking day that an entry made by then can have: the day after the next day to be
/// closed. The margin of one minute exceeds the duration of any transaction. The preceding booking day is searched too,
/// because end-of-day processing may have booked on that day after the last entry of the later day.
const AT: &str = "
    WITH made AS NOT MATERIALIZED (
        SELECT entry, booking_day, balance_after FROM unlinked_entries AS entries
        WHERE account = $1 AND (SELECT created_at FROM postings WHERE posting = entries.posting) <= $2::timestamptz
    ), bound AS (
        SELECT coalesce((
            SELECT day + 1 FROM closed_days WHERE closed_at > $2 + interval '1 minute' ORDER BY closed_at, day LIMIT 1
        ), 'infinity') AS day
    ), last_day AS (
        SELECT * FROM made WHERE booking_day <= (TABLE bound)
        ORDER BY booking_day DESC, entry DESC LIMIT 1
    ), previous_day AS (
        SELECT * FROM made WHERE booking_day < (SELECT booking_day FROM last_day) ORDER BY booking_day DESC, entry DESC LIMIT 1
    ), linked AS (
        SELECT entry, booking_day, balance_after FROM latest_linked_entries($1, (TABLE bound), 9223372036854775807, $2, 1)
    )
    SELECT entry, balance_after AS minor FROM (TABLE last_day UNION ALL TABLE previous_day UNION ALL TABLE linked) AS candidates
    ORDER BY entry DESC LIMIT 1";
/// Selects the value-dated balance minus the booked balance of the account `$1` at the end of the day `$2`. The query
/// relies on a value date being at most 31 days after its booking day. `$3` has the archived entries of those days.
/// A back-valued entry never leaves the database.
const SHIFTED: &str = "
    SELECT (coalesce((
        SELECT sum(amount_minor) FROM entry_rows WHERE account = $1 AND value_day < booking_day
            AND booking_day > $2::date AND value_day <= $2::date
    ), 0) - coalesce((
        SELECT sum(amount_minor) FROM (
            SELECT entry, amount_minor FROM entry_rows WHERE account = $1 AND value_day > booking_day
                AND booking_day BETWEEN $2::date - 31 AND $2::date AND value_day > $2::date
            UNION SELECT entry, amount_minor FROM archived_entries($3)
        ) AS ahead
    ), 0))::bigint AS minor";

/// The point in time for which a balance is requested. Set exactly one field.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, IntoParams, ToSchema)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct AsOf {
    /// Returns the balance that clients saw at this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = DateTime)]
    #[schema(value_type = Option<String>, format = DateTime)]
    at: Option<Timestamp>,
    /// Returns the balance at the end of this booking day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = Date)]
    #[schema(value_type = Option<String>, format = Date)]
    booking_day: Option<Date>,
    /// Returns the interest-bearing balance at the end of this value day, from the entries booked so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(value_type = Option<String>, format = Date)]
    #[schema(value_type = Option<String>, format = Date)]
    value_day: Option<Date>,
}

/// An account's balance at a requested time, or at the end of a requested booking day or value day.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct BalanceAsOf {
    /// Account number.
    account: String,
    /// The requested point in time.
    as_of: AsOf,
    /// The account's balance at the requested point in time.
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
            _ => Err(Problem::new(
                Code::RequestInvalid,
                "specify exactly one of at, booking_day and value_day",
            )),
        }
    }
}

struct GetBalance {
    account: AccountNumber,
    as_of: AsOf,
    when: When,
}

impl TransactionBody for GetBalance {
    type Output = BalanceAsOf;
    async fn run(&self, tx: &Transaction) -> Result<BalanceAsOf, Failure> {
        let number = self.account.to_string();
        let currency = account_currency(tx, self.account).await?;
        let minor = match self.when {
            When::Moment(at) => balance_at(tx, &number, at).await?,
            When::BookingDay(day) => opening_balance(tx, self.account, after(day)?).await?,
            When::ValueDay(day) => {
                let booked = opening_balance(tx, self.account, after(day)?).await?;
                let since = day.saturating_sub(jiff::Span::new().days(31));
                let mut ahead = archived_entries(tx, &number, (since, 0), day, usize::MAX).await?;
                ahead.retain(|entry| entry.value_date() > day);

                let row = tx
                    .query_opt(SHIFTED, &[&number, &day, &SqlJson(ahead)])
                    .await?;
                let shifted = row
                    .map(|row| row.try_get("minor"))
                    .transpose()?
                    .unwrap_or_default();
                booked
                    .checked_add(shifted)
                    .ok_or_else(|| Failure::internal("balance overflow"))?
            }
        };

        Ok(BalanceAsOf {
            account: number,
            as_of: self.as_of,
            balance: Money::new(minor, currency),
        })
    }
}

/// The balance after the highest-numbered entry that was written by the time `at`.
async fn balance_at(tx: &Transaction, account: &str, at: Timestamp) -> Result<i64, Failure> {
    let (number, minor) = match tx.query_opt(AT, &[&account, &at]).await? {
        Some(row) => (row.try_get::<_, i64>("entry")?, row.try_get("minor")?),
        None => (0, 0),
    };

    if let Some(history) = ArchivedHistory::of(tx, account).await?
        && number < history.last_entry
        && let Some(archived) = history.latest(tx, i64::MAX, at, 1).await?.pop()
        && archived.entry > number
    {
        let missing = || Failure::internal("an archived entry has no balance");
        return archived.balance_after().ok_or_else(missing);
    }

    Ok(minor)
}

fn after(day: Date) -> Result<Date, Failure> {
    day.tomorrow()
        .map_err(|_| Failure::rejected(Code::RequestInvalid, "the date is out of range"))
}

/// Returns the balance at a time or at the end of a day.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/balance", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), AsOf),
    responses((status = 200, description = "The balance", body = BalanceAsOf)),
)]
pub(super) async fn get_balance(
    access: Access,
    Path(account): Path<String>,
    Parameters(as_of): Parameters<AsOf>,
) -> Result<Json<BalanceAsOf>, Rejection> {
    let account = input::routed_account(&access, &account)?;
    let when = as_of.when()?;
    Ok(Json(
        access
            .read(&GetBalance {
                account,
                as_of,
                when,
            })
            .await?,
    ))
}
