//! Account state transitions and blocks. The ledger enforces them on every posting.

use dujiang_bank_domain::parties::state::{
    AccountPosition, AccountState, Block, BlockReason, BlockScope, Lifecycle, LifecycleTransition,
    StateError,
};
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use tokio_postgres::Row;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::common::errors::account_not_found;
use crate::common::rows::{enum_from_text, enum_to_text};
use crate::ledger::account::LockedAccount;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::restrictions::block_from_row;
use crate::ledger::writer::PostingWriter;

const NEXT: &str = "SELECT next_number(max(block)) AS block FROM account_blocks WHERE account = $1";
const INSERT_BLOCK: &str = "
    INSERT INTO account_blocks (account, block, scope, reason, note, amount_minor, from_day, until_day, placed_by)
    VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)";
const LIFT: &str = "
    UPDATE account_blocks SET lifted_at = now(), lifted_by = $3 WHERE account = $1 AND block = $2 AND lifted_at IS NULL";
const OF_DISCREPANCY: &str =
    "SELECT FROM discrepancies WHERE account = $1 AND block = $2 AND resolution IS NULL";
const SET: &str = "UPDATE accounts SET state = $2 WHERE account = $1";
/// Sets the day of an account's last activity, so that an activation restarts the period after which the account
/// becomes dormant.
const RESET_ACTIVITY: &str = "UPDATE deposit_state SET last_activity_on = $2 WHERE account = $1";
/// Selects the last booking day on which the account `$1` had customer activity, to decide whether it may become
/// dormant. Interest does not count, and every linked payment does.
const LAST_ACTIVITY: &str = "(
    SELECT entries.booking_day FROM unlinked_entries AS entries JOIN postings USING (posting)
    WHERE entries.account = $1 AND is_customer_activity(kind) ORDER BY entries.booking_day DESC LIMIT 1
    ) UNION ALL SELECT max(booking_day) FROM chain_starts WHERE account = $1 HAVING count(booking_day) > 0
    UNION ALL SELECT last_activity_on FROM archived_balances WHERE account = $1 AND last_activity_on IS NOT NULL
    ORDER BY 1 DESC LIMIT 1";
const OPENED: &str = "SELECT opened_on FROM accounts WHERE account = $1";
/// The maximum number of blocks, including lifted blocks, that are listed with an account's state. The newest blocks
/// are listed, and older blocks are left out.
const LIST_MAX: i64 = 100;

macro_rules! blocks {
    ($which:literal) => {
        concat!(
            "SELECT currency, block, scope, reason, note, account_blocks.amount_minor, from_day, until_day, placed_by, ",
            "placed_at, lifted_by, lifted_at FROM account_blocks JOIN accounts USING (account) WHERE account = $1 ",
            $which
        )
    };
}

const BLOCK: &str = blocks!("AND block = $2");
const BLOCKS: &str = blocks!("ORDER BY block DESC LIMIT $2");
const STATE: &str = "SELECT state FROM accounts WHERE account = $1";

pub(super) fn state_rejection(error: &StateError) -> Failure {
    Failure::rejected(Code::Rejected, error.to_string())
}

/// Locks a current account, and returns it with a writer that knows the open day. Rejects loans and time deposits.
async fn lock(
    tx: &Transaction,
    number: AccountNumber,
) -> Result<(LockedAccount, PostingWriter), Failure> {
    let (mut accounts, writer) = LockedAccounts::lock(tx, &[number], 0).await?;
    let account = accounts.get(number).map_err(Failure::Rejected)?.clone();
    require_current_account(&account)?;
    Ok((account, writer))
}

/// Rejects loans and time deposits, which have no state or blocks of their own.
pub(super) fn require_current_account(account: &LockedAccount) -> Result<(), Failure> {
    if !account.is_bank_managed() {
        return Ok(());
    }
    let detail =
        "loans and time deposits have no separate state or blocks; use the linked current account";
    Err(Failure::rejected(Code::Rejected, detail))
}

