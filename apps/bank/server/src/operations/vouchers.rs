//! Vouchers: manual journal entries between general ledger accounts, such as rent or paid-in capital.
//!
//! A member's vouchers are stored in the unit that owns its name; a branch's ledger is the sum over all
//! units.

use dujiang_bank_domain::general_ledger::voucher::{self, VoucherError};
use dujiang_bank_domain::general_ledger::{BookingEntity, Code as LedgerCode, Entry, Side};
use dujiang_bank_domain::{BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use super::members;
use crate::common::chart::{accounting_rules, booking_entity, parse_gl_key};
use crate::common::input::{self, AMOUNT_MINOR_MAX, Amount};
use crate::common::rows::{created_at, currency_of};
use crate::engine::instruction::Receipt;
use crate::engine::value_date::require_in_window;
use crate::ledger::internal_accounts::BANK;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{NewPosting, gl_leg};
use crate::operations::payments::reversals::MARK_REVERSED;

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

const CASH_CODE_PREFIX: &str = "1001";

pub(crate) const FIND: &str = vouchers!("");
const LOCK: &str = vouchers!(" FOR NO KEY UPDATE");
const ENTRIES: &str = "
    SELECT gl, entries.amount_minor, entries.currency
    FROM postings JOIN entries_between(first_entry, last_entry) AS entries USING (posting)
    WHERE postings.posting = $1 ORDER BY entry";

/// Whether an entry of a voucher debits or credits its general ledger account.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum VoucherSide {
    Debit,
    Credit,
}

/// One debit or credit of a general ledger account, in a request to post a voucher.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VoucherEntry {
    /// Code of the general ledger account, such as `100101`.
    #[schema(example = "660101", pattern = "^[1-9][0-9]{5}$")]
    code: String,
    /// Whether the entry debits or credits the general ledger account.
    side: VoucherSide,
    /// The amount that is debited or credited.
    amount: Amount,
}

/// A request to post a voucher: a manual posting between general ledger accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct VoucherRequest {
    /// The branch in whose ledger the voucher is booked: 1 to 32 of a-z, 0-9 and '-'. `0000` is the member's head
    /// office.
    #[schema(example = "0001", pattern = "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$")]
    branch: String,
    /// The description of the voucher's purpose, in 1 to 140 characters.
    #[schema(min_length = 1, max_length = 140, example = "rent of March")]
    pub(crate) text: String,
    /// Value date, at most 92 days before the booking day. Defaults to the booking day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    value_day: Option<Date>,
    /// The voucher's 2 to 100 entries. They must be in one currency, and the debits must equal the credits.
    #[schema(min_items = 2, max_items = 100)]
    entries: Vec<VoucherEntry>,
}

/// A voucher as the API returns it: a manual posting between general ledger accounts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct VoucherView {
    /// The posting's ID, type and state.
    #[serde(flatten)]
    receipt: Receipt,
    /// The member in whose ledger the voucher is booked.
    pub(crate) member: String,
    /// The branch in whose ledger the voucher is booked.
    branch: String,
    /// The description of the voucher's purpose.
    pub(crate) text: String,
    /// The sum of the voucher's debits.
    amount: Money,
    /// The business day on which the voucher was booked.
    #[schema(value_type = String, format = Date)]
    booking_day: Date,
    /// The day from which the voucher takes effect, which may be before the booking day.
    #[schema(value_type = String, format = Date)]
    value_day: Date,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
    /// The ID of the posting that reverses this voucher.
    #[serde(skip_serializing_if = "Option::is_none")]
    reversed_by: Option<Uuid>,
    /// The voucher's debits and credits, in the order in which they were posted.
    entries: Vec<BookedEntry>,
}

/// One debit or credit of a general ledger account in a voucher that has been posted, as the API returns it.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BookedEntry {
    /// Code of the general ledger account, such as `100101`.
    code: String,
    /// The English name of the general ledger account.
    name: String,
    /// Whether the entry debited or credited the general ledger account.
    side: VoucherSide,
    /// The amount that was debited or credited.
    amount: Money,
}

