//! End-of-day processing of loans, in this order:
//!
//! 1. Reprice floating-rate loans on their repricing date.
//! 2. Collect amounts due from the repayment account, up to its available balance.
//! 3. Accrue penalty interest on arrears, deferred during the grace period (Yinfa (2003) 251).
//! 4. Accrue instalment interest straight-line. Revolving credit accrues daily and is billed monthly.
//! 5. Classify by days overdue and update the provision.
//! 6. Adjust future due dates to the latest holiday calendar.
//!
//! After 90 days overdue a loan is non-accrual: unpaid interest is reversed from income and kept off balance
//! sheet until paid (Ministry of Finance, Caijin (2002) 5). The debt is unchanged.

mod agreement;
mod replay;
mod state;

use std::collections::BTreeMap;

use jiff::civil::Date;

use crate::account_number::AccountNumber;
use crate::general_ledger::Event;
use crate::money::{Currency, Money};
use crate::rules::PostedRates;
use crate::rules::calendar::BusinessDays;
use crate::rules::loan::allocation::{AmountDue, DebtComponent};
use crate::rules::loan::classification::RiskTables;

pub use agreement::{CreditTerms, LoanAgreement, Takeover};
pub use replay::{Repayment, ReplayedLoan};
pub use state::{InstalmentState, LoanState, PostedTotals, PrepaymentAmounts, RevolvingBalance};

use crate::end_of_day::posting::{
    AccountRef, AccrualKind, AccrualTotals, Leg, Line, Posting, PostingKey, PostingKind,
    PostingRules,
};
use crate::end_of_day::{ACCOUNTS_PER_SLICE_MAX, ProcessingError, SliceError, for_account};

/// Reference data for loan processing.
#[derive(Debug, Clone, Copy)]
pub struct LoanParameters<'a> {
    /// Risk tables effective on the closing day.
    pub risk: &'a RiskTables,
    /// Holiday calendar effective on the next day.
    pub holidays: &'a BusinessDays,
    /// Rates.
    pub rates: &'a PostedRates,
}

/// End-of-day input for a loan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoanRow {
    /// The account.
    pub account_ref: AccountRef,
    /// Currency.
    pub currency: Currency,
    /// Contract terms.
    pub agreement: LoanAgreement,
    /// Repayment account.
    pub repaid_from: Option<AccountRef>,
    /// Previous day's state.
    pub state: LoanState,
}

/// Result of processing a slice of loans.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoanSlice {
    /// New states in input order, excluding already processed loans.
    pub states: Vec<(AccountNumber, LoanState)>,
    /// Postings to book.
    pub postings: Vec<Posting>,
}

/// Runs end of day for loans. Skips loans already processed for `day`.
///
/// `available` holds each repayment account's collectible funds: the lower of its end-of-day and current
/// balances, less holds and the limit. Collections are deducted from it.
pub fn close_day(
    day: Date,
    rows: &[LoanRow],
    available: &mut BTreeMap<AccountNumber, i64>,
    reference: LoanParameters<'_>,
    ledger: PostingRules<'_>,
) -> Result<LoanSlice, SliceError> {
    let mut due = rows.iter().filter(|row| row.state.until <= day).peekable();
    // The first unprocessed loan is unique to this slice, so it keys the aggregated postings.
    let Some(first) = due.peek().map(|row| row.account_ref.account) else {
        return Ok(LoanSlice::default());
    };
    if rows.len() > ACCOUNTS_PER_SLICE_MAX {
        return Err(for_account(first)(ProcessingError::SliceTooLarge));
    }

    let mut slice = LoanSlice::default();
    let mut accruals = AccrualTotals::default();
    for row in due {
        let (state, repayment) = row
            .process_day(day, available, reference, ledger, &mut accruals)
            .map_err(for_account(row.account_ref.account))?;
        slice.states.push((row.account_ref.account, state));
        slice.postings.extend(repayment);
    }

    slice.postings.extend(
        accruals
            .postings(ledger, day, first)
            .map_err(for_account(first))?,
    );
    Ok(slice)
}

impl LoanRow {
    fn process_day(
        &self,
        day: Date,
        available: &mut BTreeMap<AccountNumber, i64>,
        reference: LoanParameters<'_>,
        ledger: PostingRules<'_>,
        accruals: &mut AccrualTotals,
    ) -> Result<(LoanState, Option<Posting>), ProcessingError> {
        let LoanParameters {
            risk,
            holidays,
            rates: posted,
        } = reference;
        let mut state = self.state.clone();
        let agreement = self.agreement.on(day, posted)?;
        state.begin_day(&agreement, day)?;
        state.reprice(&self.agreement, day, posted)?;

        let repayment = self.collect(day, &mut state, available, ledger)?;
        state.bill(&agreement, day, posted)?;
        state.end_day(&agreement, day)?;

        let before = state.booked;
        state.assess(&agreement, day, risk, posted)?;
        state.adjust_due_dates(&agreement, holidays)?;
        for (accrual, now, before) in [
            (
                AccrualKind::LoanInterest,
                state.booked.interest_minor,
                before.interest_minor,
            ),
            (
                AccrualKind::Penalty,
                state.booked.penalty_minor,
                before.penalty_minor,
            ),
            (
                AccrualKind::Allowance,
                state.booked.provision_minor,
                before.provision_minor,
            ),
        ] {
            let change = now.checked_sub(before).ok_or(ProcessingError::OutOfRange)?;
            accruals.add(accrual, &self.account_ref, self.currency, change);
        }

        Ok((state, repayment))
    }

