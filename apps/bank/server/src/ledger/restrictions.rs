//! Restrictions on an account beyond its own state: blocks and the customer's state. Loaded only for the few
//! flagged accounts.

use dujiang_bank_domain::Money;
use dujiang_bank_domain::parties::party_state::{PartyAction, PartyState};
use dujiang_bank_domain::parties::state::{AccountAction, AccountState, Block, Lifecycle};
use dujiang_sdk::Failure;
use jiff::civil::Date;
use tokio_postgres::Row;

use crate::common::rows::{currency_of, enum_from_text};

/// The blocks of an account and the state of its holder on the open business day, which can forbid postings that the
/// account's own state allows.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Restrictions {
    pub(crate) blocks: Vec<Block>,
    /// The customer's KYC state; `None` if the customer has no KYC record.
    customer: Option<PartyState>,
    day: Date,
}

/// The error for an operation that the account's state, the customer's state or a block forbids.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Forbidden;

impl Restrictions {
    pub(crate) fn new(blocks: Vec<Block>, customer: Option<PartyState>, day: Date) -> Self {
        Self {
            blocks,
            customer,
            day,
        }
    }

    /// Checks that the account's state, the customer's state and the blocks permit the operation. Returns the frozen
    /// amount that the operation must leave in the account, in minor units; `None` if no amount is frozen.
    pub(crate) fn blocked_minor(
        &self,
        status: Lifecycle,
        operation: AccountAction,
    ) -> Result<Option<i64>, Forbidden> {
        if self
            .customer
            .is_some_and(|state| !state.permits(PartyAction::Account(operation)))
        {
            return Err(Forbidden);
        }

        let state = AccountState::from_parts(status, self.blocks.clone());
        Ok(state
            .permits(operation, self.day)
            .map_err(|_| Forbidden)?
            .map(|blocked| blocked.minor))
    }
}

/// Builds a block on an account, such as a court's freeze, from a row of the table `account_blocks`.
pub(crate) fn block_from_row(row: &Row) -> Result<Block, Failure> {
    let currency = currency_of(row)?;
    let id: i32 = row.try_get("block")?;
    let amount: Option<i64> = row.try_get("amount_minor")?;
    Ok(Block {
        id: u32::try_from(id).map_err(|_| Failure::internal("negative block number"))?,
        scope: enum_from_text(row.try_get("scope")?)?,
        reason: enum_from_text(row.try_get("reason")?)?,
        note: row.try_get("note")?,
        amount: amount.map(|minor| Money::new(minor, currency)),
        from: row.try_get("from_day")?,
        until: row.try_get("until_day")?,
    })
}
