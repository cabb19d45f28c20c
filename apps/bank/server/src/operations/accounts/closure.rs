//! Closes a current account in one transaction: settles interest, collects receivables and pays out the balance. A
//! concurrent payment either commits before the closure or is rejected.

use dujiang_bank_domain::parties::state::{
    AccountAction, AccountPosition, Lifecycle, LifecycleTransition, StateError,
};
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use uuid::Uuid;

use super::states::{
    AccountStateView, ClosureSettlement, require_current_account, save_state, state_rejection,
};
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::PostingKind;
use crate::ledger::usage::read_conditions;
use crate::ledger::writer::NewPosting;
use crate::subledgers::final_interest::settle_interest;
use crate::subledgers::receivables::collect_on_closure;

/// Selects whether the account `$1` has unconfirmed transfers, payments or recalls. These could still return funds to
/// the account, so they prevent its closure.
const IN_FLIGHT: &str = "
    SELECT EXISTS (SELECT FROM pending_messages WHERE kind = 'credit' AND (SELECT account FROM postings WHERE posting = id) = $1)
        OR EXISTS (SELECT FROM payments_out JOIN postings USING (posting) WHERE next_attempt IS NOT NULL AND account = $1)
        OR EXISTS (SELECT FROM recalls JOIN postings USING (posting) WHERE recalls.state = 'pending' AND account = $1)
        AS in_flight";

/// A transaction that closes a current account: settles its interest, collects what the customer owes, and pays the
/// balance to another account. Fails while the account has blocks, holds or payments in flight.
pub(crate) struct CloseAccount<'a> {
    pub(crate) account: AccountNumber,
    /// The account that receives the remaining balance; required unless that balance is zero.
    pub(crate) to: Option<AccountNumber>,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
}

impl TransactionBody for CloseAccount<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        // One statement locks both accounts in number order, which prevents deadlocks.
        let numbers: Vec<AccountNumber> = std::iter::once(self.account).chain(self.to).collect();
        let (mut accounts, writer) = LockedAccounts::lock(tx, &numbers, 0).await?;
        let account = accounts
            .get(self.account)
            .map_err(Failure::Rejected)?
            .clone();
        require_current_account(&account)?;
        account
            .blocked_minor(AccountAction::Closing)
            .map_err(Failure::Rejected)?;
        let mut state = account.state();
        let name = self.account.to_string();
        let row = tx.query_one(IN_FLIGHT, &[&name]).await?;
        let in_flight = account.held_minor != 0 || row.try_get::<_, bool>("in_flight")?;
        if in_flight {
            return Err(state_rejection(&StateError::PendingItems));
        }
        let zero = Money::zero(account.currency);
        if matches!(state.lifecycle(), Lifecycle::Active | Lifecycle::Dormant) {
            let rest = AccountPosition {
                balance: zero,
                has_pending_items: in_flight,
            };
            state
                .transition(LifecycleTransition::GiveNotice, rest, writer.day())
                .map_err(|error| state_rejection(&error))?;
        }

        let settled = settle_interest(tx, self.account).await?;
        collect_on_closure(tx, self.account).await?;
        let (balance, posting) = self.pay_out(tx, &numbers).await?;
        let left = if posting.is_some() { zero } else { balance };
        state
            .transition(
                LifecycleTransition::Close,
                AccountPosition {
                    balance: left,
                    has_pending_items: in_flight,
                },
                writer.day(),
            )
            .map_err(|error| state_rejection(&error))?;
        save_state(tx, self.account, &state, writer.day()).await?;
        let money = |minor| Money::new(minor, account.currency);
        let settled = ClosureSettlement {
            interest: money(settled.interest_minor),
            tax: money(settled.tax_minor),
            paid: balance,
            posting,
        };
        let mut view = AccountStateView::read(tx, self.account).await?;
        view.settled = Some(settled);
        StoredResponse::json(StatusCode::CREATED, &view)
    }
}

impl CloseAccount<'_> {
    /// Transfers the positive balance of an account that is being closed to the payout account. Returns the balance
    /// before the payout, and the posting's ID; the ID is `None` if there is no payout account or no positive balance.
    async fn pay_out(
        &self,
        tx: &Transaction,
        numbers: &[AccountNumber],
    ) -> Result<(Money, Option<Uuid>), Failure> {
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, numbers, 2).await?;
        let account = accounts.get(self.account).map_err(Failure::Rejected)?;
        let balance = Money::new(account.balance_minor, account.currency);
        let to = match self.to {
            Some(to) if balance.minor > 0 => to,
            _ => return Ok((balance, None)),
        };

        let out = account.close_out().map_err(Failure::Rejected)?;
        read_conditions(tx, &mut accounts, &mut writer, 0).await?;

        let receiver = accounts.get(to).map_err(Failure::Rejected)?;
        receiver
            .require_currency(balance.currency)
            .map_err(Failure::Rejected)?;

        let into = receiver.credit(balance.minor).map_err(Failure::Rejected)?;
        let own = self.account.to_string();
        let text = if self.text.is_empty() {
            format!("closing of {own}")
        } else {
            self.text.to_owned()
        };
        let posting = Uuid::now_v7();
        let draft = NewPosting::new(posting, PostingKind::Transfer, &own, balance, &text);
        let key = Some(self.key.to_owned());
        let to_account = Some(to.to_string());
        writer
            .post(
                tx,
                vec![NewPosting {
                    key,
                    to_account,
                    legs: vec![out, into],
                    ..draft
                }],
            )
            .await?;

        Ok((balance, Some(posting)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::instruction::CREDIT_MESSAGE;

    #[test]
    fn in_flight_query_matches_message_kind() {
        assert!(IN_FLIGHT.contains(&format!("kind = '{CREDIT_MESSAGE}'")));
    }
}