impl VoucherRequest {
    /// Validates the voucher and returns its entries and total debits.
    pub(crate) fn check(&self, member: &str) -> Result<(Vec<Entry>, Money), Failure> {
        input::text(&self.text).map_err(Failure::Rejected)?;
        if self.text.trim().is_empty() {
            return Err(Failure::rejected(
                Code::RequestInvalid,
                "text must not be empty",
            ));
        }

        let malformed = |_| {
            Failure::rejected(
                Code::RequestInvalid,
                "branch must have 1 to 32 of a-z, 0-9 and '-'",
            )
        };
        let place = booking_entity(member, &self.branch).map_err(malformed)?;
        let entries = self
            .entries
            .iter()
            .map(|entry| entry.read(&place))
            .collect::<Result<Vec<_>, _>>()?;

        let total = voucher::total(accounting_rules()?.chart, &entries)
            .map_err(|error| invalid_voucher(&error))?;

        // The same maximum as for any other posting.
        if total.minor > AMOUNT_MINOR_MAX {
            return Err(invalid_voucher(&VoucherError::TooLarge));
        }

        Ok((entries, total))
    }

    /// True if the voucher credits a cash account, for cash at tellers or in vaults.
    pub(crate) fn credits_cash(&self) -> bool {
        self.entries.iter().any(|entry| {
            entry.side == VoucherSide::Credit && entry.code.starts_with(CASH_CODE_PREFIX)
        })
    }

    /// Validates the voucher and returns the sum of its debits, which is the amount that is compared with an officer's
    /// limit.
    pub(crate) fn total(&self, member: &str) -> Result<Money, Failure> {
        self.check(member).map(|(_, total)| total)
    }
}

impl VoucherEntry {
    fn read(&self, place: &BookingEntity) -> Result<Entry, Failure> {
        let code = LedgerCode::parse(&self.code);
        let code =
            code.map_err(|error| Failure::rejected(Code::RequestInvalid, error.to_string()))?;
        let side = match self.side {
            VoucherSide::Debit => Side::Debit,
            VoucherSide::Credit => Side::Credit,
        };
        let amount = self.amount.check().map_err(Failure::Rejected)?;

        Ok(Entry {
            entity: place.clone(),
            code,
            side,
            amount,
        })
    }
}

fn invalid_voucher(error: &VoucherError) -> Failure {
    let detail = error.to_string();
    match error {
        VoucherError::Count | VoucherError::Code(_) => {
            Failure::rejected(Code::RequestInvalid, detail)
        }
        VoucherError::Amount | VoucherError::TooLarge | VoucherError::Unbalanced(_) => {
            Failure::rejected(BankCode::AmountInvalid, detail)
        }
        VoucherError::Currencies(..) => Failure::rejected(BankCode::CurrencyMismatch, detail),
        VoucherError::ControlAccount { .. } => Failure::rejected(Code::Rejected, detail),
    }
}

/// A transaction that validates a member's voucher, a manual posting between general ledger accounts, and books the
/// voucher on the open day.
pub(crate) struct PostVoucher<'a> {
    pub(crate) member: &'a str,
    pub(crate) voucher: &'a VoucherRequest,
    pub(crate) key: &'a str,
}

impl TransactionBody for PostVoucher<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        members::require(tx, self.member).await?;
        let (entries, total) = self.voucher.check(self.member)?;
        let (_, mut writer) = LockedAccounts::lock(tx, &[], entries.len()).await?;
        let value_day = self.voucher.value_day;
        if let Some(day) = value_day {
            require_in_window(day, writer.day())?;
        }

        let draft = NewPosting::new(
            Uuid::now_v7(),
            PostingKind::Voucher,
            BANK,
            total,
            &self.voucher.text,
        );
        let key = Some(self.key.to_owned());
        let receipt = Receipt::of(&draft);
        let legs = entries.iter().map(gl_leg).collect();
        writer
            .post(
                tx,
                vec![NewPosting {
                    key,
                    value_day,
                    legs,
                    ..draft
                }],
            )
            .await?;

        StoredResponse::json(receipt.status(), &receipt)
    }
}

