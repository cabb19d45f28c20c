//! Reverses cash movements, transfers and the postings of term loans.

use dujiang_bank_domain::parties::state::AccountAction;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody, Unit};
use uuid::Uuid;

use super::recalls;
use crate::archive::history::require_not_archived;
use crate::common::errors::forbidden;
use crate::common::input;
use crate::common::rows::parse_account_number;
use crate::engine::instruction::Receipt;
use crate::ledger::internal_accounts::CASH;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::originals::Original;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::value_dated::{require_cover, require_reversible_on};
use crate::ledger::writer::{Leg, NewPosting};
use crate::policy::principal::{Principal, PrincipalType};
use crate::subledgers::loan_corrections;

pub(crate) const MARK_REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

pub(crate) fn posting_not_found(posting: Uuid) -> Failure {
    Failure::rejected(
        BankCode::PostingNotFound,
        format!("the account has no posting {posting}"),
    )
}

/// Rejects a reversal if the state or a block of the payer's account forbids crediting the money back.
pub(crate) fn require_refundable(
    accounts: &mut LockedAccounts,
    payer: AccountNumber,
) -> Result<(), Failure> {
    accounts
        .get(payer)
        .and_then(|account| account.blocked_minor(AccountAction::ReversalIn))
        .map(drop)
        .map_err(Failure::Rejected)
}

/// How a reversal undoes a posting: within this unit, by recalling the money from another unit, or together with a
/// correction of a loan.
pub(crate) enum Method {
    /// One posting in this unit undoes the original. A cash movement has no payee.
    Local {
        payer: AccountNumber,
        payee: Option<AccountNumber>,
    },
    /// The payee is in another unit, which is asked to return the money.
    Recall {
        payer: AccountNumber,
        payee: AccountNumber,
    },
    /// The posting is a repayment or disbursement of a term loan, and the loan must be corrected too.
    Loan { account: AccountNumber },
}

pub(crate) struct ReversePosting<'a> {
    pub(crate) account: AccountNumber,
    pub(crate) posting: Uuid,
    pub(crate) text: &'a str,
    pub(crate) key: &'a str,
    pub(crate) principal: &'a Principal,
    pub(crate) unit: &'a Unit,
}

impl TransactionBody for ReversePosting<'_> {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let Some(original) = Original::lock(tx, self.posting).await? else {
            require_not_archived(tx, self.posting).await?;
            return Err(posting_not_found(self.posting));
        };
        let (payer, payee) = match self.method(&original)? {
            Method::Local { payer, payee } => (payer, payee),
            Method::Recall { payer, payee } => {
                return self.recall(tx, &original, payer, payee).await;
            }
            Method::Loan { account } => {
                return self.reverse_loan_posting(tx, account, original.kind).await;
            }
        };

        let numbers: Vec<AccountNumber> = std::iter::once(payer).chain(payee).collect();
        let (mut accounts, mut writer) = LockedAccounts::lock(tx, &numbers, 2).await?;
        require_reversible_on(original.value_day, writer.day())?;

        let posting = self.local_reversal(&mut accounts, &original, payer, payee)?;
        let receipt = Receipt::of(&posting);
        writer.post(tx, vec![posting]).await?;
        tx.query(MARK_REVERSED, &[&self.posting]).await?;

        if original.kind != PostingKind::Withdrawal {
            let debited = accounts
                .get(payee.unwrap_or(payer))
                .map_err(Failure::Rejected)?;
            require_cover(tx, debited, original.value_day, writer.day()).await?;
        }

        if original.kind != PostingKind::Deposit && original.value_day < writer.day() {
            loan_corrections::recollect(tx, payer, original.value_day).await?;
        }

        StoredResponse::json(receipt.status(), &receipt)
    }
}

