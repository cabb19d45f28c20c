//! A loan locked for an intraday change: repayment, drawdown or write-off.

use std::collections::BTreeMap;

use dujiang_bank_domain::end_of_day::Posting;
use dujiang_bank_domain::end_of_day::loans::{LoanRow, LoanState};
use dujiang_bank_domain::end_of_day::posting::{PostingKey, PostingKind};
use dujiang_bank_domain::rules::loan::allocation::AmountDue;
use dujiang_bank_domain::rules::loan::prepayment::PrepaymentTerms;
use dujiang_bank_domain::rules::product::ProductKind;
use dujiang_bank_domain::rules::product::line::Agreement;
use dujiang_bank_domain::{AccountNumber, Money};
use dujiang_sdk::{Code, Failure, Transaction};
use jiff::civil::Date;

use super::loans::{StoredLoan, read, write_schedules, write_states};
use super::posting::post_instruction;
use super::slice::bounds_of;
use crate::catalog::products::Catalog;
use crate::common::chart::accounting_rules;
use crate::common::errors::{account_not_found, internal_error};
use crate::common::rows::parse_account_number;
use crate::ledger::account::LockedAccount;
use crate::ledger::locking::LockedAccounts;

const SOURCE: &str = "SELECT repaid_from FROM loan_agreements WHERE account = $1";
const CLOSE: &str = "UPDATE accounts SET state = 'closed' WHERE account = $1";

/// A loan and its repayment account, locked on the open day.
pub(crate) struct LockedLoan {
    pub(crate) row: LoanRow,
    pub(crate) day: Date,
    product: String,
    agreement: Agreement,
    /// The repayment account.
    source: LockedAccount,
}

impl LockedLoan {
    /// Locks the loan. Fails retryably while its end-of-day processing for the previous day is pending.
    pub(crate) async fn lock(tx: &Transaction, loan: AccountNumber) -> Result<Self, Failure> {
        let name = loan.to_string();
        let source = tx
            .query_opt(SOURCE, &[&name])
            .await?
            .ok_or_else(|| account_not_found(loan))?;
        let source = parse_account_number(source.try_get("repaid_from")?)?;
        let (mut accounts, writer) = LockedAccounts::lock(tx, &[loan, source], 0).await?;
        let found = read(tx, &bounds_of(loan), writer.day(), 1).await?.pop();
        let StoredLoan {
            row,
            product,
            agreement,
        } = found.ok_or_else(|| account_not_found(loan))?;

        if row.state.until != writer.day() {
            let detail = "end-of-day processing of the loan is pending; retry later";
            return Err(Failure::not_executed(Code::Overloaded, detail));
        }

        let source = accounts.get(source).map_err(Failure::Rejected)?.clone();
        Ok(Self {
            row,
            day: writer.day(),
            product,
            agreement,
            source,
        })
    }

    /// Product code.
    pub(crate) fn product(&self) -> &str {
        &self.product
    }

    /// The repayment account, as it was when the loan was locked.
    pub(crate) fn source(&self) -> &LockedAccount {
        &self.source
    }

    /// The repayment account's number.
    pub(crate) fn repaid_from(&self) -> Result<AccountNumber, Failure> {
        let source = self.row.repaid_from.as_ref().map(|end| end.account);
        source.ok_or_else(|| Failure::internal("a loan has no repayment account"))
    }

    /// Prepayment terms and the disbursement date, if the product allows prepayment.
    pub(crate) fn prepayment_terms(
        &self,
        catalog: &Catalog,
    ) -> Result<Option<(PrepaymentTerms, Date)>, Failure> {
        let terms = catalog
            .line(&self.product)?
            .terms(&self.agreement, self.day);
        match terms.map_err(|error| internal_error(&error))?.kind {
            ProductKind::TermLoan(loan) => {
                Ok(loan.early.map(|early| (early, self.agreement.opened)))
            }
            // Revolving credit is repayable at any time, without prepayment terms.
            _ => Ok(None),
        }
    }

    /// Debits a repayment and its fee. Rejected if the holder could not withdraw that amount.
    pub(crate) async fn post_repayment(
        &self,
        tx: &Transaction,
        state: LoanState,
        paid: &[AmountDue],
        fee_minor: i64,
    ) -> Result<(), Failure> {
        let source = self
            .row
            .repaid_from
            .as_ref()
            .ok_or_else(|| Failure::internal("a loan has no repayment account"))?;
        let minors = paid.iter().map(|paid| paid.minor).chain([fee_minor]);
        let sum = minors.fold(0_i64, i64::saturating_add);
        self.source.clone().debit(sum).map_err(Failure::Rejected)?;

        let rules = accounting_rules()?;
        let account = self.row.account_ref.account;
        let posting = |kind, lines| Posting {
            key: PostingKey {
                day: self.day,
                kind,
                account,
                part: 0,
            },
            booked_on: self.day,
            value_on: self.day,
            text: None,
            lines,
        };

        let fee = Money::new(fee_minor, self.row.currency);
        let repaid = self
            .row
            .repayment(source, paid, rules)
            .map_err(|error| internal_error(&error))?;
        let fee = self
            .row
            .fee(source, fee, rules)
            .map_err(|error| internal_error(&error))?;

        let postings = [
            posting(PostingKind::Repayment, repaid),
            posting(PostingKind::Fee, fee),
        ];
        let postings: Vec<_> = postings
            .into_iter()
            .filter(|posting| !posting.lines.is_empty())
            .collect();
        post_instruction(
            tx,
            &postings,
            &[&self.row.account_ref, source],
            &format!("loan {account}"),
        )
        .await?;

        self.save(tx, state).await
    }

    /// Stores the loan's new state and schedule.
    pub(crate) async fn save(&self, tx: &Transaction, state: LoanState) -> Result<(), Failure> {
        let account = self.row.account_ref.account;
        let states = [(account, state)];
        write_states(tx, self.day, &states).await?;
        write_schedules(tx, &BTreeMap::from([(account, &self.row.state)]), &states).await
    }

    /// Writes the loan off, closes its account and returns the lost principal.
    pub(crate) async fn write_off(&self, tx: &Transaction) -> Result<Money, Failure> {
        let postings = self
            .row
            .write_off(self.day, accounting_rules()?)
            .map_err(|error| internal_error(&error))?;
        let account = self.row.account_ref.account.to_string();
        post_instruction(
            tx,
            &postings,
            &[&self.row.account_ref],
            &format!("write-off of loan {account}"),
        )
        .await?;
        tx.query(CLOSE, &[&account]).await?;

        let minor = self
            .row
            .state
            .outstanding_minor()
            .map_err(|error| internal_error(&error))?;
        Ok(Money::new(minor, self.row.currency))
    }
}