/// Cancels a voucher by posting its entries with debit and credit swapped, and marks the voucher as reversed. Rejects a
/// voucher that is already reversed.
pub(crate) struct ReverseVoucher<'a> {
    pub(crate) member: &'a str,
    pub(crate) posting: Uuid,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl TransactionBody for ReverseVoucher<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (voucher, entries) = find(tx, LOCK, self.member, self.posting).await?;
        if voucher.receipt.state != PostingState::Completed {
            return Err(Failure::rejected(
                BankCode::NotReversible,
                format!("the voucher is {}", voucher.receipt.state),
            ));
        }

        let (_, mut writer) = LockedAccounts::lock(tx, &[], entries.len()).await?;
        let draft = NewPosting::new(
            Uuid::now_v7(),
            PostingKind::Reversal,
            BANK,
            voucher.amount,
            self.text,
        );
        let key = Some(self.key.to_owned());
        let reverses = Some(self.posting);
        let receipt = Receipt::of(&draft);

        let reversed = |entry: &Entry| {
            let side = if entry.side == Side::Debit {
                Side::Credit
            } else {
                Side::Debit
            };
            gl_leg(&Entry {
                side,
                ..entry.clone()
            })
        };

        let value_day = Some(voucher.value_day);
        let legs = entries.iter().map(reversed).collect();
        writer
            .post(
                tx,
                vec![NewPosting {
                    key,
                    reverses,
                    value_day,
                    legs,
                    ..draft
                }],
            )
            .await?;
        tx.query(MARK_REVERSED, &[&self.posting]).await?;

        StoredResponse::json(receipt.status(), &receipt)
    }
}

/// Reads a member's voucher and its entries. `sql` is [`FIND`], or [`LOCK`] to lock the voucher as well. A voucher of
/// another member is reported as not found.
pub(crate) async fn find(
    tx: &Transaction,
    sql: &'static str,
    member: &str,
    posting: Uuid,
) -> Result<(VoucherView, Vec<Entry>), Failure> {
    let missing = || {
        Failure::rejected(
            BankCode::PostingNotFound,
            format!("the member has no voucher {posting}"),
        )
    };
    let row = tx.query_opt(sql, &[&posting]).await?.ok_or_else(missing)?;
    let rows = tx.query(ENTRIES, &[&posting]).await?;
    let entries = rows.iter().map(entry_of).collect::<Result<Vec<_>, _>>()?;
    let place = entries.first().map(|entry| entry.entity.clone());
    let place = place
        .filter(|place| place.member.as_str() == member)
        .ok_or_else(missing)?;

    Ok((VoucherView::from_row(&row, &place, &entries)?, entries))
}

fn entry_of(row: &Row) -> Result<Entry, Failure> {
    let (place, code) = parse_gl_key(row.try_get("gl")?)?;
    let minor: i64 = row.try_get("amount_minor")?;
    let side = if minor > 0 { Side::Credit } else { Side::Debit };
    Ok(Entry {
        entity: place,
        code,
        side,
        amount: Money::new(minor.saturating_abs(), currency_of(row)?),
    })
}

impl VoucherView {
    fn from_row(row: &Row, place: &BookingEntity, entries: &[Entry]) -> Result<Self, Failure> {
        let chart = accounting_rules()?.chart;
        let booked = |entry: &Entry| BookedEntry {
            code: entry.code.to_string(),
            name: chart
                .get(entry.code)
                .map_or_default(|account| account.english.clone()),
            side: if entry.side == Side::Debit {
                VoucherSide::Debit
            } else {
                VoucherSide::Credit
            },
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