/// The database transaction that places a block on an account, to prevent debits, credits or both.
pub(crate) struct PlaceBlock<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) scope: BlockScope,
    pub(crate) reason: BlockReason,
    pub(crate) note: &'a str,
    pub(crate) amount: Option<Money>,
    pub(crate) until: Option<Date>,
    pub(crate) officer: Option<&'a str>,
}

impl TransactionBody for PlaceBlock<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (account, writer) = lock(tx, self.account).await?;
        self.amount
            .map_or(Ok(()), |amount| account.require_currency(amount.currency))
            .map_err(Failure::Rejected)?;

        let name = self.account.to_string();
        let number: i32 = tx.query_one(NEXT, &[&name]).await?.try_get("block")?;
        let block = Block {
            id: number
                .try_into()
                .map_err(|_| Failure::internal("negative block number"))?,
            scope: self.scope,
            reason: self.reason,
            note: self.note.to_owned(),
            amount: self.amount,
            from: writer.day(),
            until: self.until,
        };

        account
            .state()
            .block(block)
            .map_err(|error| state_rejection(&error))?;

        let scope = enum_to_text(&self.scope)?;
        let reason = enum_to_text(&self.reason)?;
        let minor = self.amount.map(|amount| amount.minor);
        let from = writer.day();
        let until = self.until;
        tx.query(
            INSERT_BLOCK,
            &[
                &name,
                &number,
                &scope,
                &reason,
                &self.note,
                &minor,
                &from,
                &until,
                &self.officer,
            ],
        )
        .await?;

        StoredResponse::json(
            StatusCode::CREATED,
            &BlockView::read(tx, self.account, number).await?,
        )
    }
}

/// A transaction that lifts a block from an account. Fails unless the block's originator requests it, and for a block
/// that secures an open discrepancy of a restore.
pub(crate) struct LiftBlock<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) block: i32,
    /// The party that lifts the block, which must be the block's originator.
    pub(crate) reason: BlockReason,
    pub(crate) officer: Option<&'a str>,
}

impl TransactionBody for LiftBlock<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (account, _) = lock(tx, self.account).await?;
        let block = u32::try_from(self.block).unwrap_or_default();
        account
            .state()
            .lift(block, self.reason)
            .map_err(|error| state_rejection(&error))?;

        let discrepancy = tx
            .query_opt(OF_DISCREPANCY, &[&self.account.to_string(), &self.block])
            .await?;
        if discrepancy.is_some() {
            let detail = "the block secures a discrepancy of a restore; resolve that instead";
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        tx.query(
            LIFT,
            &[&self.account.to_string(), &self.block, &self.officer],
        )
        .await?;

        StoredResponse::json(
            StatusCode::CREATED,
            &BlockView::read(tx, self.account, self.block).await?,
        )
    }
}

/// The database transaction that changes an account's lifecycle state, for example to dormant. It handles every
/// transition except closure.
pub(crate) struct ChangeAccountState {
    pub(crate) account: AccountNumber,
    pub(crate) step: LifecycleTransition,
}

impl TransactionBody for ChangeAccountState {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let (account, writer) = lock(tx, self.account).await?;
        let mut state = account.state();
        if self.step == LifecycleTransition::FallDormant
            && !state.is_idle(last_activity(tx, self.account).await?, writer.day())
        {
            return Err(Failure::rejected(
                Code::Rejected,
                "the account had activity within the last year",
            ));
        }

        let rest = AccountPosition {
            balance: Money::new(account.balance_minor, account.currency),
            has_pending_items: true,
        };
        state
            .transition(self.step, rest, writer.day())
            .map_err(|error| state_rejection(&error))?;
        save_state(tx, self.account, &state, writer.day()).await?;

        StoredResponse::json(
            StatusCode::CREATED,
            &AccountStateView::read(tx, self.account).await?,
        )
    }
}

async fn last_activity(tx: &Transaction, account: AccountNumber) -> Result<Date, Failure> {
    let name = account.to_string();
    let row = match tx.query_opt(LAST_ACTIVITY, &[&name]).await? {
        Some(row) => row,
        None => tx.query_one(OPENED, &[&name]).await?,
    };
    Ok(row.try_get(0)?)
}

