//! Vouchers: what is booked by hand between accounts of the general ledger, such as rent that is paid or capital that is paid in.
//!
//! A member's vouchers are in the unit its name belongs to. Books of a place are added up over all units.

use axum::Json;
use axum::extract::Path;
use dujiang_bank_general_ledger::voucher::{self, VoucherError};
use dujiang_bank_general_ledger::{Code as LedgerCode, Entry, Place, Side};
use dujiang_sdk::{Code, Failure, Outcome, Problem, Rejection, Reply, Transaction, Work, Write};
use dujiang_types::Money;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{leg, parse};
use crate::access::Access;
use crate::accounts::{created_at, currency_of};
use crate::back_dated::within_reach;
use crate::end_of_day::{BANK, books, place};
use crate::engine::Receipt;
use crate::input::{self, Amount};
use crate::ledger::{Accounts, Draft, PostingKind, PostingState};
use crate::officers::api::own_member;
use crate::officers::{OfficerOrder, Task, members};
use crate::postings::{REVERSED, ReversalRequest};

macro_rules! vouchers {
    ($after:literal) => {
        concat!(
            "SELECT posting, state, amount_minor, currency, text, booking_day, value_day,
                (SELECT posting FROM postings AS later WHERE later.reverses = postings.posting) AS reversed_by,
                (extract(epoch FROM created_at) * 1000000)::bigint AS created_us
            FROM postings WHERE posting = $1 AND kind = 'voucher'",
            $after
        )
    };
}
const FIND: &str = vouchers!("");
const TAKE: &str = vouchers!(" FOR NO KEY UPDATE");
const ENTRIES: &str = "
    SELECT gl, entries.amount_minor, entries.currency FROM postings JOIN entries
        ON entry BETWEEN first_entry AND last_entry AND entries.booking_day = postings.booking_day
            AND entries.posting = postings.posting
    WHERE postings.posting = $1 ORDER BY entry";

/// Debit or credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VoucherSide {
    /// Left.
    Debit,
    /// Right.
    Credit,
}

/// An entry of a voucher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VoucherEntry {
    /// Code in the general ledger.
    #[schema(example = "660101", pattern = "^[1-9][0-9]{5}$")]
    code: String,
    /// On which side.
    side: VoucherSide,
    /// How much.
    amount: Amount,
}

/// What is to be booked by hand.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VoucherRequest {
    /// In which branch's books: 1 to 32 of a-z, 0-9 and '-'. `0000` is the member's own desk.
    #[schema(example = "0001", pattern = "^[a-z0-9]{1,32}$")]
    branch: String,
    /// What for, 1 to 140 characters.
    #[schema(min_length = 1, max_length = 140, example = "rent of March")]
    text: String,
    /// The day it counts from, if not the day it is booked on: at most 92 days earlier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    value_day: Option<Date>,
    /// 2 to 100, of one currency, whose debits and credits are the same.
    #[schema(min_items = 2, max_items = 100)]
    entries: Vec<VoucherEntry>,
}

/// A voucher.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct VoucherView {
    /// Id, kind and state.
    #[serde(flatten)]
    receipt: Receipt,
    /// In whose books.
    member: String,
    /// The member's branch.
    branch: String,
    /// What for.
    text: String,
    /// The sum of its debits.
    amount: Money,
    /// The business day it is booked on.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// The day it counts from.
    #[schema(value_type = String, format = Date)]
    value_day: Date,
    /// When.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// The posting that undoes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    reversed_by: Option<Uuid>,
    /// In their order.
    entries: Vec<BookedEntry>,
}

/// An entry of a voucher that is booked.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BookedEntry {
    /// Code in the general ledger.
    code: String,
    /// What it is called.
    name: String,
    /// On which side.
    side: VoucherSide,
    /// How much.
    amount: Money,
}

impl VoucherRequest {
    /// Its entries and the sum of their debits, or what is wrong with it.
    fn check(&self, member: &str) -> Result<(Vec<Entry>, Money), Failure> {
        input::text(&self.text).map_err(Failure::Refused)?;
        if self.text.trim().is_empty() {
            return Err(Failure::refused(Code::RequestInvalid, "a voucher says what it is for"));
        }
        let malformed =
            |_| Failure::refused(Code::RequestInvalid, "a branch has 1 to 32 of a-z, 0-9 and '-'");
        let place = place(member, &self.branch).map_err(malformed)?;
        let entries = self.entries.iter().map(|entry| entry.read(&place)).collect::<Result<Vec<_>, _>>()?;
        let total = voucher::total(books()?.chart, &entries).map_err(|error| refused(&error))?;
        // As large as any amount that is ordered, and no larger.
        if total.minor > input::AMOUNT_MINOR_MAX {
            return Err(refused(&VoucherError::TooLarge));
        }
        Ok((entries, total))
    }

