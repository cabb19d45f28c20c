//! Endpoints to open and read accounts and list their entries.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_archive::ArchivedEntry;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{
    Code, Failure, Parameters, Rejection, Reply, Transaction, TransactionBody, Write,
};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use tokio_postgres::types::Json as SqlJson;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::access::Access;
use super::counterparty::{Counterparty, Parties};
use crate::archive::history::ArchivedHistory;
use crate::common::errors::account_not_found;
use crate::common::input;
use crate::common::rows::{created_at, currency_of};
use crate::engine::lookup::Account;
use crate::ledger::posting::PostingKind;
use crate::operations::accounts::opening::{AccountRequest, OpenAccount};
use crate::tasks::orders::OfficerOrder;
use crate::tasks::task::Task;

/// The number of entries in a page of an account's entries if the request sets no limit.
const PAGE_DEFAULT: u16 = 50;
/// The largest number of an account's entries that a client may request in one page.
const PAGE_MAX: u16 = 500;

const FIND: &str = "SELECT account, customer, currency, product, product_version, state, limit_minor, balance_minor FROM accounts WHERE account = $1";
/// Selects up to `$3` entries of the account `$1` with numbers below `$2`, newest first.
///
/// The query can skip later booking days, because an entry's booking day is at most one day after the booking day of
/// any entry with a higher number. `$4` has the archived entries of the page.
const ENTRIES: &str = "
    SELECT entry, posting, kind, entries.amount_minor, entries.currency, balance_after, text, entries.booking_day,
        (extract(epoch FROM postings.created_at) * 1000000)::bigint AS created_us
    FROM (SELECT booking_day + 1 AS last_day FROM postings WHERE first_entry < $2 ORDER BY first_entry DESC LIMIT 1) AS bound,
        latest_stored_entries($1, last_day, $2, $3) AS entries,
        LATERAL (SELECT kind, text, created_at FROM postings WHERE posting = entries.posting OFFSET 0) AS postings
    UNION
    SELECT entry, posting, kind, amount_minor, currency, coalesce(live_balance_minor, balance_minor), text, booking_day,
        (extract(epoch FROM created_at) * 1000000)::bigint
    FROM archived_entries($4)
    ORDER BY entry DESC LIMIT $3";

/// Opens an account. An overdraft or a cohort also requires the scope `credit:write`.
#[utoipa::path(
    post, path = "/v1/customers/{customer}/accounts", tag = "accounts", request_body = AccountRequest,
    params(("customer" = String, Path, description = "Customer number")),
    responses(
        (status = 201, description = "Opened", body = Account),
        (status = 202, description = "Pending approval", body = OfficerOrder),
    ),
)]
pub(super) async fn open_account(
    access: Access,
    Path(customer): Path<String>,
    write: Write<AccountRequest>,
) -> Result<Reply, Rejection> {
    input::routed_customer(&access, &customer)?;
    let opening = OpenAccount::new(
        customer,
        write.body,
        access.requires_kyc(),
        access.resolver(),
    )
    .await?;
    Ok(access
        .execute(&write.key, Task::Opening(Box::new(opening)))
        .await?)
}

/// Returns an account with its balance.
#[utoipa::path(
    get, path = "/v1/accounts/{account}", tag = "accounts",
    params(("account" = String, Path, description = "Account number")),
    responses((status = 200, description = "The account", body = Account)),
)]
pub(super) async fn get_account(
    access: Access,
    Path(account): Path<String>,
) -> Result<Json<Account>, Rejection> {
    let account = input::routed_account(&access, &account)?;
    Ok(Json(access.account(account).await?))
}

/// The query parameters that select one page of an account's entries.
#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EntriesQuery {
    /// The value of `next_before` from the previous page, to continue with older entries. Omit it for the first page.
    before: Option<i64>,
    /// Page size, 1 to 500. Defaults to 50.
    #[param(minimum = 1, maximum = 500)]
    limit: Option<u16>,
}

/// One debit or credit on an account, as the API lists it, with the balance after the entry.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[expect(
    clippy::struct_field_names,
    reason = "the field names are part of the API"
)]
pub(super) struct Entry {
    /// Entry number; increases within an account.
    entry: i64,
    /// The ID of the posting to which the entry belongs.
    posting: Uuid,
    /// Posting type.
    kind: PostingKind,
    /// Signed amount: positive for a credit, negative for a debit.
    amount: Money,
    /// Balance after the entry.
    balance_after: Money,
    /// The description of the entry's posting.
    text: String,
    /// The other party, if the entry is a payment between two accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    counterparty: Option<Counterparty>,
    /// The business day on which the entry was booked.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

/// A page of an account's entries, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct Entries {
    /// The account's entries on this page, newest first.
    entries: Vec<Entry>,
    /// The `before` cursor of the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_before: Option<i64>,
}

