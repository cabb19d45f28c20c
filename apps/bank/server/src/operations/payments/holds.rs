//! Authorization holds, which reserve funds until they are captured, released or expire.
//!
//! A trigger maintains each account's held total. A capture releases the hold and makes an ordinary transfer,
//! with its fee, in one transaction. Lock order: holds before accounts.

use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::common::rows::{currency_of, text_enum};
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::engine::unbatched::post_unbatched;
use crate::ledger::locking::{LOCK_ACCOUNTS, LockedAccounts};
use crate::ledger::usage::read_conditions;

/// Maximum open holds per account; the list is not paginated.
const OPEN_MAX: i64 = 1_000;

/// Reads holds.
macro_rules! holds {
    ($which:literal) => {
        concat!(
            "SELECT hold, account, currency, amount_minor, text, state, capture, expires_at, created_at FROM holds WHERE ",
            $which
        )
    };
}

const COUNT: &str = "
    SELECT count(*) FROM (SELECT FROM holds WHERE account = $1 AND state = 'open' LIMIT $2) AS open";
const OPEN: &str = "
    INSERT INTO holds (hold, account, amount_minor, currency, text, idempotency_key, expires_at)
    VALUES ($1, $2, $3, $4, $5, $6, now() + $7::integer * interval '1 second')";
pub(crate) const FIND: &str = holds!("hold = $1 AND account = $2");
const LOCK_HOLD: &str = holds!("hold = $1 AND account = $2 FOR NO KEY UPDATE");
const END: &str = "UPDATE holds SET state = $2, capture = $3 WHERE hold = $1";
pub(crate) const LIST: &str = holds!("account = $1 AND state = 'open' ORDER BY hold");

/// Reserves funds.
pub(crate) struct PlaceHold<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) amount: Money,
    pub(crate) seconds: i32,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl TransactionBody for PlaceHold<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &[self.account], 0).await?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;
        let account = accounts.get(self.account).map_err(Failure::Rejected)?;
        account.require_currency(self.amount.currency).map_err(Failure::Rejected)?;
        // The holder authorizes the payment now, so debit limits apply now.
        account.clone().debit(self.amount.minor).map_err(Failure::Rejected)?;
        let number = self.account.to_string();
        let open = tx.query_opt(COUNT, &[&number, &OPEN_MAX]).await?;
        if open.map(|row| row.try_get::<_, i64>(0)).transpose()?.unwrap_or_default() >= OPEN_MAX {
            let detail = format!("an account has at most {OPEN_MAX} open holds");
            return Err(Failure::rejected(Code::Rejected, detail));
        }
        let hold = Uuid::now_v7();
        let (minor, currency) = (self.amount.minor, self.amount.currency.code());
        tx.query(OPEN, &[&hold, &number, &minor, &currency, &self.text, &self.key, &self.seconds]).await?;
        StoredResponse::json(StatusCode::CREATED, &read(tx, FIND, self.account, hold).await?)
    }
}

/// Pays all or part of a hold and releases the remainder.
pub(crate) struct CaptureHold<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) hold: Uuid,
    pub(crate) to: AccountNumber,
    /// Whether the payee's account is in this unit.
    pub(crate) same_unit: bool,
    /// Defaults to the full hold.
    pub(crate) amount: Option<Money>,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl TransactionBody for CaptureHold<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let hold = lock_open(tx, self.account, self.hold).await?;
        let held = hold.amount;
        let amount = self.amount.unwrap_or(held);
        if amount.currency == held.currency && amount.minor > held.minor {
            let detail = format!("{} minor units are held, not {}", held.minor, amount.minor);
            return Err(Failure::rejected(BankCode::AmountInvalid, detail));
        }
        let kind = InstructionKind::Transfer { from: self.account, to: self.to, same_unit: self.same_unit };
        let text = if self.text.is_empty() { &hold.text } else { self.text };
        let instruction = PostingInstruction::new(self.key, kind, amount, text);
        let numbers: Vec<AccountNumber> = instruction.accounts().collect();
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &numbers, 2).await?;
        let account = accounts.get(self.account).map_err(Failure::Rejected)?;
        let remaining = account.held_minor.checked_sub(held.minor).filter(|minor| *minor >= 0);
        account.held_minor = remaining
            .ok_or_else(|| Failure::internal("an account's held total is less than one of its holds"))?;
        let receipt = post_unbatched(tx, &mut accounts, &mut writer, &instruction, None).await?;
        end(tx, self.hold, HoldState::Captured, Some(receipt.posting)).await?;
        StoredResponse::json(receipt.status(), &receipt)
    }
}

/// Releases a hold.
pub(crate) struct ReleaseHold {
    pub(crate) account: AccountNumber,
    pub(crate) hold: Uuid,
}

impl TransactionBody for ReleaseHold {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        lock_open(tx, self.account, self.hold).await?;
        tx.query(LOCK_ACCOUNTS, &[&vec![self.account.to_string()]]).await?;
        end(tx, self.hold, HoldState::Released, None).await?;
        StoredResponse::json(StatusCode::CREATED, &read(tx, FIND, self.account, self.hold).await?)
    }
}

/// Reads a hold with [`FIND`] or [`LOCK_HOLD`].
pub(crate) async fn read(
    tx: &Transaction,
    sql: &'static str,
    account: AccountNumber,
    hold: Uuid,
) -> Result<Hold, Failure> {
    let row = tx.query_opt(sql, &[&hold, &account.to_string()]).await?;
    let missing = || Failure::rejected(BankCode::HoldNotFound, format!("the account has no hold {hold}"));
    Hold::from_row(&row.ok_or_else(missing)?)
}

/// Locks a hold and requires that it is open.
async fn lock_open(tx: &Transaction, account: AccountNumber, hold: Uuid) -> Result<Hold, Failure> {
    let hold = read(tx, LOCK_HOLD, account, hold).await?;
    match hold.state {
        HoldState::Open => Ok(hold),
        ended => Err(Failure::rejected(BankCode::HoldEnded, format!("the hold is {ended}"))),
    }
}

async fn end(tx: &Transaction, hold: Uuid, state: HoldState, capture: Option<Uuid>) -> Result<(), Failure> {
    tx.query(END, &[&hold, &state.as_str(), &capture]).await.map(drop)
}

text_enum! {
    /// State of a hold.
    pub(crate) HoldState {
        /// The funds are reserved.
        Open = "open",
        /// Captured in full or in part.
        Captured = "captured",
        /// Released without payment.
        Released = "released",
        /// Expired without payment.
        Expired = "expired",
    }
}

/// An authorization hold.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_field_names, reason = "the field names are part of the API")]
pub(crate) struct Hold {
    /// ID.
    pub(crate) hold: Uuid,
    /// Account number.
    pub(crate) account: String,
    /// Amount.
    pub(crate) amount: Money,
    /// Narrative.
    pub(crate) text: String,
    /// Current state.
    pub(crate) state: HoldState,
    /// ID of the capture posting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    capture: Option<Uuid>,
    /// Earliest expiry time.
    #[schema(value_type = String, format = DateTime)]
    expires_at: Timestamp,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    created_at: Timestamp,
}

impl Hold {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            hold: row.try_get("hold")?,
            account: row.try_get("account")?,
            amount: Money::new(row.try_get("amount_minor")?, currency_of(row)?),
            text: row.try_get("text")?,
            state: HoldState::parse(row.try_get("state")?)?,
            capture: row.try_get("capture")?,
            expires_at: row.try_get("expires_at")?,
            created_at: row.try_get("created_at")?,
        })
    }
}
