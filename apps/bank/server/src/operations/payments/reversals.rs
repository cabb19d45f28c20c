//! Reverses cash movements, transfers and the postings of term loans.

use dujiang_bank_domain::parties::state::AccountAction;
use dujiang_bank_domain::{AccountNumber, BankCode, Money};
use dujiang_sdk::{Failure, StoredResponse, Transaction, TransactionBody, Unit};
use uuid::Uuid;

use super::recalls;
use crate::common::errors::forbidden;
use crate::common::rows::{currency_of, parse_account_number};
use crate::engine::instruction::Receipt;
use crate::ledger::internal_accounts::CASH;
use crate::ledger::locking::LockedAccounts;
use crate::ledger::posting::{PostingKind, PostingState};
use crate::ledger::writer::{Leg, NewPosting};
use crate::policy::principal::{Principal, PrincipalType};
use crate::subledgers::loan_corrections;

/// Lock order: postings before accounts.
const LOCK: &str = "
    SELECT kind, state, account, to_account, amount_minor, currency, value_day FROM postings
    WHERE posting = $1 AND EXISTS (SELECT FROM entries WHERE entry BETWEEN first_entry AND last_entry
        AND entries.booking_day = postings.booking_day AND entries.posting = $1 AND entries.account = $2)
    FOR NO KEY UPDATE";
pub(crate) const MARK_REVERSED: &str = "UPDATE postings SET state = 'reversed' WHERE posting = $1";

pub(crate) fn posting_not_found(posting: Uuid) -> Failure {
    Failure::rejected(
        BankCode::PostingNotFound,
        format!("the account has no posting {posting}"),
    )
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
        let row = tx
            .query_opt(LOCK, &[&self.posting, &self.account.to_string()])
            .await?;
        let row = row.ok_or_else(|| posting_not_found(self.posting))?;
        let kind = PostingKind::parse(row.try_get("kind")?)?;
        match PostingState::parse(row.try_get("state")?)? {
            PostingState::Completed => {}
            state => {
                return Err(Failure::rejected(
                    BankCode::NotReversible,
                    format!("the posting is {state}"),
                ));
            }
        }

        let amount = Money::new(row.try_get("amount_minor")?, currency_of(&row)?);
        let payer = parse_account_number(row.try_get("account")?)?;
        if matches!(kind, PostingKind::Repayment | PostingKind::LoanDrawn) {
            return self.reverse_loan_posting(tx, payer, kind).await;
        }

        let payee: Option<&str> = row.try_get("to_account")?;
        if payee.is_some_and(|payee| crate::common::input::legacy_number(payee).is_ok()) {
            return Err(Failure::rejected(
                BankCode::NotReversible,
                "a transfer to a legacy number cannot be recalled",
            ));
        }

        let payee = payee.map(parse_account_number).transpose()?;
        let numbers: Vec<AccountNumber> = std::iter::once(payer).chain(payee).collect();

        // A split may have separated the parties of a local transfer. It is then recalled like one between units.
        if !self.unit.owns(payer.slot()) {
            let detail =
                "the payer is now in another unit; reverse the transfer at the payer's account";
            return Err(Failure::rejected(BankCode::NotReversible, detail));
        }

        let is_local = payee.is_none_or(|payee| self.unit.owns(payee.slot()));
        let (mut accounts, mut writer) = match (kind, payee) {
            (PostingKind::Deposit | PostingKind::Withdrawal | PostingKind::Transfer, _)
                if is_local =>
            {
                LockedAccounts::lock(tx, &numbers, 2).await?
            }
            (PostingKind::TransferOut | PostingKind::Transfer, Some(payee)) => {
                return self.recall(tx, payer, payee).await;
            }
            _ => {
                let detail = format!(
                    "a {kind} cannot be reversed; only cash movements, transfers, loan disbursements and repayments can"
                );
                return Err(Failure::rejected(BankCode::NotReversible, detail));
            }
        };

        let debit = if kind == PostingKind::Withdrawal {
            Leg::internal(CASH, Money::new(-amount.minor, amount.currency))
        } else {
            let credited = accounts.get(payee.unwrap_or(payer));
            credited
                .and_then(|account| account.reverse_out(amount.minor))
                .map_err(Failure::Rejected)?
        };
        let credit = if kind == PostingKind::Deposit {
            Leg::internal(CASH, amount)
        } else {
            accounts
                .get(payer)
                .map_err(Failure::Rejected)?
                .reverse_in(amount.minor)?
        };

        let legs = vec![debit, credit];
        let own = self.account.to_string();
        let draft = NewPosting::new(
            Uuid::now_v7(),
            PostingKind::Reversal,
            &own,
            amount,
            self.text,
        );

        let key = Some(self.key.to_owned());
        let reverses = Some(self.posting);

        // The original value date also undoes the effect on interest.
        let value_day = Some(row.try_get("value_day")?);
        let receipt = Receipt::of(&draft);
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

        let original_day = row.try_get("value_day")?;
        if kind != PostingKind::Deposit && original_day < writer.day() {
            loan_corrections::recollect(tx, payer, original_day).await?;
        }

        StoredResponse::json(receipt.status(), &receipt)
    }
}

impl ReversePosting<'_> {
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

    /// Asks the payee's unit to return a transfer.
    async fn recall(
        &self,
        tx: &Transaction,
        payer: AccountNumber,
        payee: AccountNumber,
    ) -> Result<StoredResponse, Failure> {
        // Recall only if the payer can receive the refund.
        let (mut accounts, _) = LockedAccounts::lock(tx, &[payer], 0).await?;
        let back = accounts
            .get(payer)
            .and_then(|account| account.blocked_minor(AccountAction::ReversalIn));
        back.map_err(Failure::Rejected)?;

        let asked =
            recalls::request_recall(tx, self.principal, self.posting, payee, self.text, self.key)
                .await?;
        StoredResponse::json(asked.status(), &asked)
    }
}