    /// The sum of its debits: by that it is judged who may order it.
    pub(crate) fn total(&self, member: &str) -> Result<Money, Failure> {
        self.check(member).map(|(_, total)| total)
    }
}

impl VoucherEntry {
    fn read(&self, place: &Place) -> Result<Entry, Failure> {
        let code = LedgerCode::parse(&self.code);
        let code = code.map_err(|error| Failure::refused(Code::RequestInvalid, error.to_string()))?;
        let side = match self.side {
            VoucherSide::Debit => Side::Debit,
            VoucherSide::Credit => Side::Credit,
        };
        let amount = self.amount.check().map_err(Failure::Refused)?;
        Ok(Entry { place: place.clone(), code, side, amount })
    }
}

fn refused(error: &VoucherError) -> Failure {
    let code = match error {
        VoucherError::Count | VoucherError::Code(_) => Code::RequestInvalid,
        VoucherError::Amount | VoucherError::TooLarge | VoucherError::Unbalanced(_) => Code::AmountInvalid,
        VoucherError::Currencies(..) => Code::CurrencyMismatch,
        VoucherError::Follows { .. } => Code::Refused,
    };
    Failure::refused(code, error.to_string())
}

/// Books a voucher.
pub(crate) struct Book<'a> {
    pub(crate) member: &'a str,
    pub(crate) voucher: &'a VoucherRequest,
    pub(crate) key: &'a str,
}

impl Work for Book<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        members::require(tx, self.member).await?;
        let (entries, total) = self.voucher.check(self.member)?;
        let (_, mut page) = Accounts::lock(tx, &[], entries.len()).await?;
        let value_day = self.voucher.value_day;
        if let Some(day) = value_day {
            within_reach(day, page.day())?;
        }
        let draft = Draft::new(Uuid::now_v7(), PostingKind::Voucher, BANK, total, &self.voucher.text);
        let (key, receipt) = (Some(self.key.to_owned()), Receipt::of(&draft));
        let legs = entries.iter().map(leg).collect();
        page.post(tx, vec![Draft { key, value_day, legs, ..draft }]).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

/// Books a voucher the other way round.
pub(crate) struct Undo<'a> {
    pub(crate) member: &'a str,
    pub(crate) posting: Uuid,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl Work for Undo<'_> {
    type Output = Outcome;
    async fn run(&self, tx: &Transaction) -> Result<Outcome, Failure> {
        let (voucher, entries) = find(tx, TAKE, self.member, self.posting).await?;
        if voucher.receipt.state != PostingState::Completed {
            return Err(Failure::refused(Code::NotReversible, format!("it is {}", voucher.receipt.state)));
        }
        let (_, mut page) = Accounts::lock(tx, &[], entries.len()).await?;
        let draft = Draft::new(Uuid::now_v7(), PostingKind::Reversal, BANK, voucher.amount, self.text);
        let (key, reverses, receipt) = (Some(self.key.to_owned()), Some(self.posting), Receipt::of(&draft));
        let turned = |entry: &Entry| {
            let side = if entry.side == Side::Debit { Side::Credit } else { Side::Debit };
            leg(&Entry { side, ..entry.clone() })
        };
        let (value_day, legs) = (Some(voucher.value_day), entries.iter().map(turned).collect());
        page.post(tx, vec![Draft { key, reverses, value_day, legs, ..draft }]).await?;
        tx.query(REVERSED, &[&self.posting]).await?;
        Outcome::json(receipt.status(), &receipt)
    }
}

/// A voucher of a member, as [`FIND`] or [`TAKE`] finds it, and its entries.
async fn find(
    tx: &Transaction,
    sql: &'static str,
    member: &str,
    posting: Uuid,
) -> Result<(VoucherView, Vec<Entry>), Failure> {
    let missing = || Failure::refused(Code::PostingNotFound, format!("the member has no voucher {posting}"));
    let row = tx.query_opt(sql, &[&posting]).await?.ok_or_else(missing)?;
    let rows = tx.query(ENTRIES, &[&posting]).await?;
    let entries = rows.iter().map(entry_of).collect::<Result<Vec<_>, _>>()?;
    let place = entries.first().map(|entry| entry.place.clone());
    let place = place.filter(|place| place.member.as_str() == member).ok_or_else(missing)?;
    Ok((VoucherView::of(&row, &place, &entries)?, entries))
}

