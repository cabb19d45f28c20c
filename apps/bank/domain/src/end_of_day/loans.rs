//! End-of-day processing of loans, in this order:
//!
//! 1. Reprice floating-rate loans on their repricing date.
//! 2. Collect amounts due from the repayment account, up to its available balance. Loans that share the account are paid oldest
//!    due date first.
//! 3. Accrue penalty interest on arrears, deferred during the grace period (Yinfa (2003) 251).
//! 4. Accrue instalment interest straight-line. Revolving credit accrues daily and is billed monthly.
//! 5. Classify by days overdue and update the provision.
//! 6. Adjust future due dates to the latest holiday calendar.
//!
//! After 90 days overdue a loan is non-accrual: unpaid interest is reversed from income and kept off balance
//! sheet until paid (Ministry of Finance, Caijin (2002) 5). The debt is unchanged. A written-off loan takes part in step 2 only.

mod agreement;
mod recovery;
mod replay;
mod servicing;
mod state;

use std::collections::BTreeMap;

use jiff::civil::Date;

use crate::account_number::AccountNumber;
use crate::general_ledger::Event;
use crate::money::{Currency, Money};
use crate::rules::PostedRates;
use crate::rules::calendar::{BusinessDays, tomorrow};
use crate::rules::loan::allocation::{AmountDue, share_oldest_first};
use crate::rules::loan::classification::{RiskClass, RiskTables};

pub use agreement::{CreditTerms, LoanAgreement, Takeover};
pub use replay::{LoanHistory, Repayment, ReplayedLoan, recollect};
pub use servicing::Payoff;
pub use state::{
    Debt, InstalmentState, LoanState, PostedTotals, PrepaymentAmounts, RevolvingBalance, WriteOff,
};

use crate::end_of_day::posting::{
    AccountRef, AccrualKind, AccrualTotals, Leg, Line, Posting, PostingKey, PostingKind,
    PostingRules,
};
use crate::end_of_day::{ACCOUNTS_PER_SLICE_MAX, ProcessingError, SliceError, for_account};

/// The risk tables, holiday calendar and published rates that end-of-day processing of loans needs.
#[derive(Debug, Clone, Copy)]
pub struct LoanParameters<'a> {
    /// The parameters for loans' risk classes and loss allowances that apply on the day that is being closed.
    pub risk: &'a RiskTables,
    /// The calendar of business days that applies on the day after the day that is being closed.
    pub holidays: &'a BusinessDays,
    /// The published interest rates, from which the rates of floating-rate loans and revolving credit are taken.
    pub rates: &'a PostedRates,
}

/// The data about one loan that end-of-day processing needs, such as its contract terms and its state after the
/// previous day.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoanRow {
    /// The loan's own account, with its booking entity and product class.
    pub account_ref: AccountRef,
    /// Currency.
    pub currency: Currency,
    /// Contract terms.
    pub agreement: LoanAgreement,
    /// The deposit account from which amounts due are collected at end of day; `None` if nothing is collected
    /// automatically.
    pub repaid_from: Option<AccountRef>,
    /// Previous day's state.
    pub state: LoanState,
}

/// The new states and the postings that result from end-of-day processing of one batch of loans. The caller must store
/// them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LoanSlice {
    /// New states in input order, excluding already processed loans.
    pub states: Vec<(AccountNumber, LoanState)>,
    /// The postings of collected repayments and aggregated accruals that the caller must book for this batch.
    pub postings: Vec<Posting>,
}

/// Runs end of day for loans. Skips loans already processed for `day`.
///
/// `available` holds each repayment account's collectible funds: the lower of its end-of-day and current
/// balances, less holds and the limit. Collections are deducted from it. If a loan has an amount due, `rows` must include all loans of
/// its repayment account.
pub fn close_day(
    day: Date,
    rows: &[LoanRow],
    available: &mut BTreeMap<AccountNumber, i64>,
    reference: LoanParameters<'_>,
    ledger: PostingRules<'_>,
) -> Result<LoanSlice, SliceError> {
    let due: Vec<&LoanRow> = rows.iter().filter(|row| row.state.until <= day).collect();
    // The first unprocessed loan is unique to this slice, so it keys the aggregated postings.
    let Some(first) = due.first().map(|row| row.account_ref.account) else {
        return Ok(LoanSlice::default());
    };
    if rows.len() > ACCOUNTS_PER_SLICE_MAX {
        return Err(for_account(first)(ProcessingError::SliceTooLarge));
    }

    let mut states = Vec::with_capacity(due.len());
    let mut owed = Vec::with_capacity(due.len());
    for row in &due {
        let (state, amounts) = row
            .begin_day(day, reference.rates)
            .map_err(for_account(row.account_ref.account))?;
        states.push(state);
        owed.push(amounts);
    }

    let shares = share_funds(&due, owed, available);
    let mut slice = LoanSlice::default();
    let mut accruals = AccrualTotals::default();
    for ((row, mut state), share_minor) in due.into_iter().zip(states).zip(shares) {
        let account = row.account_ref.account;
        let repayment = row
            .collect(day, &mut state, share_minor, ledger)
            .map_err(for_account(account))?;
        row.end_day(day, &mut state, reference, &mut accruals)
            .map_err(for_account(account))?;
        slice.states.push((account, state));
        slice.postings.extend(repayment);
    }

    slice.postings.extend(
        accruals
            .postings(ledger, day, first)
            .map_err(for_account(first))?,
    );
    Ok(slice)
}