pub(super) async fn save_state(
    tx: &Transaction,
    account: AccountNumber,
    state: &AccountState,
    day: Date,
) -> Result<(), Failure> {
    let name = account.to_string();
    let active = state.lifecycle() == Lifecycle::Active;
    tx.query(SET, &[&name, &state.lifecycle().name()]).await?;
    tx.query(RESET_ACTIVITY, &[&name, &active.then_some(day)])
        .await
        .map(drop)
}

/// A block on an account as the API shows it: what it prevents, for how long, and who placed and lifted it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct BlockView {
    /// Block number within the account.
    block: u32,
    /// The transactions that the block prevents: `debits`, `credits` or `all`.
    #[schema(value_type = String)]
    scope: BlockScope,
    /// Who ordered the block: `authority`, `bank` or `customer`. Only that originator may lift it.
    #[schema(value_type = String)]
    pub(crate) reason: BlockReason,
    /// Court order reference or note.
    pub(crate) note: String,
    /// The amount that debits must leave in the account; absent if the block is not limited to an amount.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    amount: Option<Money>,
    /// The first day on which the block applies.
    #[schema(value_type = String, format = Date)]
    from: Date,
    /// The last day on which the block applies; absent if it applies until it is lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = Date)]
    until: Option<Date>,
    /// The officer who placed the block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) placed_by: Option<String>,
    /// Creation time.
    #[schema(value_type = String, format = DateTime)]
    placed_at: Timestamp,
    /// The officer who lifted the block.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lifted_by: Option<String>,
    /// The time at which the block was lifted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    lifted_at: Option<Timestamp>,
}

impl BlockView {
    fn from_row(row: &Row) -> Result<Self, Failure> {
        let block = block_from_row(row)?;
        Ok(Self {
            block: block.id,
            scope: block.scope,
            reason: block.reason,
            note: block.note,
            amount: block.amount,
            from: block.from,
            until: block.until,
            placed_by: row.try_get("placed_by")?,
            placed_at: row.try_get("placed_at")?,
            lifted_by: row.try_get("lifted_by")?,
            lifted_at: row.try_get("lifted_at")?,
        })
    }

    pub(crate) async fn read(
        tx: &Transaction,
        account: AccountNumber,
        block: i32,
    ) -> Result<Self, Failure> {
        Self::from_row(&tx.query_one(BLOCK, &[&account.to_string(), &block]).await?)
    }
}

/// An account's state and blocks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct AccountStateView {
    /// The account's lifecycle state: `pending`, `active`, `dormant`, `closing` or `closed`.
    #[schema(value_type = String, example = "active")]
    state: Lifecycle,
    /// Up to 100 blocks, including past ones, newest first.
    pub(crate) blocks: Vec<BlockView>,
    /// The interest, tax and balance that were settled when the account was closed. Present only in the response to the
    /// closure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settled: Option<ClosureSettlement>,
}

/// The interest, the tax and the payout that were booked when an account was closed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct ClosureSettlement {
    /// The final interest of the closed account, for the time since its last regular interest settlement.
    pub(crate) interest: Money,
    /// The tax that was withheld from the final interest.
    pub(crate) tax: Money,
    /// The balance that was paid out.
    pub(crate) paid: Money,
    /// The ID of the posting that paid out the balance; absent if there was nothing to pay out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) posting: Option<Uuid>,
}

impl AccountStateView {
    pub(crate) async fn read(tx: &Transaction, account: AccountNumber) -> Result<Self, Failure> {
        let name = account.to_string();
        let row = tx
            .query_opt(STATE, &[&name])
            .await?
            .ok_or_else(|| account_not_found(account))?;
        let blocks = tx.query(BLOCKS, &[&name, &LIST_MAX]).await?;
        Ok(Self {
            state: enum_from_text(row.try_get("state")?)?,
            blocks: blocks
                .iter()
                .map(BlockView::from_row)
                .collect::<Result<_, _>>()?,
            settled: None,
        })
    }
}
