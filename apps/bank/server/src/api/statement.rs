//! Statement endpoint: a period's entries with opening, running and closing balances.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_domain::{AccountNumber, Currency, Money};
use dujiang_sdk::{Code, Failure, Parameters, Rejection, Transaction, TransactionBody};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::Json as SqlJson;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::access::Access;
use crate::archive::history::archived_entries;
use crate::common::input;
use crate::ledger::opening_balance::{account_currency, balance_after};
use crate::ledger::posting::PostingKind;

/// The number of entries in a page of an account statement if the request sets no limit.
const PAGE_DEFAULT: u16 = 200;
/// The largest number of entries that a client may request in one page of an account statement. Such a page has a few
/// hundred kilobytes.
const PAGE_MAX: u16 = 1_000;

/// Selects a page of the entries in the database and of the archived entries `$6`.
const ENTRIES: &str = "
    SELECT entry, posting, kind, entries.amount_minor, entries.booking_day, entries.value_day, text, reverses, created_at
    FROM next_entries($1, $2, $4, $3, $5) AS entries,
        LATERAL (SELECT kind, text, reverses, created_at FROM postings WHERE posting = entries.posting OFFSET 0) AS postings
    UNION
    SELECT entry, posting, kind, amount_minor, booking_day, coalesce(value_day, booking_day), text, reverses, created_at
    FROM archived_entries($6)
    ORDER BY booking_day, entry LIMIT $5";

/// The query parameters of an account statement: the booking days that it covers, and the page to return.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct Period {
    /// The first booking day that the statement covers.
    #[param(value_type = String, format = Date)]
    from: Date,
    /// The last booking day that the statement covers, inclusive.
    #[param(value_type = String, format = Date)]
    to: Date,
    /// Skips the first day's entries up to this entry number. For a following page, take both `after` and `from` from
    /// the previous page's `next`.
    after: Option<i64>,
    /// Page size, 1 to 1,000. Defaults to 200.
    #[param(minimum = 1, maximum = 1_000)]
    limit: Option<u16>,
}

/// An entry of a statement.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct StatementEntry {
    /// Entry number.
    entry: i64,
    /// The ID of the posting to which the entry belongs.
    posting: Uuid,
    /// Posting type.
    kind: PostingKind,
    /// Signed amount: positive for a credit, negative for a debit.
    amount: Money,
    /// The account's balance after this entry.
    balance: Money,
    /// Booking date.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// Value date, from which interest accrues.
    #[schema(value_type = String, format = Date)]
    value_day: Date,
    /// The description of the entry's posting.
    text: String,
    /// The ID of the posting that this entry's posting reverses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reverses: Option<Uuid>,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

/// The query parameters with which a client requests the next page of an account statement.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Next {
    /// The booking day to pass as `from` to get the statement's next page.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// The entry number to pass as `after` to get the statement's next page.
    after: i64,
}

/// An account statement. On every page, the opening balance plus the entries equals the closing balance.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Statement {
    /// Account number.
    account: String,
    /// Balance before the first entry of this page.
    opening: Money,
    /// Entries, by booking day and number.
    entries: Vec<StatementEntry>,
    /// Balance after the last entry of this page.
    closing: Money,
    /// The cursor of the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<Next>,
}

impl StatementEntry {
    /// Decodes a statement entry from its database row, and adds its amount to `balance`, the running balance in minor
    /// units.
    fn from_row(row: &Row, currency: Currency, balance: &mut i64) -> Result<Self, Failure> {
        let minor: i64 = row.try_get("amount_minor")?;
        let after = balance.checked_add(minor);
        *balance = after.ok_or_else(|| Failure::internal("balance overflow"))?;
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

struct GetStatement {
    account: AccountNumber,
    from: Date,
    to: Date,
    after: i64,
    limit: u16,
}

impl TransactionBody for GetStatement {
    type Output = Statement;
    async fn run(&self, tx: &Transaction) -> Result<Statement, Failure> {
        let account = self.account.to_string();
        let currency = account_currency(tx, self.account).await?;
        let opening = balance_after(tx, self.account, self.from, self.after).await?;

        // The extra row indicates whether there is a next page.
        let page_size = usize::from(self.limit);
        let limit = i64::from(self.limit) + 1;
        let archived = archived_entries(
            tx,
            &account,
            (self.from, self.after),
            self.to,
            page_size + 1,
        )
        .await?;
        let rows = tx
            .query(
                ENTRIES,
                &[
                    &account,
                    &self.from,
                    &self.to,
                    &self.after,
                    &limit,
                    &SqlJson(archived),
                ],
            )
            .await?;

        let mut balance = opening;
        let entries = rows
            .iter()
            .take(page_size)
            .map(|row| StatementEntry::from_row(row, currency, &mut balance));
        let entries = entries.collect::<Result<Vec<_>, _>>()?;
        let last = if rows.len() > page_size {
            entries.last()
        } else {
            None
        };

        Ok(Statement {
            account,
            opening: Money::new(opening, currency),
            closing: Money::new(balance, currency),
            next: last.map(|last| Next {
                from: last.booking_day,
                after: last.entry,
            }),
            entries,
        })
    }
}

/// Returns an account statement for a period.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/statement", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), Period),
    responses((status = 200, description = "The statement, or a page of it", body = Statement)),
)]
pub(super) async fn get_statement(
    access: Access,
    Path(account): Path<String>,
    Parameters(period): Parameters<Period>,
) -> Result<Json<Statement>, Rejection> {
    let Period {
        from,
        to,
        after,
        limit,
    } = period;
    let limit = limit.unwrap_or(PAGE_DEFAULT);

    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(Rejection::new(
            Code::RequestInvalid,
            format!("limit must be between 1 and {PAGE_MAX}"),
        ));
    }

    if from > to {
        return Err(Rejection::new(
            Code::RequestInvalid,
            "the period ends before it begins",
        ));
    }

    let account = input::routed_account(&access, &account)?;
    Ok(Json(
        access
            .read(&GetStatement {
                account,
                from,
                to,
                after: after.unwrap_or(0),
                limit,
            })
            .await?,
    ))
}