/// Divides the funds of each repayment account among its loans, oldest due date first. Returns the amount that each
/// loan collects, in the order of `rows`, and deducts these amounts from `available`.
fn share_funds(
    rows: &[&LoanRow],
    mut owed: Vec<Vec<AmountDue>>,
    available: &mut BTreeMap<AccountNumber, i64>,
) -> Vec<i64> {
    let mut loans_by_source: BTreeMap<AccountNumber, Vec<usize>> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        if let Some(source) = &row.repaid_from {
            loans_by_source
                .entry(source.account)
                .or_default()
                .push(index);
        }
    }

    let mut shares = vec![0; rows.len()];
    for (source, loans) in loans_by_source {
        let Some(funds_minor) = available.get_mut(&source) else {
            continue;
        };

        let claims: Vec<_> = loans
            .iter()
            .map(|index| std::mem::take(&mut owed[*index]))
            .collect();
        for (index, share_minor) in loans
            .into_iter()
            .zip(share_oldest_first(*funds_minor, &claims))
        {
            shares[index] = share_minor;
            *funds_minor -= share_minor;
        }
    }

    shares
}

impl LoanRow {
    /// Returns a copy of the loan's state before the collection of `day`, and the amounts due on that day. Expired
    /// grace periods and a change of a floating rate are already applied.
    fn begin_day(
        &self,
        day: Date,
        posted: &PostedRates,
    ) -> Result<(LoanState, Vec<AmountDue>), ProcessingError> {
        let mut state = self.state.clone();
        if state.write_off.is_none() {
            state.begin_day(&self.agreement, day)?;
            state.reprice(&self.agreement, day, posted)?;
        }

        let owed = state.amounts_due(day)?;
        Ok((state, owed))
    }

    /// Finishes the loan's day after the collection: accrues interest and penalty interest, updates the risk class, and
    /// marks the day as processed. Adds the changes in income and loss allowance to `accruals`. A written-off loan is
    /// only marked as processed.
    fn end_day(
        &self,
        day: Date,
        state: &mut LoanState,
        reference: LoanParameters<'_>,
        accruals: &mut AccrualTotals,
    ) -> Result<(), ProcessingError> {
        if state.write_off.is_some() {
            state.until = tomorrow(day)?;
            return Ok(());
        }

        let LoanParameters {
            risk,
            holidays,
            rates: posted,
        } = reference;
        let agreement = self.agreement.on(day, posted)?;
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

        Ok(())
    }

    fn collect(
        &self,
        day: Date,
        state: &mut LoanState,
        share_minor: i64,
        ledger: PostingRules<'_>,
    ) -> Result<Option<Posting>, ProcessingError> {
        let Some(source) = &self.repaid_from else {
            return Ok(None);
        };
        if share_minor == 0 {
            return Ok(None);
        }

        let allocation = state.pay(&self.agreement, day, share_minor)?;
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

    /// Writes the loan off on the open day, and returns the new state and the postings. The postings reverse unpaid
    /// interest income, raise the allowance to the outstanding principal, and charge the principal against the
    /// allowance.
    ///
    /// Fails unless the loan is classified as loss, and still qualifies after today's payments. `risk` has the tables
    /// of the previous day.
    pub fn write_off(
        &self,
        on: Date,
        risk: &RiskTables,
        ledger: PostingRules<'_>,
    ) -> Result<(LoanState, Vec<Posting>), ProcessingError> {
        self.state.require_open_day(on)?;
        let class_now = risk.classes.class(self.state.days_overdue(on));
        if self.state.class != RiskClass::Loss || class_now != RiskClass::Loss {
            return Err(ProcessingError::NotLoss);
        }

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
        // A loan that owes only interest has no principal to charge.
        postings.retain(|posting| !posting.lines.is_empty());

        let state = LoanState {
            write_off: Some(WriteOff {
                on,
                recovered: Debt::default(),
            }),
            ..self.state.clone()
        };
        Ok((state, postings))
    }

    /// Builds the postings that reverse unpaid interest income and set the allowance, for a loan that ends on the open day.
    pub fn final_accruals(
        &self,
        on: Date,
        allowance_minor: i64,
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Posting>, ProcessingError> {
        self.state.require_open_day(on)?;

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

    /// Builds the repayment lines for penalty interest, interest and principal. A written-off loan has no receivables, so its
    /// recoveries are credited to profit and loss.
    pub fn repayment(
        &self,
        source: &AccountRef,
        paid: &[AmountDue],
        ledger: PostingRules<'_>,
    ) -> Result<Vec<Line>, ProcessingError> {
        let debt = Debt::of(paid);
        let minors = [
            debt.penalty_minor,
            debt.interest_minor,
            debt.principal_minor,
        ];
        let events = match self.state.write_off {
            None => [
                Event::PenaltyPaid,
                Event::LoanInterestPaid,
                Event::LoanRepaid,
            ],
            Some(_) => [
                Event::PenaltyRecovered,
                Event::InterestRecovered,
                Event::PrincipalRecovered,
            ],
        };

        let mut lines = Vec::new();
        for (event, minor) in events.into_iter().zip(minors) {
            let amount = Money::new(minor, self.currency);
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