impl Entry {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let currency = currency_of(row)?;
        Ok(Self {
            entry: row.try_get("entry")?,
            posting: row.try_get("posting")?,
            kind: PostingKind::parse(row.try_get("kind")?)?,
            amount: Money::new(row.try_get("amount_minor")?, currency),
            balance_after: Money::new(row.try_get("balance_after")?, currency),
            text: row.try_get("text")?,
            counterparty: None,
            booking_day: row.try_get("booking_day")?,
            created_at: created_at(row)?,
        })
    }

    fn is_payment(&self) -> bool {
        use PostingKind::{PaymentIn, PaymentOut, Transfer, TransferIn, TransferOut};

        matches!(
            self.kind,
            Transfer | TransferOut | TransferIn | PaymentOut | PaymentIn
        )
    }
}

struct ListEntries {
    account: AccountNumber,
    before: i64,
    limit: u16,
}

impl ListEntries {
    /// Reads a page and one more entry, which indicates whether there is a next page.
    async fn select(
        &self,
        tx: &Transaction,
        archived: &[ArchivedEntry],
    ) -> Result<Vec<Entry>, Failure> {
        let account = self.account.to_string();
        let limit = i64::from(self.limit) + 1;
        let rows = tx
            .query(
                ENTRIES,
                &[&account, &self.before, &limit, &SqlJson(archived)],
            )
            .await?;
        let mut entries: Vec<Entry> = rows.iter().map(Entry::from_row).collect::<Result<_, _>>()?;

        let payments = entries.iter().filter(|entry| entry.is_payment());
        let payments: Vec<Uuid> = payments.map(|entry| entry.posting).collect();
        let parties = Parties::read(tx, &payments, archived).await?;
        for entry in entries.iter_mut().filter(|entry| entry.is_payment()) {
            entry.counterparty =
                parties.opposite(&account, entry.posting, entry.amount.minor > 0)?;
        }
        Ok(entries)
    }
}

impl TransactionBody for ListEntries {
    type Output = Entries;
    async fn run(&self, tx: &Transaction) -> Result<Entries, Failure> {
        let account = self.account.to_string();
        if tx.query_opt(FIND, &[&account]).await?.is_none() {
            return Err(account_not_found(self.account));
        }

        let page_size = usize::from(self.limit);
        let mut entries = self.select(tx, &[]).await?;
        let mut more = entries.len() > page_size;

        // A page ends where the archive begins, so that a look at the recent entries never reads a file.
        if let Some(history) = ArchivedHistory::of(tx, &account).await? {
            entries.retain(|entry| entry.entry > history.last_entry);
            more = true;
            if entries.is_empty() {
                let archived = history
                    .latest(tx, self.before, Timestamp::MAX, page_size + 1)
                    .await?;
                entries = self.select(tx, &archived).await?;
                more = entries.len() > page_size;
            }
        }
        entries.truncate(page_size);

        let next_before = if more {
            entries.last().map(|last| last.entry)
        } else {
            None
        };
        Ok(Entries {
            entries,
            next_before,
        })
    }
}

/// Lists an account's entries, newest first.
#[utoipa::path(
    get, path = "/v1/accounts/{account}/entries", tag = "accounts",
    params(("account" = String, Path, description = "Account number"), EntriesQuery),
    responses((status = 200, description = "A page of entries", body = Entries)),
)]
pub(super) async fn list_entries(
    access: Access,
    Path(account): Path<String>,
    Parameters(page): Parameters<EntriesQuery>,
) -> Result<Json<Entries>, Rejection> {
    let limit = page.limit.unwrap_or(PAGE_DEFAULT);
    if !(1..=PAGE_MAX).contains(&limit) {
        return Err(Rejection::new(
            Code::RequestInvalid,
            format!("limit must be between 1 and {PAGE_MAX}"),
        ));
    }

    let account = input::routed_account(&access, &account)?;
    let work = ListEntries {
        account,
        before: page.before.unwrap_or(i64::MAX),
        limit,
    };
    Ok(Json(access.read(&work).await?))
}
