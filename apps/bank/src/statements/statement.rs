//! Statements: what was booked on an account in a period, with the balance before it, after each entry and after it.

use axum::Json;
use axum::extract::Path;
use dujiang_routing::AccountNumber;
use dujiang_sdk::{Code, Failure, Parameters, Problem, Rejection, Transaction, Work};
use dujiang_types::{Currency, Money};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::{before, currency};
use crate::access::Access;
use crate::input;
use crate::ledger::PostingKind;

/// Entries of a page, unless asked otherwise.
const PAGE_DEFAULT: u16 = 200;
/// Most entries of a page: some hundred kilobytes.
const PAGE_MAX: u16 = 1_000;

/// What was booked on the first day and is not to be shown again.
const SHOWN: &str = "
    SELECT coalesce(sum(amount_minor), 0)::bigint AS minor FROM entries
    WHERE account = $1 AND booking_day = $2 AND entry <= $3";
const ENTRIES: &str = "
    SELECT entry, posting, kind, entries.amount_minor, entries.booking_day, entries.value_day, text, reverses, created_at
    FROM entries JOIN postings USING (posting)
    WHERE entries.account = $1 AND entries.booking_day BETWEEN $2::date AND $3::date
        AND (entries.booking_day > $2::date OR entry > $4)
    ORDER BY entries.booking_day, entry LIMIT $5";

/// Which period, and which part of it.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct Period {
    /// The first booking day.
    #[param(value_type = String, format = Date)]
    from: Date,
    /// The last booking day.
    #[param(value_type = String, format = Date)]
    to: Date,
    /// Entries of the first day up to this one are left out: with `from`, what `next` of the page before says.
    after: Option<i64>,
    /// How many entries, 1 to 1,000; 200 if not said.
    #[param(minimum = 1, maximum = 1_000)]
    limit: Option<u16>,
}

/// An entry of a statement.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StatementEntry {
    /// Its number.
    entry: i64,
    /// The posting it belongs to.
    posting: Uuid,
    /// What the posting is.
    kind: PostingKind,
    /// Above zero: put in. Below zero: taken out.
    amount: Money,
    /// Balance after it, in the order of the statement.
    balance: Money,
    /// The business day it is booked on.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// The day from which it counts for interest.
    #[schema(value_type = String, format = Date)]
    value_day: Date,
    /// What was written to it.
    text: String,
    /// The posting this one undoes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reverses: Option<Uuid>,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

/// Where the next page begins.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Next {
    /// Give it as `from`.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// Give it as `after`.
    after: i64,
}

/// What was booked in a period. Opening balance and entries come to the closing balance, on every page.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct Statement {
    /// Account number.
    account: String,
    /// Balance before the first of the entries.
    opening: Money,
    /// Entries, by booking day and number.
    entries: Vec<StatementEntry>,
    /// Balance after the last of them.
    closing: Money,
    /// Absent if the period ends here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<Next>,
}

impl StatementEntry {
    /// An entry upon a balance, which follows.
    fn of(row: &Row, currency: Currency, balance: &mut i64) -> Result<Self, Failure> {
        let minor: i64 = row.try_get("amount_minor")?;
        let after = balance.checked_add(minor);
        *balance = after.ok_or_else(|| Failure::internal("a balance is beyond every bound"))?;
        Ok(Self {
            entry: row.try_get("entry")?,
            posting: row.try_get("posting")?,
            kind: PostingKind::parse(row.try_get("kind")?)?,
            amount: Money::new(minor, currency),
            balance: Money::new(*balance, currency),
            booking_day: row.try_get("booking_day")?,
            value_day: row.try_get("value_day")?,
            text: row.try_get("text")?,
            reverses: row.try_get("reverses")?,
            created_at: row.try_get("created_at")?,
        })
    }
}

struct Draw {
    account: AccountNumber,
    from: Date,
    to: Date,
    after: i64,
    limit: u16,
}

impl Work for Draw {
    type Output = Statement;
    async fn run(&self, tx: &Transaction) -> Result<Statement, Failure> {
        let account = self.account.to_string();
        let currency = currency(tx, self.account).await?;
        let shown = tx.query_opt(SHOWN, &[&account, &self.from, &self.after]).await?;
        let shown: i64 = shown.map(|row| row.try_get("minor")).transpose()?.unwrap_or_default();
        let opening = before(tx, self.account, self.from).await?.checked_add(shown);
        let opening = opening.ok_or_else(|| Failure::internal("a balance is beyond every bound"))?;
        // One more than asked for tells whether there is a next page.
        let most = usize::from(self.limit);
        let limit = i64::from(self.limit) + 1;
        let rows = tx.query(ENTRIES, &[&account, &self.from, &self.to, &self.after, &limit]).await?;
        let mut balance = opening;
        let entries = rows.iter().take(most).map(|row| StatementEntry::of(row, currency, &mut balance));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        let last = entries.last().filter(|_| rows.len() > most);
        Ok(Statement {
            account,
            opening: Money::new(opening, currency),
            closing: Money::new(balance, currency),
            next: last.map(|last| Next { from: last.booking_day, after: last.entry }),
            entries,
        })
    }
}

/// What was booked on an account in a period.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/statement", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), Period),
    responses(
        (status = 200, description = "The statement, or a page of it", body = Statement),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_statement(
    access: Access,
    Path(account): Path<String>,
    Parameters(period): Parameters<Period>,
) -> Result<Json<Statement>, Rejection> {
    let Period { from, to, after, limit } = period;
    let limit = limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(Rejection::new(Code::RequestInvalid, format!("limit is from 1 to {PAGE_MAX}")));
    }
    if from > to {
        return Err(Rejection::new(Code::RequestInvalid, "the period ends before it begins"));
    }
    let account = input::own_account(&access, &account)?;
    Ok(Json(access.read(&Draw { account, from, to, after: after.unwrap_or(0), limit }).await?))
}