fn entry_of(row: &Row) -> Result<Entry, Failure> {
    let (place, code) = parse(row.try_get("gl")?)?;
    let minor: i64 = row.try_get("amount_minor")?;
    let side = if minor > 0 { Side::Credit } else { Side::Debit };
    Ok(Entry { place, code, side, amount: Money::new(minor.saturating_abs(), currency_of(row)?) })
}

impl VoucherView {
    fn of(row: &Row, place: &Place, entries: &[Entry]) -> Result<Self, Failure> {
        let chart = books()?.chart;
        let booked = |entry: &Entry| BookedEntry {
            code: entry.code.to_string(),
            name: chart.get(entry.code).map(|account| account.english.clone()).unwrap_or_default(),
            side: if entry.side == Side::Debit { VoucherSide::Debit } else { VoucherSide::Credit },
            amount: entry.amount,
        };
        Ok(Self {
            receipt: Receipt {
                posting: row.try_get("posting")?,
                kind: PostingKind::Voucher,
                state: PostingState::parse(row.try_get("state")?)?,
            },
            member: place.member.to_string(),
            branch: place.branch.to_string(),
            text: row.try_get("text")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            booking_day: row.try_get("booking_day")?,
            value_day: row.try_get("value_day")?,
            created_at: created_at(row)?,
            reversed_by: row.try_get("reversed_by")?,
            entries: entries.iter().map(booked).collect(),
        })
    }
}

struct Get<'a> {
    member: &'a str,
    posting: Uuid,
}

impl Work for Get<'_> {
    type Output = VoucherView;
    async fn run(&self, tx: &Transaction) -> Result<VoucherView, Failure> {
        find(tx, FIND, self.member, self.posting).await.map(|(voucher, _)| voucher)
    }
}

/// Books between accounts of the general ledger by hand. Above the officer's limit it needs approval. Codes
/// whose balance follows something else, such as customers' deposits, are refused.
#[utoipa::path(
    post, path = "/v1/members/{member}/vouchers", tag = "vouchers", request_body = VoucherRequest,
    params(
        ("member" = String, Path, description = "In whose books: 1 to 32 of a-z, 0-9 and '-'"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Booked", body = Receipt),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn book_voucher(
    access: Access,
    Path(member): Path<String>,
    write: Write<VoucherRequest>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    write.body.check(&member)?;
    let task = Task::Voucher { member, voucher: Box::new(write.body) };
    Ok(access.order(&write.key, task).await?)
}

/// A voucher with its entries.
#[utoipa::path(
    get, path = "/v1/members/{member}/vouchers/{posting}", tag = "vouchers",
    params(
        ("member" = String, Path, description = "In whose books"),
        ("posting" = String, Path, description = "Its id"),
    ),
    responses(
        (status = 200, description = "The voucher", body = VoucherView),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not available", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn get_voucher(
    access: Access,
    Path((member, posting)): Path<(String, String)>,
) -> Result<Json<VoucherView>, Rejection> {
    own_member(&access, &member)?;
    let posting = input::posting(&posting)?;
    Ok(Json(access.read(&Get { member: &member, posting }).await?))
}

/// Reverses a voucher, once. It counts from the day the voucher does.
#[utoipa::path(
    post, path = "/v1/members/{member}/vouchers/{posting}/reversal", tag = "vouchers", request_body = ReversalRequest,
    params(
        ("member" = String, Path, description = "In whose books"),
        ("posting" = String, Path, description = "Its id"),
        ("Idempotency-Key" = String, Header, description = "Fresh for every new write"),
    ),
    responses(
        (status = 201, description = "Reversed by this posting", body = Receipt),
        (status = 202, description = "Waits for another officer", body = OfficerOrder),
        (status = "4XX", description = "Refused", body = Problem, content_type = "application/problem+json"),
        (status = "5XX", description = "Not done, or not known", body = Problem, content_type = "application/problem+json"),
    ),
)]
pub(crate) async fn reverse_voucher(
    access: Access,
    Path((member, posting)): Path<(String, String)>,
    write: Write<ReversalRequest>,
) -> Result<Reply, Rejection> {
    own_member(&access, &member)?;
    let text = input::text(&write.body.text)?.to_owned();
    let posting = input::posting(&posting)?;
    let task = Task::VoucherReversal { member, posting, text };
    Ok(access.order(&write.key, task).await?)
}