impl ReversePosting<'_> {
    /// Decides how the posting can be undone: by one posting in this unit, by asking the payee's unit to return the
    /// money, or by correcting a loan. Fails if the posting is not the account's, is not completed, or is of a type
    /// that cannot be reversed.
    pub(crate) fn method(&self, original: &Original) -> Result<Method, Failure> {
        let not_reversible = |detail: &str| Err(Failure::rejected(BankCode::NotReversible, detail));
        if !original.has_entry_in(self.account) {
            return Err(posting_not_found(self.posting));
        }
        if original.state != PostingState::Completed {
            return not_reversible(&format!("the posting is {}", original.state));
        }

        match original.kind {
            PostingKind::Deposit
            | PostingKind::Withdrawal
            | PostingKind::Transfer
            | PostingKind::TransferOut => {}
            PostingKind::Repayment | PostingKind::LoanDrawn => {
                let account = original.parties.ordering()?;
                return Ok(Method::Loan { account });
            }
            kind => {
                return not_reversible(&format!(
                    "a {kind} cannot be reversed; only cash movements, transfers, loan disbursements and repayments can"
                ));
            }
        }

        let payer = original.parties.ordering()?;
        let payee = original.parties.to_account.as_deref();
        if payee.is_some_and(|payee| input::legacy_number(payee).is_ok()) {
            return not_reversible("a transfer to a legacy number cannot be recalled");
        }

        // A split may have separated the parties of a local transfer. It is then recalled like one between units.
        if !self.unit.owns(payer.slot()) {
            return not_reversible(
                "the payer is now in another unit; reverse the transfer at the payer's account",
            );
        }

        let was_sent = original.kind == PostingKind::TransferOut;
        match payee.map(parse_account_number).transpose()? {
            Some(payee) if was_sent || !self.unit.owns(payee.slot()) => {
                Ok(Method::Recall { payer, payee })
            }
            None if was_sent => not_reversible("the transfer's payee is unknown"),
            payee => Ok(Method::Local { payer, payee }),
        }
    }

    /// Builds the reversal posting for [`Method::Local`], and updates the balances in memory. A rejection leaves the
    /// balances unchanged.
    pub(crate) fn local_reversal(
        &self,
        accounts: &mut LockedAccounts,
        original: &Original,
        payer: AccountNumber,
        payee: Option<AccountNumber>,
    ) -> Result<NewPosting, Failure> {
        // The credit must not be rejected after the debit is applied.
        if original.kind != PostingKind::Deposit {
            require_refundable(accounts, payer)?;
        }

        let amount = original.amount;
        let debit = if original.kind == PostingKind::Withdrawal {
            Leg::internal(CASH, Money::new(-amount.minor, amount.currency))
        } else {
            accounts
                .get(payee.unwrap_or(payer))
                .and_then(|account| account.reverse_out(amount.minor))
                .map_err(Failure::Rejected)?
        };
        let credit = if original.kind == PostingKind::Deposit {
            Leg::internal(CASH, amount)
        } else {
            accounts
                .get(payer)
                .map_err(Failure::Rejected)?
                .reverse_in(amount.minor)?
        };

        let account = self.account.to_string();
        Ok(NewPosting {
            key: Some(self.key.to_owned()),
            ..original.reversal(Uuid::now_v7(), &account, self.text, [debit, credit])
        })
    }

    async fn reverse_loan_posting(
        &self,
        tx: &Transaction,
        payer: AccountNumber,
        kind: PostingKind,
    ) -> Result<StoredResponse, Failure> {
        // An officer's order gets here only with a second officer's approval.
        if self.principal.kind() != PrincipalType::Officer {
            return Err(forbidden(
                "reversing a loan's posting needs an officer's order and its approval",
            ));
        }

        let posting =
            loan_corrections::reverse(tx, payer, (self.posting, kind), (self.text, self.key))
                .await?;
        let receipt = Receipt {
            posting,
            kind: PostingKind::Reversal,
            state: PostingState::Completed,
        };
        StoredResponse::json(receipt.status(), &receipt)
    }

    /// Records a pending recall of a transfer, and queues the message that asks the payee's unit to return the money.
    /// The payer is refunded only later, if that unit agrees. Fails if the transfer is too old, or the payer's account
    /// cannot be credited.
    async fn recall(
        &self,
        tx: &Transaction,
        original: &Original,
        payer: AccountNumber,
        payee: AccountNumber,
    ) -> Result<StoredResponse, Failure> {
        let (mut accounts, writer) = LockedAccounts::lock(tx, &[payer], 0).await?;
        require_reversible_on(original.value_day, writer.day())?;
        require_refundable(&mut accounts, payer)?;

        let asked =
            recalls::request_recall(tx, self.principal, self.posting, payee, self.text, self.key)
                .await?;
        StoredResponse::json(asked.status(), &asked)
    }
}