    fn collect(
        &self,
        day: Date,
        state: &mut LoanState,
        available: &mut BTreeMap<AccountNumber, i64>,
        ledger: PostingRules<'_>,
    ) -> Result<Option<Posting>, ProcessingError> {
        let Some(source) = &self.repaid_from else {
            return Ok(None);
        };

        let Some(balance) = available
            .get_mut(&source.account)
            .filter(|minor| **minor > 0)
        else {
            return Ok(None);
        };

        let allocation = state.pay(&self.agreement, day, *balance)?;
        if allocation.paid.is_empty() {
            return Ok(None);
        }

        *balance = allocation.unallocated_minor;
        let lines = self.repayment(source, &allocation.paid, ledger)?;
        let key = PostingKey {
            day,
            kind: PostingKind::Repayment,
            account: self.account_ref.account,
            part: 0,
        };

        Ok(Some(Posting {
            key,
            booked_on: day,
            value_on: day,
            text: None,
            lines,
        }))
    }

    /// Builds write-off postings on the open day: reverses unpaid interest income, raises the allowance to
    /// the outstanding principal, and charges the principal against it.
    pub fn write_off(
        &self,
        on: Date,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        let outstanding = self.state.outstanding_minor()?;
        let mut postings = self.final_accruals(on, outstanding, ledger)?;
        let own = Leg::of(&self.account_ref);
        let amount = Money::new(outstanding, self.currency);
        let lines = ledger.lines(Event::LoanWrittenOff, own, own, amount)?;
        let key = PostingKey {
            day: on,
            kind: PostingKind::WriteOff,
            account: self.account_ref.account,
            part: 0,
        };
        postings.push(Posting {
            key,
            booked_on: on,
            value_on: on,
            text: None,
            lines,
        });

        Ok(postings)
    }

    /// Builds the postings that reverse unpaid interest income and set the allowance, for a loan that ends on the open day.
    pub fn final_accruals(
        &self,
        on: Date,
        allowance_minor: i64,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        if self.state.until != on {
            return Err(ProcessingError::UnprocessedDays {
                until: self.state.until,
            });
        }

        let mut interest_paid = self.state.dues.iter().map(|due| due.interest_paid_minor);
        let interest_paid = interest_paid
            .try_fold(0_i64, i64::checked_add)
            .ok_or(ProcessingError::OutOfRange)?;
        let mut accruals = AccrualTotals::default();
        for (accrual, now, before) in [
            (
                AccrualKind::LoanInterest,
                interest_paid,
                self.state.booked.interest_minor,
            ),
            (
                AccrualKind::Penalty,
                self.state.penalty_paid_minor,
                self.state.booked.penalty_minor,
            ),
            (
                AccrualKind::Allowance,
                allowance_minor,
                self.state.booked.provision_minor,
            ),
        ] {
            accruals.add(
                accrual,
                &self.account_ref,
                self.currency,
                now.checked_sub(before).ok_or(ProcessingError::OutOfRange)?,
            );
        }

        accruals.postings(ledger, on, self.account_ref.account)
    }

    /// Builds the lines that debit a fee from a deposit.
    pub fn fee(
        &self,
        source: &AccountRef,
        fee: Money,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Line>, ProcessingError> {
        ledger.lines(Event::FeeTaken, Leg::of(source), Leg::of(source), fee)
    }

    /// Builds the repayment lines for penalty interest, interest and principal.
    pub fn repayment(
        &self,
        source: &AccountRef,
        paid: &[AmountDue],
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Line>, ProcessingError> {
        let sum = |components: &[DebtComponent]| {
            let minors = paid
                .iter()
                .filter(|paid| components.contains(&paid.kind))
                .map(|paid| paid.minor);
            minors.fold(0_i64, i64::saturating_add)
        };
        let mut lines = Vec::new();

        for (event, kinds) in [
            (
                Event::PenaltyPaid,
                &[DebtComponent::Penalty, DebtComponent::Fee][..],
            ),
            (
                Event::LoanInterestPaid,
                &[DebtComponent::OverdueInterest, DebtComponent::Interest][..],
            ),
            (
                Event::LoanRepaid,
                &[DebtComponent::OverduePrincipal, DebtComponent::Principal][..],
            ),
        ] {
            let amount = Money::new(sum(kinds), self.currency);
            let leg = |account_ref| Leg {
                account_ref,
                product: &self.account_ref.product,
                other: Some(&source.product),
            };
            lines.extend(ledger.lines(event, leg(source), leg(&self.account_ref), amount)?);
        }

        Ok(lines)
    }
}
