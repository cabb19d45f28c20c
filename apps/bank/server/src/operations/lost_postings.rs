//! Books a posting again that a promotion without proof has lost, from a row of the loss report.
//!
//! The posting gets its original ID and idempotency key, and both are unique in the ledger. Suppose that the mobile channel
//! transferred 50 yuan under the key `k7`, and the unit lost that transfer. If the channel repeats `k7` first, the officers' order
//! is rejected. If the order is approved first, the channel's retry gets the original receipt. The 50 yuan move once either way.

use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, StoredResponse, Transaction, Unit};
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::archive::history::require_not_archived;
use crate::engine::decide::REAPPLIED_TEXT;
use crate::engine::instruction::{InstructionKind, PostingInstruction};
use crate::engine::keys::UsedKeys;
use crate::engine::unbatched::post_value_dated;
use crate::engine::value_date::{require_in_window, require_opened_by};
use crate::ledger::details::PaymentDetails;
use crate::ledger::locking::LockedAccounts;

/// How many days a lost posting's value date may follow the open day, which goes back if the loss includes a cut-off.
/// Queries of value-dated balances rely on this bound.
const DAYS_AHEAD_MAX: i32 = 31;

const STATE: &str = "
    SELECT EXISTS (SELECT FROM restores WHERE NOT is_complete) AS has_lost_commits,
        EXISTS (SELECT FROM postings WHERE posting = $1) AS is_booked";

/// The movements that can be booked again. None of them sends money to another bank or to the legacy system.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LostMovement {
    Deposit,
    Withdrawal,
    Transfer { to: AccountNumber },
}

/// A posting that a forced promotion has lost, as the loss report describes it, and that officers want to book again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LostPosting {
    pub(crate) account: AccountNumber,
    pub(crate) posting: Uuid,
    /// The idempotency key in its stored form, including the prefix that identifies the original caller.
    pub(crate) key: String,
    pub(crate) movement: LostMovement,
    pub(crate) amount: Money,
    /// The lost posting's value date; `None` for the open day.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_day: Option<Date>,
    /// The officer's reason for booking the lost posting again, which is recorded in the business journal.
    pub(crate) text: String,
}

impl LostPosting {
    /// Books the lost posting again on the open day, with its original ID, key and value date. The accounts' funds,
    /// blocks, limits and fees apply as for a new posting.
    pub(crate) async fn reapply(
        &self,
        tx: &Transaction,
        unit: &Unit,
    ) -> Result<StoredResponse, Failure> {
        let kind = match self.movement {
            LostMovement::Deposit => InstructionKind::Deposit { to: self.account },
            LostMovement::Withdrawal => InstructionKind::Withdrawal { from: self.account },
            LostMovement::Transfer { to } => InstructionKind::transfer(unit, self.account, to),
        };
        let mut instruction = PostingInstruction {
            posting: Some(self.posting),
            ..PostingInstruction::new(&self.key, kind, self.amount, REAPPLIED_TEXT)
        };

        // The channel's retry locks the same account before it looks up the key, so only one of the two finds the key unused.
        let numbers: Vec<AccountNumber> = instruction.accounts().collect();
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &numbers, 2).await?;
        self.require_missing(tx).await?;

        let today = writer.day();
        let value_day = self.value_day.filter(|day| *day != today);
        if let Some(day) = value_day {
            if !(0..=DAYS_AHEAD_MAX).contains(&(day - today).get_days()) {
                require_in_window(day, today)?;
                require_opened_by(tx, &instruction, day).await?;
            }
            if matches!(
                instruction.kind,
                InstructionKind::Transfer {
                    same_unit: false,
                    ..
                }
            ) {
                instruction.details = Some(Box::new(PaymentDetails {
                    value_day,
                    ..PaymentDetails::default()
                }));
            }
        }

        let receipt =
            post_value_dated(tx, &mut accounts, &mut writer, &instruction, value_day).await?;
        StoredResponse::json(receipt.status(), &receipt)
    }

    async fn require_missing(&self, tx: &Transaction) -> Result<(), Failure> {
        let row = tx.query_one(STATE, &[&self.posting]).await?;
        let has_lost_commits: bool = row.try_get("has_lost_commits")?;
        let is_booked: bool = row.try_get("is_booked")?;
        if !has_lost_commits {
            let detail = "this unit has never lost commits, so it has no posting to book again";
            return Err(Failure::rejected(Code::Rejected, detail));
        }

        // A recorded rejection counts too: the customer who saw it may have paid in another way since.
        let used_keys = UsedKeys::read(tx, &[self.key.as_str()]).await?;
        if is_booked || !used_keys.by_key()?.is_empty() {
            let detail =
                "the posting is booked already, or its request was repeated; reject this order";
            return Err(Failure::rejected(Code::AlreadyExists, detail));
        }

        require_not_archived(tx, self.posting).await
    }
}
